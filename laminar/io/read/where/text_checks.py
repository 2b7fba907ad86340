"""Refuses SQL for DuckDB that would round text to a number, or misuse a doubtful column.

Both show in DuckDB's plan for empty tables. To follow a column through the plan, it gets a
collation that has no effect, which DuckDB passes on to all text that is computed from it.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import closing
from decimal import Decimal, InvalidOperation
from typing import Any, Final

import pyarrow as pa

from laminar.io.nested import decoded_type, is_text, leaves
from laminar.io.read.doubts import COMPARED, COMPUTED, ISO_DATE, ORDERED, refusal
from laminar.io.read.plan import TextFacts
from laminar.io.read.where.sql import Node, SqlError, identifier, literal, nodes

_NUMBER: Final = re.compile(r"\w*INT(EGER)?|DECIMAL|BIGNUM|FLOAT|DOUBLE")
_WRITTEN_CAST: Final = re.compile(
    rb"(?is)(::|(try_)?cast\s*\()(?!.*\b(\w*char|text|string)\b[\s\d()]*$)"
)
"""A cast of text to text is not in the plan, but an implicit cast above it has its position."""
_ORDERING: Final = re.compile(
    r"(arg_?|list_|array_)?(min|max)(_by|_null|_nulls_last)?|greatest|least|median|quantile\w*"
    r"|(list|array)_(reverse_)?sort|(list|array)_grade_up|\w*(THAN|BETWEEN)\w*"
)
_ABOUT_TEXT: Final = re.compile("VARCHAR|collation")
_WITHOUT_PLAN: Final = re.compile("(?i)serializ|statement of type MULTI")


def check_texts(
    connect: Callable[[], Any], sql: str, tables: Mapping[str, tuple[pa.Schema, TextFacts]]
) -> None:
    """Raise :class:`~.sql.SqlError` for such SQL. The caller reports SQL that is invalid."""

    def plans(marked: Collection[tuple[str, str]]) -> Iterator[tuple[Node, list[bytes]]]:
        return plan_nodes(connect, sql, {name: it[0] for name, it in tables.items()}, marked)

    def misuse(marked: Collection[tuple[str, str]]) -> str | None:
        return next(filter(None, (_misuse(*found) for found in plans(marked))), None)

    fields = (field for schema, _ in tables.values() for field in leaves(schema))
    if "'" not in sql and not any(is_text(decoded_type(field.type)) for field in fields):
        return
    doubts: dict[tuple[str, str], str] = {}
    valueless = []
    for name, (schema, facts) in tables.items():
        doubts |= {(name, key): facts.doubts[key] for key in schema.names if key in facts.doubts}
        valueless += [(name, key) for key in schema.names if key in facts.valueless]
    if doubts and misuse(doubts):
        for column in sorted(doubts, key=lambda column: column[1].lower() not in sql.lower()):
            if use := misuse([column]):
                raise SqlError(refusal(column[1], doubts[column], use))
    for node, texts in plans(valueless):
        name, operands = _operation(node)
        for cast in (operand for operand in operands if _is_implicit_cast(operand, texts)):
            if _may_round(cast, is_compared=name.startswith("COMPARE")):
                text = _written(cast, texts[-1]).decode(errors="replace") or "a column"
                raise SqlError(
                    f"{text} is text, which would be rounded to {cast['return_type']['id']}: "
                    "compare text with text, or cast it to a number, as in x::DOUBLE"
                )


def plan_nodes(
    connect: Callable[[], Any],
    sql: str,
    schemas: Mapping[str, pa.Schema],
    marked: Collection[tuple[str, str]] = (),
) -> Iterator[tuple[Node, list[bytes]]]:
    """Each node of each statement's plan, and the texts that its position may refer to."""
    with closing(connect()) as connection:
        for name, schema in schemas.items():
            _create(connection, name, schema, [column for table, column in marked if table == name])
        statements, texts = connection.extract_statements(sql), []
        for statement in statements:
            texts.append(statement.query.encode())
            call = f"SELECT json_serialize_plan({literal(statement.query)})"
            try:
                plan = list(nodes(json.loads(connection.execute(call).fetchall()[0][0])))
            except RecursionError:
                raise SqlError("an expression is nested too deeply: split it") from None
            if statement.type.name in ("SELECT", "MULTI") and _WITHOUT_PLAN.search(_error(plan[0])):
                raise SqlError(
                    f"the query cannot be checked ({_error(plan[0])}): pass the files that it "
                    "reads as inputs, and list the values of a PIVOT"
                )
            yield from ((node, texts) for node in plan)
            if len(texts) < len(statements):
                connection.execute(statement.query).fetchall()


def _create(connection: Any, name: str, schema: pa.Schema, marked: Collection[str]) -> None:
    changes = ", ".join(f"{column} COLLATE c AS {column}" for column in map(identifier, marked))
    connection.register("no rows", pa.Table.from_batches([], schema))
    columns = f"* REPLACE ({changes})" if changes else "*"
    connection.execute(f'CREATE TEMP TABLE {identifier(name)} AS SELECT {columns} FROM "no rows"')
    connection.unregister("no rows")


def _misuse(node: Node, texts: list[bytes]) -> str | None:
    """What a node of a plan cannot do with a marked column."""
    if _ABOUT_TEXT.search(error := _error(node)):
        return f"{COMPUTED} ({error})"
    if "null_order" in node:
        return ORDERED if _is_marked([node["expression"]]) else None
    name, operands = _operation(node)
    if name.startswith("arg") or name.endswith("_by"):  # the first argument is only returned
        operands = operands[1:]
    if not _is_marked(operands):
        return None
    if _ORDERING.fullmatch(name):
        return ORDERED
    values = (str(_constant(operand)) for operand in operands)
    is_date = (name.startswith("COMPARE") or name == "contains") and any(
        map(ISO_DATE.match, values)
    )
    return COMPARED if is_date or _is_implicit_cast(node, texts) else None


def _operation(node: Node) -> tuple[str, list[Node]]:
    """The comparison or function of a node, and its operands."""
    if "comparison" in node:  # the condition of a join
        return node["comparison"], [node["left"], node["right"]]
    if "expression_class" not in node:
        return "", []
    function = node.get("qname", {}).get("path", [""])[-1]
    return node["type"] if "COMPARE" in node["type"] else function, node.get("children", [])


def _error(node: Node) -> str:
    return str(node.get("error_message", "")).partition("\n")[0]


def _is_marked(operands: list[Node]) -> bool:
    kinds = nodes([operand.get("return_type") for operand in operands])
    return any(kind.get("collation") == "c" for kind in kinds)


def _constant(node: Node) -> Any:
    while node["type"] == "OPERATOR_CAST":
        node = node["children"][0]
    return node.get("value", {}).get("value")


def _written(node: Node, text: bytes) -> bytes:
    return text[node["query_location"] :][: node["query_location_length"]]


def _is_implicit_cast(node: Node, texts: list[bytes]) -> bool:
    """Whether the node converts text to another type, although the user wrote no cast."""
    is_cast = node.get("type") == "OPERATOR_CAST" and "return_type" in node  # not a view's syntax
    if not is_cast or node["return_type"]["id"] == "VARCHAR":
        return False
    (child,) = node["children"]
    kind = child.get("return_type") or child.get("value", {}).get("type", {})
    if kind.get("id") not in ("VARCHAR", "ENUM"):
        return False
    is_own = any(node[key] != child[key] for key in ("query_location", "query_location_length"))
    return not (is_own and any(_WRITTEN_CAST.match(_written(node, text)) for text in texts))


def _may_round(cast: Node, *, is_compared: bool) -> bool:
    target, (child,) = cast["return_type"], cast["children"]
    if not _NUMBER.fullmatch(target["id"]):
        return False
    if child["type"] != "VALUE_CONSTANT":
        return is_compared and not _is_marked([child])
    try:
        scaled = Decimal(_constant(child) or 0).scaleb((target["type_info"] or {}).get("scale", 0))
    except InvalidOperation:  # DuckDB refuses it, or it is hexadecimal
        return False
    return target["id"] not in ("FLOAT", "DOUBLE") and scaled != scaled.to_integral_value()
