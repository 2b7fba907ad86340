"""Binds expressions. Forms that imply comparisons are written with the comparisons themselves."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import pyarrow as pa

from laminar.io.exact import is_number
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.expressions import Expr, Subquery
from laminar.query.corrections.binding import macros, syntax
from laminar.query.corrections.binding.calls import bind_call
from laminar.query.corrections.binding.scopes import Scope
from laminar.query.corrections.binding.syntax import Node, name_of, refuse, variant
from laminar.query.corrections.faults import Fault, UncheckedError

_OPERATORS: Final = {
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
    "PGRegexMatch": "~",
    "PGRegexIMatch": "~*",
    "PGRegexNotMatch": "!~",
    "PGRegexNotIMatch": "!~*",
}
_DISTINCTNESS: Final = {
    "IsDistinctFrom": "IS DISTINCT FROM",
    "IsNotDistinctFrom": "IS NOT DISTINCT FROM",
}
_OPPOSITE: Final = {"=": "<>", "<>": "=", "<": ">=", "<=": ">", ">": "<=", ">=": "<"}
_RANDOM: Final = ("random", "rand", "uuid")
_FILE_FUNCTIONS: Final = ("input_file_name", "file_row_index")
_SINGLE_PRECISION_BITS: Final = 24
_UNSIGNED: Final = (
    *("row_number", "rank", "dense_rank", "ntile", "approx_distinct", "regr_count", "cardinality"),
    *("array_length", "array_ndims", "array_position", "array_indexof"),
    *("list_length", "list_ndims", "list_position", "list_indexof"),
)


def bind(node: Node, scope: Scope) -> Expr:
    """Raises :class:`UncheckedError`, and :class:`~laminar.errors.QueryError` for a refusal."""
    kind, body = variant(node := _reassociated(node, scope))
    if kind in _BINDERS and (value := _BINDERS[kind](body, scope)) is not None:
        return value
    if kind in _DISTINCTNESS:
        return _compared(_DISTINCTNESS[kind], *(bind(one, scope) for one in body), scope=scope)
    if kind in ("Interval", "TypedString", "Value"):
        return ex.leaf(kind.upper(), f"({syntax.text_of(node)})")
    return syntax.generic(kind.upper(), node, partial(bind, scope=scope))


def field(value: Expr, name: str) -> Expr:
    """A field of a struct."""
    return ex.call("get_field", value, ex.string(name))


def _reassociated(node: Node, scope: Scope) -> Node:
    """The parser reads ``a IS DISTINCT FROM b AND c`` as ``a IS DISTINCT FROM (b AND c)``."""

    def operands(tree: Node) -> list[Node]:
        """The operands of AND and OR from left to right, with the operators between them."""
        found, waiting = [], [tree]
        while waiting:
            kind, body = variant(one := waiting.pop())
            if kind == "BinaryOp" and body["op"] in ("And", "Or"):
                waiting += [body["right"], body["op"], body["left"]]
            elif kind in _DISTINCTNESS and len(right := operands(body[1])) > 1:
                found += [{kind: (body[0], right[0])}, *right[1:]]
                scope.catalog.faults.add(Fault.SYNTAX)
            elif kind == "UnaryOp" and len(right := operands(body["expr"])) > 1:
                found += [{kind: {**body, "expr": right[0]}}, *right[1:]]
            else:
                found.append(one)
        return found

    items = operands(node)
    return {"Logic": items} if len(items) > 1 else node


def _logic(items: Sequence[Node], scope: Scope) -> Expr:
    terms = [[bind(items[0], scope)]]
    for operator, operand in zip(items[1::2], items[2::2], strict=True):
        terms += [[]] * (operator == "Or")
        terms[-1].append(bind(operand, scope))
    values = [ex.infix("AND", *term) if len(term) > 1 else term[0] for term in terms]
    return ex.infix("OR", *values) if len(values) > 1 else values[0]


def _name(identifiers: Sequence[Node], scope: Scope) -> Expr:
    value, fields = scope.resolve(list(map(name_of, identifiers)))
    for name in fields:
        value = field(value, name)
    return value


def _access(body: Node, scope: Scope) -> Expr:
    chain, (kind, root) = list(body["access_chain"]), variant(body["root"])
    if kind == "Identifier":
        names = [root]
        while chain and "Identifier" in chain[0].get("Dot", ()):
            names.append(chain.pop(0)["Dot"]["Identifier"])
        value = _name(names, scope)
    else:
        value = bind(body["root"], scope)
    for step in chain:
        if "Identifier" in step.get("Dot", ()):
            name, struct = step["Dot"]["Identifier"], scope.catalog.type_of(value)
            is_exact = pa.types.is_struct(struct) and name["value"] in struct.names
            value = field(value, name["value"] if is_exact else name_of(name))
        else:
            node = {"CompoundFieldAccess": {"root": {"Nested": None}, "access_chain": [step]}}
            inner = partial(_or_root, root=Expr("NESTED", "({0})", [value]), scope=scope)
            value = syntax.generic("ACCESS", node, inner)
    return value


def _or_root(node: Node, root: Expr, scope: Scope) -> Expr:
    return root if node == {"Nested": None} else bind(node, scope)


def _value(body: Node, scope: Scope) -> Expr | None:
    kind, value = variant(body["value"])
    if kind == "Number" and not value[1]:
        return ex.number(value[0])
    if kind in ("SingleQuotedString", "EscapedStringLiteral"):
        return ex.string(value)
    if kind == "Placeholder":
        if value == "?":
            refuse(body, "write $1, $2 or $name instead of ?")
        if value[1:] not in scope.catalog.parameters:
            refuse(body, f"{value} has no value: give it with params, or --param")
        return ex.leaf("PARAMETER", f"({value})")
    return {"Null": ex.NULL, "Boolean": ex.TRUE if value else ex.FALSE}.get(kind)


def _binary(body: Node, scope: Scope) -> Expr | None:
    if (op := _OPERATORS.get(variant(body["op"])[0])) is None:
        return None
    return _compared(op, bind(body["left"], scope), bind(body["right"], scope), scope=scope)


def _compared(op: str, *args: Expr, scope: Scope) -> Expr:
    """DataFusion compares rows as structs, in which a null equals a null."""
    left, right = args
    if not left.op == right.op == "TUPLE" or op not in _OPPOSITE:
        return ex.infix(op, left, right)
    if len(left.args) != len(right.args):
        raise UncheckedError("a comparison of rows of different lengths")
    scope.catalog.faults.add(Fault.SYNTAX)
    return ex.compared_rows(op, left.args, right.args)


def _unary(body: Node, scope: Scope) -> Expr | None:
    if body["op"] not in ("Not", "Minus"):
        return None
    value = bind(body["expr"], scope)
    if body["op"] == "Not":
        return ex.negated(value)
    if value.op == "NUMBER" and not value.key.startswith("("):
        return ex.number(f"-{value.key}")
    return Expr("NEGATIVE", "(-{0})", [value])


def _unless(is_negated: bool, value: Expr) -> Expr:
    return ex.negated(value) if is_negated else value


def _between(body: Node, scope: Scope) -> Expr:
    value, low, high = (bind(body[key], scope) for key in ("expr", "low", "high"))
    bounds = _compared(">=", value, low, scope=scope), _compared("<=", value, high, scope=scope)
    return _unless(body["negated"], ex.infix("AND", *bounds))


def _in_list(body: Node, scope: Scope) -> Expr:
    value, items = bind(body["expr"], scope), [bind(one, scope) for one in body["list"]]
    if value.op == "TUPLE":
        found = ex.infix("OR", *(_compared("=", value, one, scope=scope) for one in items))
    else:
        found = Expr("IN", f"({{0}} IN ({ex.holes(items, start=1)}))", [value, *items])
    return _unless(body["negated"], found)


def _case(body: Node, scope: Scope) -> Expr:
    operand, args = body["operand"] and bind(body["operand"], scope), []
    for branch in body["conditions"]:
        test = bind(branch["condition"], scope)
        test = _compared("=", operand, test, scope=scope) if operand else test
        args += [test, bind(branch["result"], scope)]
    return ex.case(*args, *([bind(body["else_result"], scope)] if body["else_result"] else []))


def _extract(body: Node, scope: Scope) -> Expr | None:
    if not isinstance(body["field"], str):
        return None
    return ex.call("date_part", ex.string(body["field"].lower()), bind(body["expr"], scope))


def _any(operand: Node, comparison: str, query: Node, scope: Scope) -> Expr:
    value, relation = bind(operand, scope), scope.bind_query(query, scope).relation
    args = value.args if value.op == "TUPLE" and len(relation.columns) > 1 else (value,)
    if len(args) != len(relation.columns):
        raise UncheckedError("a subquery with the wrong number of columns")
    return Subquery("any", relation, args, comparison)


def _quantified(body: Node, scope: Scope, *, is_all: bool) -> Expr | None:
    op = _OPERATORS.get(variant(body["compare_op"])[0], "")
    if "Subquery" not in body["right"] or op not in _OPPOSITE:
        return None
    scope.catalog.faults.add(Fault.SUBQUERY)
    found = _any(body["left"], _OPPOSITE[op] if is_all else op, body["right"]["Subquery"], scope)
    return _unless(is_all, found)


def _subquery(query: Node, scope: Scope) -> Expr:
    relation = scope.bind_query(query, scope).relation
    if len(relation.columns) != 1:
        raise UncheckedError("a scalar subquery with several columns")
    return Subquery("scalar", relation)


def cast_to(value: Expr, data_type: Node, scope: Scope, kind: str = "Cast") -> Expr:
    """A cast to a type of the parser. DataFusion would take ``FLOAT(53)`` for single precision."""
    name, size = variant(data_type)
    if name == "Float" and "Precision" in size and size["Precision"] > _SINGLE_PRECISION_BITS:
        scope.catalog.faults.add(Fault.SYNTAX)
        data_type = "DoublePrecision"
    fields = {"kind": kind, "data_type": data_type, "array": False, "format": None}
    return syntax.generic("CAST", {"Cast": {**fields, "expr": {"Nested": None}}}, lambda _: value)


def _cast(body: Node, scope: Scope) -> Expr:
    return cast_to(bind(body["expr"], scope), body["data_type"], scope, body["kind"])


def _function(body: Node, scope: Scope) -> Expr:
    *schema, name = syntax.names_of(body["name"])
    if schema not in ([], ["pg_catalog"]):
        refuse(body, f"a function has no schema or prefix: write {name}(…)")
    value = _called(name, body, scope)
    if name in _UNSIGNED and name not in scope.catalog.user_functions:
        scope.catalog.faults.add(Fault.UNSIGNED)
        return ex.signed(value)
    return value


def _called(name: str, body: Node, scope: Scope) -> Expr:
    catalog, (kind, arguments) = scope.catalog, variant(body["args"])
    if kind == "Subquery":
        raise UncheckedError(f"a subquery as the argument of {name}")
    if name in catalog.aggregates or (body["over"] and name in catalog.windows):
        return bind_call(name, body, scope, bind)
    is_macro = kind == "List" and name in macros.DEFINITIONS and name not in catalog.user_functions
    if is_macro and body["name"][-1]["Identifier"]["quote_style"]:
        is_macro = name not in catalog.scalars
    if not (is_macro and name in macros.AGGREGATES) and _has_aggregate_clause(body):
        if not is_macro and name not in catalog.scalars:
            raise UncheckedError(f"Invalid function '{name}'")
        refuse(body, f"{name} is no aggregate, so it takes no DISTINCT, FILTER, ORDER BY or OVER")
    if is_macro:
        return _macro(name, body, scope)
    value = syntax.generic(name, {"Function": body}, partial(bind, scope=scope))
    if name in catalog.user_functions:
        return _user_function(value, scope)
    if kind != "List" or arguments["args"]:
        return value
    if name in _FILE_FUNCTIONS:
        return _file_function(name, body, scope)
    return ex.volatile(value) if name in _RANDOM else value


def _macro(name: str, body: Node, scope: Scope) -> Expr:
    value = bind(macros.expanded(name, body), scope)
    if name in ("date", "date_add", "date_sub") and is_number(scope.catalog.type_of(value.args[0])):
        refuse(
            body["args"],
            "a number is no date: write to_date(n::text, '%Y%m%d'), or from_unixtime(n)",
        )
    return value


def _has_aggregate_clause(body: Node) -> bool:
    kind, arguments = variant(body["args"])
    if kind == "List" and (arguments["duplicate_treatment"] or arguments["clauses"]):
        return True
    return any(body[clause] for clause in ("filter", "null_treatment", "within_group", "over"))


def _user_function(call: Expr, scope: Scope) -> Expr:
    try:
        scope.catalog.type_of(call)
    except UncheckedError:  # it may declare a rank as unsigned, as DataFusion has it
        call = call.over(
            ex.cast(value, "UInt64") if ex.defined(value).op == "SIGNED" else value
            for value in call.args
        )
    return ex.volatile(call) if scope.catalog.is_volatile(call) else call


def _file_function(name: str, body: Node, scope: Scope) -> Expr:
    found = [entry.value for entry in scope.entries if entry.is_hidden and entry.name == name]
    if len(found) != 1 and name == "input_file_name":
        refuse(body, f"select {name}() from one input, in a subquery that has no other table")
    if len(found) != 1:
        raise UncheckedError(f"{name}() outside a query on one input")
    if name == "input_file_name":
        scope.catalog.faults.add(Fault.FILE_NAME)
    return found[0]


def _lambda(*_: object) -> Expr:
    raise UncheckedError("a lambda function")


_BINDERS: Final[dict[str, Callable[[Node, Scope], Expr | None]]] = {
    "Identifier": lambda body, scope: _name([body], scope),
    "CompoundIdentifier": _name,
    "CompoundFieldAccess": _access,
    "Nested": bind,
    "Value": _value,
    "Logic": _logic,
    "BinaryOp": _binary,
    "UnaryOp": _unary,
    "IsNull": lambda body, scope: ex.postfix("IS NULL", bind(body, scope)),
    "IsNotNull": lambda body, scope: ex.postfix("IS NOT NULL", bind(body, scope)),
    # Within brackets, DataFusion finds no CTE.
    "Array": lambda body, scope: ex.call("make_array", *(bind(it, scope) for it in body["elem"])),
    "Between": _between,
    "InList": _in_list,
    "Case": _case,
    "Cast": _cast,
    "Extract": _extract,
    "Function": _function,
    "Lambda": _lambda,
    "Subquery": _subquery,
    "Exists": lambda body, scope: _unless(
        body["negated"], Subquery("exists", scope.bind_query(body["subquery"], scope).relation)
    ),
    "InSubquery": lambda body, scope: _unless(
        body["negated"], _any(body["expr"], "=", body["subquery"], scope)
    ),
    "AnyOp": partial(_quantified, is_all=False),
    "AllOp": partial(_quantified, is_all=True),
}
