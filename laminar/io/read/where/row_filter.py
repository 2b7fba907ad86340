"""Row filter: keeps the rows for which an SQL condition is true. DuckDB evaluates it.

Invariant: the outcome depends on the row alone, so a split that is read again gives the same rows.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from textwrap import shorten
from typing import Any, Final

import pyarrow as pa

from laminar.arrow.nested_types import any_type
from laminar.errors import ConfigError, InputError
from laminar.io.nested import decoded_type
from laminar.io.read.plan import TextFacts
from laminar.io.read.where.bounds import Known
from laminar.io.read.where.polars_migration import polars_columns, polars_mask, polars_supports
from laminar.io.read.where.pruning import Pruner
from laminar.io.read.where.sql import (
    COMPARISONS,
    NANOSECOND_YEARS,
    Engine,
    Node,
    SqlError,
    column_name,
    columns_of,
    connect,
    descendants,
    has_nanoseconds,
)
from laminar.io.read.where.text_checks import check_texts
from laminar.io.schema import as_decimal128, check_columns, physical_type
from laminar.partition.gather import filter_rows
from laminar.support.option_names import spell

_IMPURE_SYNTAX: Final = {"SUBQUERY": "select", "WINDOW": "over", "STAR": "columns"}
_TEXT_BESIDE_FRACTION: Final = re.compile(
    r"Cannot (compare|mix) values(?=.*VARCHAR)(?=.*(DECIMAL|DOUBLE|FLOAT))"
)
_OTHER_TESTS: Final = ("COMPARE_BETWEEN", "COMPARE_IN", "OPERATOR_IS_NULL", "OPERATOR_IS_NOT_NULL")
TIME_WITH_OFFSET: Final = re.compile(r"[\d-]+[ T][\d:.]+(Z|[-+]\d\d(:?\d\d)?)")
_CLOCK: Final = re.compile(
    r"current_(date|time|timestamp|local\w+)|localtime(stamp)?", re.IGNORECASE
)


class RowFilter:
    """Filters batches that have the condition's columns.

    With ``texts``, the condition must pass :mod:`.text_checks`, which the planner asks for.
    For a resumed job, ``allow_polars`` accepts a condition that only polars can evaluate, and
    ``legacy`` prefers polars.

    Raises :class:`~laminar.errors.ConfigError` for an invalid condition, and
    :class:`~laminar.errors.InputError` for a column that the input ``name`` lacks.
    """

    def __init__(
        self,
        where: str,
        schema: pa.Schema,
        name: str,
        *,
        texts: TextFacts | None = None,
        allow_polars: bool = False,
        legacy: bool = False,
    ) -> None:
        self._where = self._sql = where
        self.columns = columns_in(where)
        self.notes: tuple[str, ...] = ()
        check_columns(schema, self.columns, name)
        self._schema = pa.schema(
            [(column, _plain_type(schema.field(column).type)) for column in self.columns]
        )
        for field in self._schema:
            if pa.types.is_interval(field.type) or any_type(field.type, pa.types.is_decimal256):
                raise ConfigError(
                    f"{spell('--where')} cannot compare column {field.name!r}: {field.type}"
                )
        if texts is not None:
            try:
                query = f"SELECT ({where}\n) FROM rows"
                check_texts(connect, query, {"rows": (self._schema, texts)})
            except SqlError as error:
                raise self._refusal(error) from error
        self._bound: tuple[Engine, Node] | None = None
        try:
            self._bound = self._bind()
        except SqlError as error:
            if not (allow_polars and polars_supports(where, self._schema)):
                raise self._refusal(error) from error
            option = spell("--where")
            self.notes = (
                f"{option} is evaluated by polars, without skipping files or row groups: {error}",
            )
        self._legacy = legacy and polars_supports(where, self._schema)

    def __call__(self, batch: pa.RecordBatch, name: str = "the input") -> pa.RecordBatch:
        """The matching rows, in order.

        Raises :class:`~laminar.errors.InputError` if a value overflows or cannot be cast.
        """
        try:
            rows = pa.Table.from_batches([batch.select(self.columns)]).cast(self._schema)
        except pa.ArrowInvalid as error:
            remedy = "filter in the query of `laminar sql`"
            raise InputError(f"{name}: {_option(self._where)}: {error} ({remedy})") from error
        try:
            if self._bound is None or self._legacy:
                mask = polars_mask(self._where, rows)
            else:  # CASE short-circuits like WHERE, so one operand of AND can guard the next
                guarded = f"CASE WHEN ({self._sql}\n) THEN true ELSE false END"
                mask = self._bound[0].evaluate(guarded, rows).combine_chunks()
        except SqlError as error:
            remedy = "TRY(expression) gives null instead"
            if "overflow" in str(error).lower():
                remedy = "cast an operand to a wider type, as in x::HUGEINT"
            raise InputError(f"{name}: {_option(self._where)}: {error} ({remedy})") from error
        return batch if mask.true_count == batch.num_rows else filter_rows(batch, mask)

    def possible(self, pieces: Sequence[Known]) -> set[int]:
        """The indices of the pieces whose statistics and partition values allow a match."""
        if self._bound is not None and pieces:
            engine, tree = self._bound
            with suppress(SqlError):  # reading reports the error if a row causes it too
                return Pruner(engine, self._schema, pieces).possible(tree)
        return set(range(len(pieces)))

    def _bind(self) -> tuple[Engine, Node]:
        if len({column.lower() for column in self.columns}) < len(self.columns):
            raise SqlError("the names of two columns differ only in case")
        engine = _engine_for(self._where, self._schema)
        tree = engine.parse(self._where)
        narrow = {field.name for field in self._schema if has_nanoseconds(field.type)}
        if sum(_clamp(node, narrow) for node in descendants(tree)):
            self._sql = engine.render(tree)
        found = engine.evaluate(f"({self._sql}\n)", pa.Table.from_batches([], self._schema)).type
        if found != pa.bool_():
            raise SqlError(f"expected a boolean condition, got {found}")
        # DuckDB converts a string literal only when it meets a row.
        literals = list(map(engine.render, filter(self._parses_text, descendants(tree))))
        if literals:
            nulls = pa.table({field.name: pa.nulls(1, field.type) for field in self._schema})
            engine.evaluate(f"[{', '.join(literals)}]", nulls)
        return engine, tree

    def _parses_text(self, node: Node) -> bool:
        """Whether a node compares a column that is not text with a string literal."""
        name = column_name(node["left"]) if node["type"] in COMPARISONS else None
        if name not in self.columns or self._schema.field(name).type == pa.string():
            return False
        return bool(node["right"].get("literal", {}).get("kind") == "STRING")

    def _refusal(self, error: SqlError) -> ConfigError:
        message = f"{_option(self._where)}: {error}"
        texts = [field.name for field in self._schema if field.type == pa.string()]
        if len(texts) == 1 and _TEXT_BESIDE_FRACTION.search(str(error)):
            message += f", as in {texts[0]}::DOUBLE"
        return ConfigError(message)


def likely_matches(where: str, schema: pa.Schema, pieces: Sequence[Known]) -> set[int]:
    """A guess at :meth:`RowFilter.possible` from the types of only some columns."""
    fields = [field for field in schema if field.name in columns_in(where)]
    if known := pa.schema([(field.name, _plain_type(field.type)) for field in fields]):
        with suppress(SqlError):
            engine = Engine(time_zone(known))
            return Pruner(engine, known, pieces).possible(engine.parse(where))
    return set(range(len(pieces)))


@lru_cache(maxsize=8)
def columns_in(where: str | None) -> tuple[str, ...]:
    """The columns that a condition needs.

    Raises :class:`~laminar.errors.ConfigError` unless it is an expression on a single row.
    """
    if where is None:
        return ()
    engine = Engine()
    try:
        tree = engine.parse(where)
        columns = columns_of(tree)
        _check_pure(where, tree, engine)
    except RecursionError:
        raise ConfigError(f"{_option(where)}: the expression is nested too deeply") from None
    except SqlError as error:  # unless the job is resumed, RowFilter refuses the syntax of polars
        columns = [] if "depth" in str(error) else polars_columns(where)
        if not columns:
            raise ConfigError(f"{_option(where)}: {error}") from error
    if not columns:
        raise ConfigError(f"{_option(where)}: the condition refers to no column")
    return tuple(columns)


def _check_pure(where: str, tree: Node, engine: Engine) -> None:
    nodes = list(descendants(tree))
    has_call = any("function_name" in node for node in nodes)
    impure = engine.impure_functions() if has_call else set()
    for node in nodes:
        function = node.get("function_name", "").lower()
        name = _IMPURE_SYNTAX.get(node["class"]) or function or column_name(node) or ""
        clock = _CLOCK.fullmatch(name) and (function or f'"{name}"' not in where)
        since_today = function == "age" and len(node["arguments"]) == 1
        if node["class"] in _IMPURE_SYNTAX or function in impure or clock or since_today:
            raise ConfigError(
                f"{_option(where)}: {name!r} is not a deterministic function of one row"
            )


def _clamp(node: Node, narrow: set[str]) -> int:
    """Turn bounds that a nanosecond column cannot reach into infinities; returns how many."""
    if node["class"] == "BETWEEN":
        bounds = [(node["input"], node["lower"]), (node["input"], node["upper"])]
    elif COMPARISONS.get(node["type"]) in ("<", "<=", ">", ">="):
        bounds = [(node["left"], node["right"]), (node["right"], node["left"])]
    else:
        return 0
    clamped = 0
    for column, bound in bounds:
        literal = bound.get("child", bound).get("literal", {})
        year = re.match(r"\d{4}(?=-\d\d-\d\d)", literal.get("text", ""))
        if column_name(column) not in narrow or year is None:
            continue
        late = int(year[0]) > NANOSECOND_YEARS.stop
        if late or int(year[0]) < NANOSECOND_YEARS.start - 1:
            literal["text"] = "infinity" if late else "-infinity"
            clamped += 1
            if node["class"] != "BETWEEN":  # the extreme timestamps equal the infinities
                holds = (("LESS" in node["type"]) == (column is node["left"])) == late
                strict = node["type"].removesuffix("OREQUALTO")
                node["type"] = f"{strict}OREQUALTO" if holds else strict
    return clamped


def _engine_for(where: str, schema: pa.Schema) -> Engine:
    """An engine in the zone of the columns. If they have several, none may affect the result."""
    try:
        zone = time_zone(schema)
    except SqlError as error:
        engine = Engine()
        if _compares_only_instants(engine.parse(where), schema):
            return engine
        remedy = "compare them only with each other, or with times like '2026-01-01 00:00:00+01:00'"
        raise SqlError(f"{error}: {remedy}") from error
    return Engine(zone)


def _compares_only_instants(tree: Node, schema: pa.Schema) -> bool:
    """Whether columns with a time zone meet only each other, and literals with an offset."""
    zoned = {field.name for field in schema if any_type(field.type, _has_zone)}

    def is_instant(node: Node) -> bool:
        if (name := column_name(node)) in zoned:
            return _has_zone(schema.field(name).type)
        return bool(TIME_WITH_OFFSET.fullmatch(node.get("literal", {}).get("text", "")))

    compared = 0
    for node in descendants(tree):
        if node["type"] in COMPARISONS or node["type"] in _OTHER_TESTS:
            operands = list(descendants(node))[1:]
            if all(map(is_instant, operands)):
                compared += sum(column_name(operand) in zoned for operand in operands)
    references = [node for node in descendants(tree) if node["class"] == "COLUMN_REF"]
    return compared == sum(node["column_names"][0] in zoned for node in references)


def _has_zone(kind: Any) -> bool:
    return pa.types.is_timestamp(kind) and bool(kind.tz)


def time_zone(schema: pa.Schema) -> str:
    """The zone of the condition's columns, in which literals and date parts are interpreted."""
    kinds: list[Any] = list(schema.types)
    for kind in kinds:
        kinds.extend(kind.field(index).type for index in range(kind.num_fields))
    zones = {kind.tz for kind in kinds if _has_zone(kind)} or {"UTC"}
    if len(zones) > 1:
        raise SqlError(f"the columns have different time zones: {', '.join(sorted(zones))}")
    (zone,) = zones
    hours = re.fullmatch(r"([-+]\d\d):?00", zone)
    return f"Etc/GMT{-int(hours[1]):+}" if hours else str(zone)


def _plain_type(kind: Any) -> Any:
    kind = decoded_type(kind)
    if kind == pa.duration("ns"):  # DuckDB would truncate it, whereas this cast fails
        return pa.duration("us")
    return pa.float32() if kind == pa.float16() else as_decimal128(physical_type(kind))


def _option(where: str) -> str:
    return f"{spell('--where')} {shorten(where, 200)}"
