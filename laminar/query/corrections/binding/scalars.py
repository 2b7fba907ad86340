"""Binds scalar expressions: names, literals, operators, casts and subqueries.

:func:`bind` dispatches on the kind of a node, by the table at the end of this module. Any other
kind keeps its SQL text, and only its operands are bound.

Forms that imply comparisons are spelled out, so that the rules see those comparisons. For example,
``x BETWEEN 1 AND 5`` is bound as ``x >= 1 AND x <= 5``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final

import pyarrow as pa

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.expressions import Expr, Subquery
from laminar.query.corrections.algebra.time_texts import WITH_OFFSET, WITHOUT_SECONDS
from laminar.query.corrections.binding import syntax
from laminar.query.corrections.binding.conversions import comparable_rows, with_conversions
from laminar.query.corrections.binding.functions import bind_function
from laminar.query.corrections.binding.scopes import Scope
from laminar.query.corrections.binding.syntax import Node, name_of, refuse, variant
from laminar.query.corrections.faults import Fault, UncheckedError

_BINARY_OPERATORS: Final = {
    "Plus": "+",
    "Minus": "-",
    "Multiply": "*",
    "Divide": "/",
    "Modulo": "%",
    "Eq": "=",
    "NotEq": "<>",
    "Lt": "<",
    "LtEq": "<=",
    "Gt": ">",
    "GtEq": ">=",
    "Spaceship": "IS NOT DISTINCT FROM",
    "StringConcat": "||",
    "Xor": "XOR",
    "BitwiseAnd": "&",
    "BitwiseOr": "|",
    "BitwiseXor": "^",
    "PGBitwiseXor": "#",
    "PGBitwiseShiftLeft": "<<",
    "PGBitwiseShiftRight": ">>",
    "AtArrow": "@>",
    "ArrowAt": "<@",
    "PGRegexMatch": "~",
    "PGRegexIMatch": "~*",
    "PGRegexNotMatch": "!~",
    "PGRegexNotIMatch": "!~*",
}
_DISTINCT_FROM_OPERATORS: Final = {
    "IsDistinctFrom": "IS DISTINCT FROM",
    "IsNotDistinctFrom": "IS NOT DISTINCT FROM",
}
_NEGATED_COMPARISONS: Final = {"=": "<>", "<>": "=", "<": ">=", "<=": ">", ">": "<=", ">=": "<"}
_SINGLE_PRECISION_BITS: Final = 24

_BOUND_OPERAND: Final = {"Nested": None}
"""In a syntax tree that this module builds, the stand-in for an operand that is already bound."""


def bind(node: Node, scope: Scope) -> Expr:
    """Translate the syntax tree of an expression to the algebra, with the names of ``scope``.

    Raises :class:`UncheckedError` if the expression cannot be bound, and
    :class:`~laminar.errors.QueryError` if it is refused.
    """
    tokens = _flatten_and_or(node, scope)
    if len(tokens) > 1:
        return _bind_and_or(tokens, scope)
    kind, body = variant(node)
    if kind in _BINDERS:
        value = _BINDERS[kind](body, scope)
        if value is not None:
            return value
    if kind in ("Interval", "Value"):
        return ex.leaf(kind.upper(), f"({syntax.text_of(node)})")
    if kind in _DISTINCT_FROM_OPERATORS:
        value = ex.infix(_DISTINCT_FROM_OPERATORS[kind], *bind_all(body, scope))
    else:
        value = syntax.bind_as_template(kind.upper(), node, partial(bind, scope=scope))
    return with_conversions(value, scope.catalog)


def bind_all(nodes: Iterable[Node], scope: Scope) -> list[Expr]:
    """Bind a list of expressions, from left to right."""
    values = []
    for node in nodes:
        values.append(bind(node, scope))
    return values


# --- AND and OR ---


def _flatten_and_or(tree: Node, scope: Scope) -> list[Node]:
    """Flatten ``AND`` and ``OR`` to tokens in textual order, such as ``[a, "And", b, "Or", c]``.

    Flattening undoes a mistake of DataFusion's parser, which takes everything after ``IS DISTINCT
    FROM`` for the right operand. If ``b`` is true and ``k`` is 2, DataFusion compares ``b`` with
    ``TRUE AND k = 1``, and returns true instead of false::

        before: SELECT b IS DISTINCT FROM TRUE AND k = 1 FROM t
        after:  SELECT (b IS DISTINCT FROM TRUE) AND k = 1 FROM t
    """
    tokens = []
    stack = [tree]
    while stack:
        node = stack.pop()
        kind, body = variant(node)
        if kind == "BinaryOp" and body["op"] in ("And", "Or"):
            stack += [body["right"], body["op"], body["left"]]
        elif kind in _DISTINCT_FROM_OPERATORS:
            left, parsed_right = body
            right, *following = _flatten_and_or(parsed_right, scope)
            if following:
                scope.catalog.faults.add(Fault.SYNTAX)
            tokens += [{kind: (left, right)}, *following]
        elif kind == "UnaryOp":  # as in NOT a IS DISTINCT FROM b AND c
            operand, *following = _flatten_and_or(body["expr"], scope)
            tokens += [{kind: {**body, "expr": operand}}, *following]
        else:
            tokens.append(node)
    return tokens


def _bind_and_or(tokens: Sequence[Node], scope: Scope) -> Expr:
    """Bind the tokens of :func:`_flatten_and_or`, where ``AND`` takes precedence over ``OR``."""
    disjuncts = []
    conjuncts: list[Expr] = []
    for token in tokens:
        if token == "Or":
            disjuncts.append(ex.chain("AND", conjuncts))
            conjuncts = []
        elif token != "And":
            conjuncts.append(bind(token, scope))
    disjuncts.append(ex.chain("AND", conjuncts))
    return ex.chain("OR", disjuncts)


# --- Names and literals ---


def struct_field(struct: Expr, name: str) -> Expr:
    """Build the expression that reads a field of a struct."""
    return ex.call("get_field", struct, ex.string(name))


def _bind_dotted_name(identifiers: Sequence[Node], scope: Scope) -> Expr:
    value, field_names = scope.resolve(list(map(name_of, identifiers)))
    for name in field_names:
        value = struct_field(value, name)
    return value


def _bind_access_chain(body: Node, scope: Scope) -> Expr:
    """Bind a chain of fields and subscripts, such as ``orders.items[1].price``."""
    steps = list(body["access_chain"])
    root_kind, root = variant(body["root"])
    if root_kind == "Identifier":
        # The leading names are resolved together, because the first may be a table.
        identifiers = [root]
        while steps and _is_field_step(steps[0]):
            identifiers.append(steps.pop(0)["Dot"]["Identifier"])
        value = _bind_dotted_name(identifiers, scope)
    else:
        value = bind(body["root"], scope)
    for step in steps:
        if _is_field_step(step):
            value = _bind_field(value, step["Dot"]["Identifier"], scope)
        else:
            value = _bind_subscript(value, step, scope)
    return value


def _is_field_step(step: Node) -> bool:
    return "Identifier" in step.get("Dot", ())


def _bind_field(value: Expr, identifier: Node, scope: Scope) -> Expr:
    """Bind ``value.identifier``. A field that is spelled exactly so needs no quotes."""
    data_type = scope.catalog.type_of(value)
    if pa.types.is_struct(data_type) and identifier["value"] in data_type.names:
        return struct_field(value, identifier["value"])
    return struct_field(value, name_of(identifier))


def _bind_subscript(value: Expr, step: Node, scope: Scope) -> Expr:
    def bind_operand(node: Node) -> Expr:
        if node is _BOUND_OPERAND:
            return Expr("NESTED", "({0})", [value])
        return bind(node, scope)

    access = {"CompoundFieldAccess": {"root": _BOUND_OPERAND, "access_chain": [step]}}
    return syntax.bind_as_template("ACCESS", access, bind_operand)


def _bind_literal(body: Node, scope: Scope) -> Expr | None:
    kind, value = variant(body["value"])
    if kind == "Number":
        digits, has_long_suffix = value  # as in 1L
        return None if has_long_suffix else ex.number(digits)
    if kind in ("SingleQuotedString", "EscapedStringLiteral"):
        return ex.string(value)
    if kind == "Boolean":
        return ex.TRUE if value else ex.FALSE
    if kind == "Null":
        return ex.NULL
    if kind == "Placeholder":
        if value == "?":
            refuse(body, "write $1, $2 or $name instead of ?")
        if value[1:] not in scope.catalog.parameters:
            refuse(body, f"{value} has no value: give it with params, or --param")
        return ex.leaf("PARAMETER", f"({value})")
    return None


def _bind_typed_string(body: Node, scope: Scope) -> Expr:
    text = bind({"Value": body["value"]}, scope)
    is_wide = scope.catalog.has_wide_times and variant(body["data_type"])[0] == "Timestamp"
    is_misread = any(
        form.match(ex.string_of(text) or "") for form in (WITHOUT_SECONDS, WITH_OFFSET)
    )
    if is_wide or is_misread:  # a cast can be changed, but a leaf cannot
        return cast_to(text, body["data_type"], scope)
    return ex.leaf("TYPEDSTRING", f"({syntax.text_of({'TypedString': body})})")


def _bind_array(body: Node, scope: Scope) -> Expr:
    # Written as a call, because a subquery within brackets finds no CTE in DataFusion.
    return with_conversions(ex.call("make_array", *bind_all(body["elem"], scope)), scope.catalog)


# --- Operators ---


def _bind_binary_operator(body: Node, scope: Scope) -> Expr | None:
    kind, _ = variant(body["op"])
    if kind not in _BINARY_OPERATORS:
        return None
    left = bind(body["left"], scope)
    right = bind(body["right"], scope)
    return _apply_operator(_BINARY_OPERATORS[kind], left, right, scope)


def _apply_operator(op: str, left: Expr, right: Expr, scope: Scope) -> Expr:
    """Build ``left op right``, and expand a comparison of two rows field by field.

    DataFusion compares rows as structs, in which a null is a value like any other. If ``k`` is 1
    and ``v`` is null, DataFusion returns false instead of NULL::

        before: SELECT (k, v) = (1, 2) FROM t
        after:  SELECT k = 1 AND v = 2 FROM t
    """
    compares_rows = left.op == "TUPLE" and right.op == "TUPLE" and op in _NEGATED_COMPARISONS
    if not compares_rows:
        return with_conversions(ex.infix(op, left, right), scope.catalog)
    if len(left.args) != len(right.args):
        raise UncheckedError("a comparison of rows of different lengths")
    scope.catalog.faults.add(Fault.SYNTAX)
    return ex.compared_rows(op, *comparable_rows(left.args, right.args, scope.catalog))


def _bind_unary_operator(body: Node, scope: Scope) -> Expr | None:
    if body["op"] not in ("Not", "Minus"):
        return None
    operand = bind(body["expr"], scope)
    if body["op"] == "Not":
        return ex.negated(operand)
    is_unsigned_literal = operand.op == "NUMBER" and not operand.key.startswith("(")
    if is_unsigned_literal:
        return ex.number(f"-{operand.key}")
    return Expr("NEGATIVE", "(-{0})", [operand])


def _negate_if(is_negated: bool, condition: Expr) -> Expr:
    return ex.negated(condition) if is_negated else condition


def _bind_postfix(op: str, operand: Node, scope: Scope) -> Expr:
    return ex.postfix(op, bind(operand, scope))


def _bind_between(body: Node, scope: Scope) -> Expr:
    value = bind(body["expr"], scope)
    low = bind(body["low"], scope)
    high = bind(body["high"], scope)
    at_least_low = _apply_operator(">=", value, low, scope)
    at_most_high = _apply_operator("<=", value, high, scope)
    return _negate_if(body["negated"], ex.infix("AND", at_least_low, at_most_high))


def _bind_in_list(body: Node, scope: Scope) -> Expr:
    value = bind(body["expr"], scope)
    items = bind_all(body["list"], scope)
    if value.op == "TUPLE":
        equalities = [_apply_operator("=", value, item, scope) for item in items]
        is_member = ex.infix("OR", *equalities)
    else:
        template = f"({ex.hole(0)} IN ({ex.holes(items, start=1)}))"
        is_member = with_conversions(Expr("IN", template, [value, *items]), scope.catalog)
    return _negate_if(body["negated"], is_member)


def _bind_case(body: Node, scope: Scope) -> Expr:
    """Bind ``CASE``. The form ``CASE x WHEN 1 …`` becomes ``CASE WHEN x = 1 …``."""
    operand = None
    if body["operand"]:
        operand = bind(body["operand"], scope)
    args = []
    for branch in body["conditions"]:
        condition = bind(branch["condition"], scope)
        if operand is not None:
            condition = _apply_operator("=", operand, condition, scope)
        args += [condition, bind(branch["result"], scope)]
    if body["else_result"]:
        args.append(bind(body["else_result"], scope))
    return with_conversions(ex.case(*args), scope.catalog)


def _bind_extract(body: Node, scope: Scope) -> Expr | None:
    field, detail = variant(body["field"])
    if field == "Custom":  # as in extract('hour' FROM ts)
        field = detail["value"]
    elif detail is not None:
        return None
    call = ex.call("date_part", ex.string(field.lower()), bind(body["expr"], scope))
    return with_conversions(call, scope.catalog)


def _bind_cast(body: Node, scope: Scope) -> Expr:
    return cast_to(bind(body["expr"], scope), body["data_type"], scope, body["kind"])


def cast_to(value: Expr, data_type: Node, scope: Scope, kind: str = "Cast") -> Expr:
    """Cast a value to a type of the syntax tree. ``kind`` is the parser's, such as ``TryCast``.

    DataFusion takes every ``FLOAT(n)`` for single precision, and returns 0.10000000149… instead
    of 0.1::

        before: SELECT CAST(0.1 AS FLOAT(53))
        after:  SELECT CAST(0.1 AS DOUBLE PRECISION)
    """
    type_name, size = variant(data_type)
    if type_name == "Float" and "Precision" in size and size["Precision"] > _SINGLE_PRECISION_BITS:
        scope.catalog.faults.add(Fault.SYNTAX)
        data_type = "DoublePrecision"
    cast = {
        "kind": kind,
        "expr": _BOUND_OPERAND,
        "data_type": data_type,
        "array": False,
        "format": None,
    }
    bound = syntax.bind_as_template("CAST", {"Cast": cast}, lambda _operand: value)
    return with_conversions(bound, scope.catalog)


# --- Subqueries ---


def _bind_scalar_subquery(query: Node, scope: Scope) -> Expr:
    relation = scope.bind_query(query, scope).relation
    if len(relation.columns) != 1:
        raise UncheckedError("a scalar subquery with several columns")
    return Subquery("scalar", relation)


def _bind_exists(body: Node, scope: Scope) -> Expr:
    query = body["subquery"]
    select = query["body"].get("Select")
    if select and not select["projection"]:  # as in EXISTS (SELECT FROM t)
        items = [{"UnnamedExpr": syntax.parse_expression("1")}]
        query = {**query, "body": {"Select": {**select, "projection": items}}}
    relation = scope.bind_query(query, scope).relation
    return _negate_if(body["negated"], Subquery("exists", relation))


def _bind_in_subquery(body: Node, scope: Scope) -> Expr:
    is_member = _bind_any_subquery(body["expr"], "=", body["subquery"], scope)
    return _negate_if(body["negated"], is_member)


def _bind_quantified_comparison(body: Node, scope: Scope, *, is_all: bool) -> Expr | None:
    """Bind a comparison with ``ANY`` or ``ALL`` of a subquery, which the rules turn into a join.

    DataFusion confuses the two sides if they name the same column of the same table. If ``a`` is
    1, 2, 3, DataFusion returns all three rows instead of only 3::

        before: SELECT a FROM t WHERE a >= ALL (SELECT a FROM t)
        after:  SELECT a FROM t WHERE NOT (a < ANY (SELECT a2 FROM (SELECT a AS a2 FROM t)))
    """
    kind, _ = variant(body["compare_op"])
    op = _BINARY_OPERATORS.get(kind, "")
    if "Subquery" not in body["right"] or op not in _NEGATED_COMPARISONS:
        return None
    scope.catalog.faults.add(Fault.SUBQUERY)
    query = body["right"]["Subquery"]
    if not is_all:
        return _bind_any_subquery(body["left"], op, query, scope)
    has_counterexample = _bind_any_subquery(body["left"], _NEGATED_COMPARISONS[op], query, scope)
    return ex.negated(has_counterexample)


def _bind_any_subquery(operand: Node, comparison: str, query: Node, scope: Scope) -> Expr:
    value = bind(operand, scope)
    relation = scope.bind_query(query, scope).relation
    compares_rows = value.op == "TUPLE" and len(relation.columns) > 1
    args = value.args if compares_rows else (value,)
    if len(args) != len(relation.columns):
        raise UncheckedError("a subquery with the wrong number of columns")
    args, columns = comparable_rows(args, relation.columns, scope.catalog)
    if columns != relation.columns:
        relation = rel.renamed(relation, columns)
    return Subquery("any", relation, args, comparison)


_BINDERS: Final[dict[str, Callable[[Node, Scope], Expr | None]]] = {
    "Identifier": lambda identifier, scope: _bind_dotted_name([identifier], scope),
    "CompoundIdentifier": _bind_dotted_name,
    "CompoundFieldAccess": _bind_access_chain,
    "Nested": bind,
    "Value": _bind_literal,
    "TypedString": _bind_typed_string,
    "Array": _bind_array,
    "BinaryOp": _bind_binary_operator,
    "UnaryOp": _bind_unary_operator,
    "IsNull": partial(_bind_postfix, "IS NULL"),
    "IsNotNull": partial(_bind_postfix, "IS NOT NULL"),
    "Between": _bind_between,
    "InList": _bind_in_list,
    "Case": _bind_case,
    "Extract": _bind_extract,
    "Cast": _bind_cast,
    "Function": partial(bind_function, bind=bind),
    "Subquery": _bind_scalar_subquery,
    "Exists": _bind_exists,
    "InSubquery": _bind_in_subquery,
    "AnyOp": partial(_bind_quantified_comparison, is_all=False),
    "AllOp": partial(_bind_quantified_comparison, is_all=True),
}
"""The binder for each kind of node. A binder returns None if the node should keep its SQL text."""
