"""Makes the output of ``--hash spark`` usable as a bucketed table in Spark.

The planner converts the types that Spark cannot read, and writes a statement for the user to run::

    CREATE TABLE `orders` (`id` BIGINT, `ts` TIMESTAMP_LTZ)
    USING parquet
    CLUSTERED BY (`id`)
    INTO 16 BUCKETS
    LOCATION 'file:/data/orders'
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote

import pyarrow as pa
import pyarrow.types as pat

from laminar.batch.planner.output.appending import check_order
from laminar.batch.request.spec import JobSpec
from laminar.errors import UnsupportedKeyError
from laminar.io.dialects.logical_types import is_variant
from laminar.io.location import display_name
from laminar.io.nested import walk
from laminar.io.read.plan import Plan
from laminar.io.schema import selected, unpack_schema
from laminar.io.write.column_names import collisions
from laminar.partition.buckets import DECIMAL_DIGITS_MAX
from laminar.storage.cloud.azure_account import DOMAIN, azure_place
from laminar.support.paths import absolute_path

_ARROW_TYPES_BY_SQL_TYPE: Final[dict[str, tuple[pa.DataType, ...]]] = {
    "BOOLEAN": (pa.bool_(),),
    "TINYINT": (pa.int8(),),
    "SMALLINT": (pa.int16(), pa.uint8()),
    "INT": (pa.int32(), pa.uint16()),
    "BIGINT": (pa.int64(), pa.uint32()),
    "DECIMAL(20,0)": (pa.uint64(),),
    "FLOAT": (pa.float32(),),
    "DOUBLE": (pa.float64(),),
    "STRING": (pa.string(), pa.large_string(), pa.string_view()),
    "BINARY": (pa.binary(), pa.large_binary(), pa.binary_view()),
    "DATE": (pa.date32(), pa.date64()),
    "TIME": (pa.time64("us"),),
    "INTERVAL DAY TO SECOND": (pa.duration("us"),),
}
_HADOOP_SCHEMES: Final = {"s3": "s3a", "gcs": "gs"}
_GLOB_CHARACTERS: Final = frozenset("{}[]*?\\")


def spark_schema(schema: pa.Schema) -> pa.Schema:
    """A copy of ``schema`` with microseconds for each time unit that Spark cannot read.

    The reader checks each value when it converts the rows.
    """
    fields = [field.with_type(_with_readable_unit(field.type)) for field in schema]
    return pa.schema(fields).with_metadata(schema.metadata)


def _with_readable_unit(data_type: Any) -> Any:
    if pat.is_timestamp(data_type) and data_type.unit == "ns":
        return pa.timestamp("us", data_type.tz)
    if pat.is_time(data_type):
        return pa.time64("us")
    if pat.is_duration(data_type):
        return pa.duration("us")
    return data_type


def with_create_table(spec: JobSpec, plan: Plan) -> Plan:
    """Add the statement that registers the output, and a note for each column it has to omit.

    Raises :class:`~laminar.errors.UnsupportedKeyError` if Spark cannot read a key.
    """
    schema = selected(unpack_schema(plan.layout.schema), spec.reading.select)
    check_order(spec)
    sql_types, notes = _declare_columns(spec, schema)

    location = _hadoop_location(spec.out)
    folder_name = location.rpartition("/")[2]
    table_name = _quote(re.sub(r"\W", "_", folder_name, flags=re.ASCII))
    columns = ", ".join(f"{_quote(name)} {sql_type}" for name, sql_type in sql_types.items())
    lines = [f"CREATE TABLE {table_name} ({columns})", "USING parquet"]
    if _GLOB_CHARACTERS.intersection(location):
        lines.append("OPTIONS (__globPaths__ 'false')")
    if spec.writing.partition_by:
        lines.append(f"PARTITIONED BY ({_quote(*spec.writing.partition_by)})")
        notes.append(
            f"after CREATE TABLE, run MSCK REPAIR TABLE {table_name} to register the folders"
        )
    lines.append(f"CLUSTERED BY ({_quote(*spec.by)})")
    if sorted_by := _sorted_by_columns(spec, plan, sql_types):
        lines.append(f"SORTED BY ({_quote(*sorted_by)})")
    lines.append(f"INTO {spec.partitions} BUCKETS")
    # The brace is escaped too, because Spark substitutes ${…} even in literals.
    escaped_location = re.sub(r"['\\{]", r"\\\g<0>", location)
    lines.append(f"LOCATION '{escaped_location}'")

    unique_notes = dict.fromkeys(notes)
    return replace(plan, create_table="\n".join(lines), notes=(*plan.notes, *unique_notes))


def _declare_columns(spec: JobSpec, schema: pa.Schema) -> tuple[dict[str, str], list[str]]:
    """The SQL type of each column to declare, and notes on the columns that Spark may misread.

    Such a column is omitted, unless the table is bucketed or partitioned by it.
    """
    keys = (*spec.by, *spec.writing.partition_by)
    lowercase_keys = set(map(str.lower, keys))
    fields_by_lowercase_name: dict[str, list[pa.Field[Any]]] = {}
    for field in schema:
        fields_by_lowercase_name.setdefault(field.name.lower(), []).append(field)

    sql_types = {}
    notes = []
    for field in schema:
        problems = _name_problems(fields_by_lowercase_name[field.name.lower()])
        if problems and field.name.lower() not in lowercase_keys:
            reasons = "; ".join(problems.values())
            notes.append(f"CREATE TABLE omits column {field.name!r}: {reasons}")
            continue
        for remedy, problem in problems.items():
            notes.append(f"warning: {problem}: {remedy}")
        try:
            sql_types[field.name] = _sql_type(field.type)
        except UnsupportedKeyError as error:
            if field.name in keys:
                raise UnsupportedKeyError(f"column {field.name!r}: {error}: cast it") from None
            notes.append(f"CREATE TABLE omits column {field.name!r}: {error}")
    return sql_types, notes


def _sorted_by_columns(spec: JobSpec, plan: Plan, sql_types: Mapping[str, str]) -> list[str]:
    """The leading sort columns that ``SORTED BY`` can declare.

    The clause promises ascending order by value, nulls first, in the files of earlier runs too.
    """
    if spec.writing.append:
        return []
    columns = []
    for key in spec.writing.order:
        if key.column in spec.writing.partition_by:
            continue  # constant within a file
        if key.descending or not key.nulls_first:
            break
        if key.column not in sql_types or key.column in plan.layout.categories:
            break
        columns.append(key.column)
    return columns


def _name_problems(fields: list[pa.Field[Any]]) -> dict[str, str]:
    """Why Spark may misread ``fields``, whose names differ only in case: a problem per remedy."""
    problems = {}
    for path, _ in walk(fields):
        name = path[-1]
        if re.search(r"\$\{.*\}", name, re.DOTALL):  # even in backticks, which have no escape
            # The scan gets its schema through Hadoop, which substitutes despite the setting.
            remedy = (
                "rename it, or set spark.sql.variable.substitute=false and leave that variable "
                "undefined; otherwise Spark reads the column as null"
            )
            problems[remedy] = f"Spark would substitute a variable in {name!r}"
    for first, second in collisions(fields):
        remedy = "rename it, or set spark.sql.caseSensitive=true"
        problems[remedy] = f"Spark cannot tell {first!r} from {second!r}"
    return problems


def _hadoop_location(out: Path | str) -> str:
    """The output folder as Hadoop spells it, without credentials."""
    if isinstance(out, Path):
        return f"file:{absolute_path(out)}"
    scheme, _, path = display_name(out).partition("://")
    scheme = scheme.lower()
    path = unquote(path).rstrip("/")  # a Hadoop path is not encoded
    if scheme == "az":  # Hadoop lacks this scheme
        azure = azure_place(out)
        if not azure.endpoint:
            return f"abfss://{azure.container}@{azure.account}.dfs{DOMAIN}/{azure.path}"
    return f"{_HADOOP_SCHEMES.get(scheme, scheme)}://{path}"


def _quote(*names: str) -> str:
    """Quote identifiers with backticks, and join them with commas."""
    return ", ".join(f"`{name.replace('`', '``')}`" for name in names)


def _sql_type(data_type: Any) -> str:
    """Spark's name for an Arrow type. Raises ``UnsupportedKeyError`` if Spark cannot read it."""
    for name, arrow_types in _ARROW_TYPES_BY_SQL_TYPE.items():
        if data_type in arrow_types:
            return name
    if isinstance(data_type, pa.BaseExtensionType) and data_type != pa.uuid():
        return _sql_type(data_type.storage_type)
    if is_variant(data_type):
        return "VARIANT"
    if pat.is_dictionary(data_type):
        return _sql_type(data_type.value_type)
    if pat.is_fixed_size_binary(data_type):
        return "BINARY"
    if pat.is_decimal(data_type) and data_type.precision <= DECIMAL_DIGITS_MAX:
        return f"DECIMAL({data_type.precision},{data_type.scale})"
    if pat.is_timestamp(data_type) and data_type.unit != "ns":
        return "TIMESTAMP_LTZ" if data_type.tz else "TIMESTAMP_NTZ"
    if pat.is_struct(data_type):
        members = [f"{_quote(field.name)}: {_sql_type(field.type)}" for field in data_type]
        return f"STRUCT<{', '.join(members)}>"
    if pat.is_map(data_type):
        return f"MAP<{_sql_type(data_type.key_type)}, {_sql_type(data_type.item_type)}>"
    if hasattr(data_type, "value_field"):
        return f"ARRAY<{_sql_type(data_type.value_type)}>"
    raise UnsupportedKeyError(f"Spark cannot read {data_type}")
