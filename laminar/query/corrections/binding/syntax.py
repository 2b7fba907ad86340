"""The tree of sqlparser, which is DataFusion's parser, as sqloxide gives it: dicts and lists."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from copy import deepcopy
from functools import cache
from typing import Any, Final, NoReturn, TypeAlias

from laminar.errors import QueryError
from laminar.query.corrections.algebra.expressions import Expr, escaped
from laminar.query.corrections.faults import UncheckedError

Node: TypeAlias = Any

SCHEMAS: Final = ((), ("public",), ("datafusion", "public"))
"""The ways to qualify a table, all of which are in DataFusion's default schema."""

_EXPRESSIONS: Final = frozenset(
    """Identifier CompoundIdentifier CompoundFieldAccess JsonAccess IsFalse IsNotFalse IsTrue
    IsNotTrue IsNull IsNotNull IsUnknown IsNotUnknown IsDistinctFrom IsNotDistinctFrom InList
    InSubquery InUnnest Between BinaryOp Like ILike SimilarTo RLike AnyOp AllOp UnaryOp Convert Cast
    AtTimeZone Extract Ceil Floor Position Substring Trim Overlay Collate Nested Value Prefixed
    TypedString Function Case Exists Subquery Tuple Struct Dictionary Map Array Interval
    Lambda""".split()  # noqa: SIM905
)
_NOT_EXPRESSIONS: Final = ("name", "data_type", "field_type", "collation", "span")


def parse(text: str) -> list[Node]:
    """The statements. Raises :class:`UncheckedError`."""
    import sqloxide  # part of an extra, whose absence has its own error

    try:
        statements: list[Node] = sqloxide.parse_sql(text, "generic")
    except ValueError as error:
        if "recursion limit exceeded" in str(error):
            raise QueryError("invalid query: it is nested too deeply: use CTEs") from error
        raise UncheckedError(str(error).rpartition("sql parser error: ")[2]) from error
    return statements


def parse_statement(text: str) -> tuple[str, Node]:
    """The kind and content of one statement; no kind if it is empty. Raises as :func:`parse`."""
    return variant(next(iter(parse(text)), ""))


@cache
def parse_expression(text: str) -> Node:
    """The tree of an expression in Laminar's own source. Callers share the tree."""
    [statement] = parse(f"select {text}")
    return statement["Query"]["body"]["Select"]["projection"][0]["UnnamedExpr"]


def keywords(kind: str) -> str:
    """A name of the parser, such as ``CreateTable``, as ``CREATE TABLE``."""
    return re.sub(r"(?<=[a-z])(?=[A-Z])", " ", kind).upper()


def split(text: str) -> list[str]:
    """The statements, each after white space that keeps its lines and columns."""
    with suppress(UncheckedError):
        if ";" not in text or len(parse(text)) <= 1:
            return [text]
    statements, start = [], 0
    for end in (index for index, character in enumerate(text) if character == ";"):
        try:  # the semicolon may be part of a string or a comment
            count = len(parse(f"{text[start:end]}; select 1"))
        except UncheckedError:
            continue
        if count == 2:
            statements.append(blank(text[:start]) + text[start:end])
            start = end + 1
    rest = blank(text[:start]) + text[start:]
    try:
        return statements + [rest] * bool(parse(rest) or not statements)
    except UncheckedError:
        return [*statements, rest]


def variant(node: Node) -> tuple[str, Any]:
    """The name and content of a value of an enum."""
    return (node, None) if isinstance(node, str) else next(iter(node.items()))


def name_of(identifier: Node) -> str:
    """Names that are not quoted are lowercased, as far as they are ASCII."""
    name: str = identifier["value"]
    return name if identifier["quote_style"] else name.encode().lower().decode()


def names_of(object_name: Node) -> list[str]:
    """The parts of a name such as ``schema.table``."""
    return [name_of(part["Identifier"]) for part in object_name]


def defined_name(object_name: Node) -> str:
    """The name of a table or view in a statement. Raises :class:`~laminar.errors.QueryError`."""
    *schema, name = names_of(object_name)
    if tuple(schema) not in SCHEMAS:
        refuse(object_name, f"schemas are not supported: use a name such as {schema[-1]}_{name}")
    return name


def nodes(tree: Node, without: Collection[str] = ()) -> Iterator[dict[str, Any]]:
    """All dicts, parents first; not those within the fields ``without``."""
    waiting = [tree]
    while waiting:
        if isinstance(node := waiting.pop(), dict):
            yield node
            waiting += [node[field] for field in reversed(node) if field not in without]
        elif isinstance(node, list | tuple):
            waiting += reversed(node)


def position(tree: Node) -> tuple[int, int]:
    """The line and column of its first name or value; zeros if it has none."""
    starts = (node["span"]["start"] for node in nodes(tree) if "span" in node)
    return min(((it["line"], it["column"]) for it in starts if it["line"]), default=(0, 0))


def refuse(tree: Node, reason: str) -> NoReturn:
    """Raise :class:`~laminar.errors.QueryError`; ``reason`` says what to write instead."""
    line, column = position(tree)
    raise QueryError(f"invalid query: {f'line {line}, column {column}: ' * (line > 0)}{reason}")


def text_of(expression: Node) -> str:
    """An expression as SQL."""
    import sqloxide

    statement = deepcopy(_select())
    statement["Query"]["body"]["Select"]["projection"] = [{"UnnamedExpr": expression}]
    text: str = sqloxide.restore_ast([statement])[0]
    return text.removeprefix("SELECT ")


def generic(op: str, expression: Node, bind: Callable[[Node], Expr]) -> Expr:
    """Any expression, with what ``bind`` gives for each of those directly within it."""
    args: list[Expr] = []

    def with_holes(node: Node) -> Node:
        if isinstance(node, list | tuple):
            return type(node)(map(with_holes, node))
        if not isinstance(node, dict):
            return node
        if node is not expression and len(node) == 1 and variant(node)[0] in _EXPRESSIONS:
            args.append(bind(node))
            identifier = parse_expression("x")["Identifier"]
            return {"Identifier": {**identifier, "value": f"\0{len(args) - 1}\0"}}
        return {key: it if key in _NOT_EXPRESSIONS else with_holes(it) for key, it in node.items()}

    parts = text_of(with_holes(expression)).split("\0")  # text, a number, text, and so on
    template = "".join(f"{{{it}}}" if n % 2 else escaped(it) for n, it in enumerate(parts))
    return Expr(op, f"({template})", args)


@cache
def _select() -> Node:
    return parse("select x")[0]


def blank(text: str) -> str:
    """White space with the lines and columns of ``text``."""
    return "\n".join(" " * len(line) for line in text.split("\n"))
