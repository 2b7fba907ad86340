"""A bucketed output as a Spark table: the types Spark reads, and ``CREATE TABLE``."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from dataclasses import replace
from itertools import takewhile
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote

import pyarrow as pa
import pyarrow.types as pat

from laminar.batch.planner.appending import order_notes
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

_TYPES: Final[dict[str, tuple[pa.DataType, ...]]] = {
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


def spark_schema(schema: pa.Schema) -> pa.Schema:
    """``schema`` with microseconds where Spark cannot read the unit. Reading checks each value."""
    fields = [field.with_type(_readable(field.type)) for field in schema]
    return pa.schema(fields).with_metadata(schema.metadata)


def _readable(kind: Any) -> Any:
    if pat.is_timestamp(kind) and kind.unit == "ns":
        return pa.timestamp("us", kind.tz)
    if pat.is_time(kind):
        return pa.time64("us")
    return pa.duration("us") if pat.is_duration(kind) else kind


def with_create_table(spec: JobSpec, plan: Plan) -> Plan:
    """Add the statement that registers the output, and a note for each column it has to omit.

    Raises :class:`~laminar.errors.UnsupportedKeyError` if Spark cannot read a key.
    """
    schema = selected(unpack_schema(plan.layout.schema), spec.reading.select)
    folders = spec.writing.partition_by
    types, notes = {}, list(order_notes(spec))
    alike: dict[str, list[pa.Field[Any]]] = {}
    for field in schema:
        alike.setdefault(field.name.lower(), []).append(field)
    required = {name.lower() for name in (*spec.by, *folders)}
    for field in schema:
        faults = dict(_name_faults(alike[field.name.lower()]))
        if faults and field.name.lower() not in required:
            notes.append(f"CREATE TABLE omits column {field.name!r}: {'; '.join(faults.values())}")
            continue
        notes += (f"warning: {fault}: {remedy}" for remedy, fault in faults.items())
        try:
            types[field.name] = _sql_type(field.type)
        except UnsupportedKeyError as error:
            if field.name in (*spec.by, *folders):
                raise UnsupportedKeyError(f"column {field.name!r}: {error}: cast it") from None
            notes.append(f"CREATE TABLE omits column {field.name!r}: {error}")
    # SORTED BY means ascending by value, nulls first, and in the files of earlier runs too.
    order = takewhile(
        lambda key: (
            key.nulls_first
            and not key.descending
            and key.column in types.keys() - plan.layout.categories.keys()
        ),
        (key for key in spec.writing.order if key.column not in folders),
    )
    sorted_by = () if spec.writing.append else [key.column for key in order]
    place = _location(spec.out)
    name = _quoted(re.sub(r"\W", "_", place.rpartition("/")[2], flags=re.ASCII))
    columns = ", ".join(f"{_quoted(column)} {kind}" for column, kind in types.items())
    literal = re.sub(r"['\\{]", r"\\\g<0>", place)  # Spark substitutes ${…} even in literals
    lines = [
        f"CREATE TABLE {name} ({columns})",
        "USING parquet",
        "OPTIONS (__globPaths__ 'false')" if set(place) & set("{}[]*?\\") else "",
        f"PARTITIONED BY ({_quoted(*folders)})" if folders else "",
        f"CLUSTERED BY ({_quoted(*spec.by)})",
        f"SORTED BY ({_quoted(*sorted_by)})" if sorted_by else "",
        f"INTO {spec.partitions} BUCKETS",
        f"LOCATION '{literal}'",
    ]
    if folders:
        notes.append(f"after CREATE TABLE, run MSCK REPAIR TABLE {name} to register the folders")
    return replace(
        plan,
        create_table="\n".join(filter(None, lines)),
        notes=(*plan.notes, *dict.fromkeys(notes)),
    )


def _name_faults(alike: list[pa.Field[Any]]) -> Iterator[tuple[str, str]]:
    """Why Spark may misread the columns of one name, in any case: pairs of remedy and fault."""
    for path, _ in walk(alike):
        if re.search(r"\$\{.*\}", path[-1], re.DOTALL):  # even in backticks, which have no escape
            # The scan gets its schema through Hadoop, which substitutes despite the setting.
            remedy = (
                "rename it, or set spark.sql.variable.substitute=false and leave that variable "
                "undefined; otherwise Spark reads the column as null"
            )
            yield remedy, f"Spark would substitute a variable in {path[-1]!r}"
    for first, second in collisions(alike):
        yield (
            "rename it, or set spark.sql.caseSensitive=true",
            f"Spark cannot tell {first!r} from {second!r}",
        )


def _location(out: Path | str) -> str:
    if isinstance(out, Path):
        return f"file:{os.path.abspath(out)}"
    scheme, _, path = display_name(out).partition("://")
    scheme, path = scheme.lower(), unquote(path).rstrip("/")  # a Hadoop path is not encoded
    if scheme == "az" and not (place := azure_place(out)).endpoint:  # Hadoop lacks the scheme
        return f"abfss://{place.container}@{place.account}.dfs{DOMAIN}/{place.path}"
    return f"{_HADOOP_SCHEMES.get(scheme, scheme)}://{path}"


def _quoted(*names: str) -> str:
    return ", ".join(f"`{name.replace('`', '``')}`" for name in names)


def _sql_type(kind: Any) -> str:
    for name, kinds in _TYPES.items():
        if kind in kinds:
            return name
    if isinstance(kind, pa.BaseExtensionType) and kind != pa.uuid():
        return _sql_type(kind.storage_type)
    if is_variant(kind):
        return "VARIANT"
    if pat.is_dictionary(kind):
        return _sql_type(kind.value_type)
    if pat.is_fixed_size_binary(kind):
        return "BINARY"
    if pat.is_decimal(kind) and kind.precision <= DECIMAL_DIGITS_MAX:
        return f"DECIMAL({kind.precision},{kind.scale})"
    if pat.is_timestamp(kind) and kind.unit != "ns":
        return "TIMESTAMP_LTZ" if kind.tz else "TIMESTAMP_NTZ"
    if pat.is_struct(kind):
        return f"STRUCT<{', '.join(f'{_quoted(it.name)}: {_sql_type(it.type)}' for it in kind)}>"
    if pat.is_map(kind):
        return f"MAP<{_sql_type(kind.key_type)}, {_sql_type(kind.item_type)}>"
    if hasattr(kind, "value_field"):
        return f"ARRAY<{_sql_type(kind.value_type)}>"
    raise UnsupportedKeyError(f"Spark cannot read {kind}")
