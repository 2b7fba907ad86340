"""Planning of the query of ``laminar map``: its columns, result types, time zone and checks."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import chain
from typing import Any, Final

import duckdb
import pyarrow as pa

from laminar.arrow.codec import empty_batch
from laminar.batch.planner.output.result_layout import check_result_types, result_layout
from laminar.batch.request.spec import JobSpec
from laminar.compute.function import Query, user_code
from laminar.compute.map_sql.column_types import readable, restored
from laminar.compute.map_sql.cross_partition import Inspection
from laminar.compute.map_sql.database import Database
from laminar.compute.map_sql.relations import Column, Origin, positional
from laminar.compute.map_sql.syntax import Parser
from laminar.compute.map_sql.used_columns import used_columns
from laminar.compute.plan import QueryPlan
from laminar.errors import ConfigError, JobError
from laminar.io.dialects.hugging_face import features_of, with_features
from laminar.io.nested import map_fields, with_tag
from laminar.io.read.plan import TextFacts
from laminar.io.read.where.row_filter import TIME_WITH_OFFSET, time_zone
from laminar.io.read.where.sql import Node, SqlError, identifier
from laminar.io.read.where.text_checks import check_texts, plan_nodes
from laminar.io.schema import pack_schema, selected
from laminar.partition.gather import no_rows

_ZONE_FREE: Final = re.compile(
    r"timezone|epoch\w*|least|greatest|(list|struct)_\w+|array_extract|row"
)


def needed_columns(
    query: Query, spec: JobSpec, schemas: Mapping[str, pa.Schema]
) -> dict[str, tuple[str, ...]]:
    """The columns to read, for each input that has others too."""
    # An invalid query keeps all columns, so that DuckDB's error can suggest one of them.
    with Database(QueryPlan()) as database, suppress(duckdb.Error, RecursionError):
        if (tree := Parser(database.connection).parse(query.sql)) is None:
            return {}
        used = used_columns(tree, {name: schema.names for name, schema in schemas.items()})
        needed = {}
        for name, input_spec in spec.input_specs.items():
            names = schemas[name].names
            wanted = {*used[name], *input_spec.by}
            kept = [column for column in names if column in wanted] or names[:1]
            # Which rows are malformed depends on the columns that are parsed.
            if len(kept) < len(names) and all(kept) and input_spec.reading.bad_rows is None:
                needed[name] = tuple(kept)
        pruned = {name: selected(schema, needed.get(name)) for name, schema in schemas.items()}
        database.schema(query.sql, pruned, spec.memory_limit_bytes)
        return needed
    return {}


def check_text_uses(
    query: Query, spec: JobSpec, schemas: Mapping[str, pa.Schema], texts: Mapping[str, TextFacts]
) -> None:
    """Raise :class:`~laminar.errors.ConfigError` if the query would misread text."""
    tables = {name: (readable(schema), texts[name]) for name, schema in schemas.items()}
    with Database(QueryPlan()) as database:
        sql = query.sql
        try:
            with suppress(duckdb.Error):  # plan_query reports it
                check_texts(database.connect, sql, tables)
                if spec.sort_columns:
                    *first, last = (it.query for it in database.connection.extract_statements(sql))
                    keys = ", ".join(map(identifier, spec.sort_columns))
                    view = f'CREATE TEMP VIEW "the result" AS {last}\n; FROM "the result"'
                    check_texts(database.connect, f"{''.join(first)}{view} ORDER BY {keys}", tables)
        except SqlError as error:
            raise ConfigError(f"--sql: {error}") from error


def plan_query(query: Query, spec: JobSpec, schemas: Mapping[str, pa.Schema]) -> QueryPlan:
    """Raises a :class:`~laminar.errors.JobError` if the query or its result is invalid."""
    plan, limit = _with_time_zone(query, schemas), spec.memory_limit_bytes
    with Database(plan) as database:
        with user_code("the query is invalid", query):
            plain = database.schema(query.sql, schemas, limit)
        if plain is None:
            raise ConfigError("--sql must end with a query that returns rows")
        findings, outputs = _inspect(query, Parser(database.connection), spec, schemas)
        if outputs is None:  # its columns may depend on the rows
            check_result_types(spec, plain)
        else:
            origins = _origins(outputs, len(plain))
            converted = {}
            for name in {origin.input for origin in origins if origin}:
                converted[name] = database.schema("FROM input", {"input": schemas[name]}, limit)
            plan = _with_types(plan, spec, schemas, plain, _kept(origins, plain, converted))
    single = spec.partitions == 1 and spec.compute and not spec.compute.choose_partitions
    if not findings or query.per_partition or single:
        return plan
    raise ConfigError(
        "the query would run once per partition, so its result may differ from that of one "
        f"query over all rows: {'; '.join(findings)}. Use `laminar sql` to query all rows, or "
        "pass --per-partition for a result per partition"
    )


def _inspect(
    query: Query, parser: Parser, spec: JobSpec, schemas: Mapping[str, pa.Schema]
) -> tuple[list[str], Sequence[Column] | None]:
    """The clauses that cross partitions, and the result's columns if the query is understood."""
    keys = {name: input_spec.by for name, input_spec in spec.input_specs.items()}
    try:
        if (tree := parser.parse(query.sql)) is None:
            return ["only a single SELECT, whose PIVOTs list their values, can be checked"], None
        inspection = Inspection(tree, parser, schemas, keys)
    except RecursionError:
        return ["its expressions are nested too deeply to be checked"], None
    return inspection.findings, inspection.result.columns


def _with_time_zone(query: Query, schemas: Mapping[str, pa.Schema]) -> QueryPlan:
    """Use the zone of the columns, as ``--where`` does. Without one, no zone may matter."""
    try:
        plan = QueryPlan(time_zone(pa.schema(chain.from_iterable(schemas.values()))))
        with Database(plan):
            return plan
    except (SqlError, duckdb.Error) as error:
        why = str(error).partition("\n")[0]
    tables = {name: readable(schema) for name, schema in schemas.items()}
    with Database(QueryPlan()) as database, user_code("the query is invalid", query):
        nodes = [node for node, _ in plan_nodes(database.connect, query.sql, tables)]
    if any(map(_needs_time_zone, nodes)):
        raise ConfigError(
            f"the query needs a time zone, but {why}: name it, as in t AT TIME ZONE "
            "'Europe/Paris', and give each time an offset, as in '2026-01-01 00:00:00+01:00'"
        )
    return QueryPlan()


def _needs_time_zone(node: Node) -> bool:
    """Whether a node of a plan converts between an instant and the local time."""
    if node.get("expression_class") != "BOUND_FUNCTION" or node["type"].startswith("COMPARE"):
        return False
    operands = node["children"]
    kinds = [part.get("return_type", {}).get("id", "") for part in (node, *operands)]
    zoned = [kind.startswith("TIMESTAMP") and ("ZONE" in kind or "TZ" in kind) for kind in kinds]
    if node["type"] == "OPERATOR_CAST":
        value = operands[0].get("value", {})
        is_instant = value.get("is_null") or TIME_WITH_OFFSET.fullmatch(str(value.get("value")))
        return zoned[0] != zoned[1] and not is_instant
    return any(zoned) and not _ZONE_FREE.fullmatch(node["qname"]["path"][-1])


def _with_types(
    plan: QueryPlan,
    spec: JobSpec,
    schemas: Mapping[str, pa.Schema],
    plain: pa.Schema,
    origins: Sequence[Origin | None],
) -> QueryPlan:
    """Give the result columns that come from an input its types and features, and check them."""
    fields = list(plain)
    input_features = {name: features_of(schema) for name, schema in schemas.items()}
    features = {}
    places: list[tuple[str, int] | None] = [None] * len(origins)
    for index, origin in enumerate(origins):
        if origin is not None:
            places[index] = (origin.input, origin.position)
            field = schemas[origin.input].field(origin.position)
            if origin.is_only_source and field.name in input_features[origin.input]:
                features[fields[index].name] = input_features[origin.input][field.name]
            field = field.with_name(fields[index].name)
            fields[index] = with_tag(field, b"PARQUET:field_id", None).with_nullable(True)
    schema = with_features(pa.schema(fields), features)
    try:
        result_layout(spec, empty_batch(schema))
    except JobError:
        # An output that an earlier release wrote has DuckDB's types.
        for earlier in (plain, map_fields(plain, _in_etc_utc)):
            with suppress(JobError):
                result_layout(spec, empty_batch(earlier))
                return replace(plan, schema=pack_schema(earlier), origins=(None,) * len(plain))
        raise
    return replace(plan, schema=pack_schema(schema), origins=tuple(places))


def _origins(outputs: Sequence[Column], count: int) -> list[Origin | None]:
    """The origin of each of ``count`` result columns, where its position is known."""
    first, last = positional(outputs), positional(reversed(outputs))[::-1]
    is_all_known = len(first) == len(outputs)
    if is_all_known and len(outputs) == count:
        return [column.origin for column in outputs]
    unknown = count - len(first) - len(last)
    if is_all_known or unknown < 0:
        return [None] * count
    return [column.origin for column in (*first, *[Column()] * unknown, *last)]


def _kept(
    origins: Sequence[Origin | None], plain: pa.Schema, converted: Mapping[str, Any]
) -> list[Origin | None]:
    """The origins whose types can be restored; DuckDB returns the inputs as ``converted``."""
    kept: list[Origin | None] = [None] * len(origins)
    for index, (origin, kind) in enumerate(zip(origins, plain.types, strict=True)):
        if origin and converted[origin.input].types[origin.position] == kind:
            is_ordered = getattr(origin.kind, "ordered", False)
            with suppress(pa.ArrowException):  # there is no such conversion
                categories = no_rows(origin.kind.value_type) if is_ordered else None
                restored(no_rows(kind), origin.kind, categories)
                kept[index] = origin
    return kept


def _in_etc_utc(_: object, field: pa.Field[Any]) -> pa.Field[Any]:
    """DuckDB's name for the zone of a machine that runs in UTC."""
    if getattr(field.type, "tz", None):
        return field.with_type(pa.timestamp(field.type.unit, "Etc/UTC"))
    return field
