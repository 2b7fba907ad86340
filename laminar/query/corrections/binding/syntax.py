"""Parses SQL, and reads the syntax tree.

The parser is sqlparser, which DataFusion uses too. Its Python binding, sqloxide, returns the tree
as dicts and lists. A Rust struct is a dict of lowercase fields. A variant of an enum is a dict with
one capitalized key, or just a string if the variant has no content. For example, ``-x`` is::

    {"UnaryOp": {"op": "Minus", "expr": {"Identifier": {"value": "x", ...}}}}

Throughout the binder, ``kind`` is the name of a variant and ``body`` is its content.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator
from functools import cache
from typing import Any, Final, NoReturn, TypeAlias

from laminar.errors import QueryError
from laminar.query.corrections.algebra.expressions import Expr, escaped
from laminar.query.corrections.binding.respelling import Respelled
from laminar.query.corrections.faults import UncheckedError

Node: TypeAlias = Any
"""Any part of the syntax tree."""

SCHEMAS: Final = ((), ("public",), ("datafusion", "public"))
"""The valid qualifiers of a table name, all of which mean DataFusion's default schema."""

_EXPRESSION_KINDS: Final = frozenset(
    """Identifier CompoundIdentifier CompoundFieldAccess JsonAccess IsFalse IsNotFalse IsTrue
    IsNotTrue IsNull IsNotNull IsUnknown IsNotUnknown IsDistinctFrom IsNotDistinctFrom InList
    InSubquery InUnnest Between BinaryOp Like ILike SimilarTo RLike AnyOp AllOp UnaryOp Convert Cast
    AtTimeZone Extract Ceil Floor Position Substring Trim Overlay Collate Nested Value Prefixed
    TypedString Function Case Exists Subquery Tuple Struct Dictionary Map Array Interval
    Lambda""".split()  # noqa: SIM905
)
_NON_EXPRESSION_FIELDS: Final = ("name", "data_type", "field_type", "collation", "span")
"""Fields that hold no operand, even if a variant in them is named ``Identifier`` or ``Array``."""

_MARKER: Final = "\0"
"""The character on both sides of an operand's index while an expression is printed."""


# --- Parsing ---


def parse(text: str) -> list[Node]:
    """Return the tree of each statement in ``text``.

    Raises :class:`UncheckedError` for a syntax error, and :class:`~laminar.errors.QueryError` if
    the text is nested too deeply.
    """
    try:
        return _parse_exactly(text)
    except UncheckedError:
        respelled = Respelled(text)
        if respelled.text == text:
            raise
    statements = _parse_exactly(respelled.text)
    for node in nodes(statements):
        if node.keys() == {"line", "column"}:
            node["column"] = respelled.original_column(node["line"], node["column"])
    return statements


def _parse_exactly(text: str) -> list[Node]:
    import sqloxide  # part of an extra, whose absence has its own error

    try:
        statements: list[Node] = sqloxide.parse_sql(text, "generic")
    except ValueError as error:
        if "recursion limit exceeded" in str(error):
            raise QueryError("invalid query: it is nested too deeply: use CTEs") from error
        _, _, reason = str(error).rpartition("sql parser error: ")
        raise UncheckedError(reason) from error
    return statements


def parse_statement(text: str) -> tuple[str, Node]:
    """Return the kind and body of one statement, or ``("", None)`` if the text has none.

    Raises the errors of :func:`parse`.
    """
    statements = parse(text)
    return variant(statements[0]) if statements else ("", None)


@cache
def parse_expression(text: str) -> Node:
    """Parse an expression of Laminar's own source. The tree is cached, so do not modify it."""
    [statement] = parse(f"select {text}")
    return statement["Query"]["body"]["Select"]["projection"][0]["UnnamedExpr"]


def split(text: str) -> list[str]:
    """Split a script into its statements.

    Each statement is padded with white space in front, so that an error in it has the same line and
    column as in the script. From a statement with a syntax error on, the text stays in one piece.
    """
    if ";" not in text or _count_statements(text) in (0, 1):
        return [text]
    statements = []
    start = 0
    for semicolon in re.finditer(";", text):
        candidate = text[start : semicolon.start()]
        # If the semicolon is within a string or a comment, no second statement can follow it.
        if _count_statements(f"{candidate}; select 1") == 2:
            statements.append(blank(text[:start]) + candidate)
            start = semicolon.end()
    rest = blank(text[:start]) + text[start:]
    is_rest_empty = _count_statements(rest) == 0
    if statements and is_rest_empty:
        return statements
    return [*statements, rest]


def _count_statements(text: str) -> int | None:
    """Return the number of statements in ``text``, or None if it has a syntax error."""
    try:
        return len(parse(text))
    except UncheckedError:
        return None


def blank(text: str) -> str:
    """Replace every character except line breaks with a space."""
    return "\n".join(" " * len(line) for line in text.split("\n"))


# --- Reading the tree ---


def variant(node: Node) -> tuple[str, Any]:
    """Return the kind and body of an enum value. The body is None if the variant has no content."""
    if isinstance(node, str):
        return node, None
    kind, body = next(iter(node.items()))
    return kind, body


def keywords(kind: str) -> str:
    """Spell the name of a variant as SQL: ``CreateTable`` becomes ``CREATE TABLE``."""
    return re.sub(r"(?<=[a-z])(?=[A-Z])", " ", kind).upper()


def name_of(identifier: Node) -> str:
    """Return an identifier's name, with its ASCII letters in lowercase unless it is quoted."""
    name: str = identifier["value"]
    if identifier["quote_style"]:
        return name
    return name.encode().lower().decode()  # unlike str.lower, this leaves other letters alone


def names_of(object_name: Node) -> list[str]:
    """Return the parts of a qualified name such as ``schema.table``."""
    return [name_of(part["Identifier"]) for part in object_name]


def defined_name(object_name: Node) -> str:
    """Return the name of a table or view without its schema.

    Raises :class:`~laminar.errors.QueryError` for any schema but the default one.
    """
    schema, name = split_name(object_name)
    if schema:
        refuse(object_name, f"schemas are not supported: use a name such as {schema[-1]}_{name}")
    return name


def split_name(object_name: Node) -> tuple[tuple[str, ...], str]:
    """Return the schema of a table or view, which is empty for the default one, and its name."""
    *schema, name = names_of(object_name)
    return () if tuple(schema) in SCHEMAS else tuple(schema), name


def check_same_schema(object_name: Node, existing_schema: tuple[str, ...]) -> None:
    """Refuse to take a view for the one of that name which was created in another schema.

    The schema of a view is otherwise ignored, so ``staging.v`` would replace ``v``.
    """
    schema, name = split_name(object_name)
    if schema != existing_schema:
        other = (schema or existing_schema)[-1]
        refuse(object_name, f"{name} exists in another schema: use a name such as {other}_{name}")


def strip_parentheses(expression: Node) -> Node:
    """Return the expression within any number of parentheses."""
    while "Nested" in expression:
        expression = expression["Nested"]
    return expression


def positional_arguments(arguments: list[Node]) -> list[Node] | None:
    """Return the expression of each argument of a call, or None if any is named or ``*``."""
    expressions = []
    for argument in arguments:
        if "Expr" not in argument.get("Unnamed", ()):
            return None
        expressions.append(argument["Unnamed"]["Expr"])
    return expressions


def nodes(tree: Node, without: Collection[str] = ()) -> Iterator[dict[str, Any]]:
    """Yield all dicts of a tree, parents first, and skip the fields named in ``without``."""
    stack = [tree]
    while stack:
        node = stack.pop()
        if isinstance(node, dict):
            yield node
            for field in reversed(node):
                if field not in without:
                    stack.append(node[field])
        elif isinstance(node, list | tuple):
            stack += reversed(node)


def position(tree: Node) -> tuple[int, int] | None:
    """Return the line and column of the first name or value in a tree, if it has any."""
    starts: list[tuple[int, int]] = []
    for node in nodes(tree):
        if "span" in node:
            start = node["span"]["start"]
            if start["line"] > 0:  # an empty span has line 0
                starts.append((start["line"], start["column"]))
    return min(starts, default=None)


def refuse(tree: Node, reason: str) -> NoReturn:
    """Raise :class:`~laminar.errors.QueryError` with the position of ``tree``.

    ``reason`` should say what to write instead.
    """
    start = position(tree)
    if start is None:
        raise QueryError(f"invalid query: {reason}")
    line, column = start
    raise QueryError(f"invalid query: line {line}, column {column}: {reason}")


# --- Printing the tree ---


def text_of(expression: Node) -> str:
    """Print an expression as SQL."""
    import sqloxide

    # sqloxide prints only whole statements.
    [statement] = _parse_exactly("select x")
    statement["Query"]["body"]["Select"]["projection"] = [{"UnnamedExpr": expression}]
    text: str = sqloxide.restore_ast([statement])[0]
    return text.removeprefix("SELECT ")


def bind_as_template(op: str, expression: Node, bind_operand: Callable[[Node], Expr]) -> Expr:
    """Bind an expression of any kind, without knowing its syntax.

    Each direct operand is bound with ``bind_operand`` and replaced by a marker, and the parser
    prints the rest. So ``name LIKE prefix || '%'`` gets the template ``({0} LIKE {1})``.
    """
    operands: list[Expr] = []

    def mark_operands(node: Node) -> Node:
        if isinstance(node, list | tuple):
            return type(node)(map(mark_operands, node))
        if not isinstance(node, dict):
            return node
        if node is not expression and len(node) == 1 and node.keys() <= _EXPRESSION_KINDS:
            operands.append(bind_operand(node))
            return _operand_marker(len(operands) - 1)
        marked = dict(node)
        for field, value in node.items():
            if field not in _NON_EXPRESSION_FIELDS:
                marked[field] = mark_operands(value)
        return marked

    marked_text = text_of(mark_operands(expression))
    template = re.sub(f"{_MARKER}([0-9]+){_MARKER}", r"{\1}", escaped(marked_text))
    return Expr(op, f"({template})", operands)


def _operand_marker(index: int) -> Node:
    """Build an identifier that is printed as ``index`` between two markers."""
    identifier = parse_expression("x")["Identifier"]
    return {"Identifier": {**identifier, "value": f"{_MARKER}{index}{_MARKER}"}}
