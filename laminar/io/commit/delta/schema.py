"""Delta's types and writer rules, and statistics as its log stores them."""

from __future__ import annotations

import json
import math
from collections.abc import Collection, Iterable, Iterator, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, Final

import msgspec
import pyarrow as pa

from laminar.errors import OutputError
from laminar.io.commit.statistics import Column
from laminar.io.dialects import logical_types, spark
from laminar.io.dialects.delta import DECLARED_TYPE, members
from laminar.io.hive import keys_of
from laminar.io.nested import Field, FieldPath, is_bytes, map_children, storage, tag, with_tag

STRING_BOUND_LENGTH: Final = 32

_WIDENED: Final[dict[Any, Any]] = {
    pa.uint64(): pa.int64(),
    pa.float16(): pa.float32(),
    pa.date64(): pa.date32(),
}
_RULES: Final = (
    "delta.constraints.",
    "delta.columnMapping.physicalName",
    "delta.invariants",
    "delta.generationExpression",
    "delta.identity.",
    "CURRENT_DEFAULT",
)
_FEATURES: Final = frozenset(
    {
        *("appendOnly", "changeDataFeed", "deletionVectors", "timestampNtz", "v2Checkpoint"),
        *("variantType", "variantType-preview", "inCommitTimestamp"),
        *("domainMetadata", "vacuumProtocolCheck"),
        *("checkConstraints", "columnMapping", "generatedColumns", "invariants"),  # if unused
    }
)
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_JSON: Final = msgspec.json.Encoder(decimal_format="number")


def new_schema(schema: pa.Schema) -> str:
    """The JSON schema of a new table for ``schema``.

    Raises :class:`~laminar.errors.OutputError` for columns that Delta does not allow.
    """
    _check_case(schema.names)
    fields = [_storable(field, field.name) for field in schema]
    described = spark.describe(pa.schema(fields), {}, [])
    for field, entry in zip(fields, described["fields"], strict=True):
        if comment := tag(field, b"comment"):
            entry["metadata"] = {"comment": comment.decode(errors="replace")}
    return json.dumps(described)


def check_partitions(schema: pa.Schema, names: Collection[str]) -> None:
    """Refuse binary partition columns: each file that ``deltalake`` writes corrupts their value."""
    for field in schema:
        kind = storage(field.type)
        if field.name in names and (is_bytes(kind) or pa.types.is_fixed_size_binary(kind)):
            raise OutputError(
                f"column {field.name!r} is {field.type}, and a Delta table cannot keep binary "
                "values or UUIDs in a partition column: use a table that is partitioned by "
                "another column, such as one with the same values as text"
            )


def _storable(field: Field, path: str) -> Field:
    kind, types = storage(field.type), pa.types
    if logical_types.is_variant(kind):
        return field
    if types.is_struct(kind):
        _check_case(f"{path}.{name}" for name in kind.names)
    if types.is_timestamp(kind):
        kind = pa.timestamp("us", kind.tz and "UTC")
    lacking = (types.is_time, types.is_duration, types.is_interval, types.is_union)
    if any(test(kind) for test in (*lacking, types.is_run_end_encoded)) or (
        types.is_decimal(kind) and not 0 <= kind.scale <= kind.precision <= 38
    ):
        raise OutputError(
            f"column {path!r} is {kind}, which Delta tables do not support: cast or omit it"
        )
    kind = map_children(kind, lambda name, child: _storable(child, f"{path}.{name}"))
    return with_tag(field.with_type(_WIDENED.get(kind, kind)), logical_types.KEY, None)


def _check_case(names: Iterable[str]) -> None:
    seen: set[str] = set()
    for name in names:
        if name.lower() in seen:
            raise OutputError(f"column {name!r} occurs twice, as Delta ignores case: rename one")
        seen.add(name.lower())


def unsupported(table: Any) -> Iterator[str]:
    """The rules of a ``deltalake.DeltaTable`` that a writer must enforce, and Laminar does not."""
    yield from (key for key in table.metadata().configuration if key.startswith(_RULES))
    for path, kind, metadata in members(json.loads(table.schema().to_json())):
        for key in metadata:
            if key.startswith(_RULES):
                yield f"{key} on column {'.'.join(path)!r}"
            elif key == DECLARED_TYPE and kind != "string":
                yield f"a nested length limit on column {'.'.join(path)!r}"
    protocol = table.protocol()
    features = ["identityColumns"] if protocol.min_writer_version == 6 else protocol.writer_features
    yield from (f"the feature {name}" for name in features or () if name not in _FEATURES)


def delta_partition(path: str, schema: pa.Schema) -> dict[str, str | None]:
    """The ``partitionValues`` for the folders in ``path``. An empty string is null in Delta."""
    values = {}
    for name, text in keys_of(path):
        field = schema.field(name)
        if not text and not field.nullable:
            raise OutputError(f"the required partition column {name!r} is null or empty")
        values[name] = partition_value(text, field.type)
    return values


def check_exact_partition(path: str, schema: pa.Schema) -> None:
    """Raise :class:`~laminar.errors.OutputError` unless the log keeps the values in ``path``."""
    delta_partition(path, schema)
    for name, text in keys_of(path):
        if text == "":
            raise OutputError(
                f"the partition column {name!r} has an empty text, which Delta would store as "
                "null: replace it with null or another text"
            )


def partition_value(text: str | None, kind: pa.DataType) -> str | None:
    """A value that Arrow has formatted, as the log spells it."""
    is_instant = getattr(kind, "tz", None)
    return text.replace(" ", "T") if text and is_instant else text or None


def indexed_columns(schema: Any, folders: list[str], options: Mapping[str, str]) -> list[FieldPath]:
    """The leaves that get statistics under the table's ``options``: none within lists or maps."""

    def visit(kind: Any, path: FieldPath) -> Iterator[FieldPath]:
        if isinstance(kind, str) or "fields" not in kind:
            yield path
            return
        for field in kind["fields"]:
            yield from visit(field["type"], (*path, field["name"]))

    paths = [path for path in visit(json.loads(schema.to_json()), ()) if path[0] not in folders]
    if named := options.get("delta.dataSkippingStatsColumns"):
        prefixes = tuple(f"{name.strip()}." for name in named.lower().replace("`", "").split(","))
        return [path for path in paths if f"{'.'.join(path).lower()}.".startswith(prefixes)]
    count = int(options.get("delta.dataSkippingNumIndexedCols", 32))
    return paths if count < 0 else paths[:count]


def statistics(rows: int, columns: Mapping[FieldPath, Column], paths: Iterable[FieldPath]) -> str:
    """The ``stats`` of an ``add`` action.

    ``deltalake``'s Arrow dataset skips a file that has bounds, but none for the filtered column.
    So a file has bounds for all its non-binary columns with values, or for none.
    """
    is_bounded = bool(columns)
    found: dict[str, Any] = {"minValues": {}, "maxValues": {}, "nullCount": {}}
    written = {path[0] for path in columns}
    for path in paths:
        if path not in columns:
            is_absent = written and path[0] not in written
            _put(found, path, (None, None, rows if is_absent else None))
            continue
        column = columns[path]
        kind = storage(column.field.type)
        least, most = (_bound(bound, kind) for bound in column.bounds(STRING_BOUND_LENGTH))
        if pa.types.is_floating(kind) and column.nans != 0:  # engines disagree on the order of NaN
            least = most = None
        if None in (least, most) and column.nulls != rows and not is_bytes(kind):
            is_bounded = False
        _put(found, path, (least, most, column.nulls))
    if not is_bounded:
        del found["minValues"], found["maxValues"]
    return _JSON.encode({"numRecords": rows, **found}).decode()


def _put(sections: dict[str, Any], path: FieldPath, values: Iterable[Any]) -> None:
    """Set a leaf in each section. Its structs always get an entry, or IS NULL skips the file."""
    for section, value in zip(sections.values(), values, strict=True):
        parent = section
        for name in path[:-1]:
            parent = parent.setdefault(name, {})
        if value is not None:
            parent[path[-1]] = value


def _bound(value: Any, kind: Any) -> Any:
    if value is None or isinstance(value, bytes) or value in (math.inf, -math.inf):
        return None
    try:
        if pa.types.is_date(kind):
            return _EPOCH.date() + timedelta(days=value)
        if pa.types.is_timestamp(kind):
            time = _EPOCH + timedelta(microseconds=value)
            return time.replace(tzinfo=UTC if kind.tz else None) if kind.unit == "us" else None
    except OverflowError:  # readers parse four-digit years only
        return None
    return value
