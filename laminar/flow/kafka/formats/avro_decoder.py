"""Avro to Arrow: physical values become columns according to the writer's and the job's schema."""

from __future__ import annotations

import io
import struct
from collections.abc import Sequence
from decimal import Decimal
from itertools import chain
from operator import itemgetter
from typing import Any

import pyarrow as pa

from laminar.flow.kafka.formats.avro_schema import DECIMAL_DIGITS_MAX, AvroType, physical_schema
from laminar.flow.kafka.formats.interface import no_field_error
from laminar.flow.operators.zones import in_zone
from laminar.io.conversion.arrays import (
    build,
    interleave,
    is_binary,
    list_array,
    map_array,
    struct_array,
)
from laminar.io.conversion.exact import decimal_array
from laminar.io.conversion.messages import convert
from laminar.io.nested import Field, is_list, is_text, storage


class RecordDecoder:
    """Decodes the records of one writer schema."""

    def __init__(self, writer: AvroType) -> None:
        self._writer, self._physical = writer, physical_schema(writer)

    def decode(self, bodies: Sequence[bytes], kind: Any) -> Any:
        """An array of the struct type ``kind``, without nulls. Raises ``ValueError``."""
        from fastavro import schemaless_reader

        records = []
        for body in bodies:
            stream = io.BytesIO(body)
            try:
                records.append(schemaless_reader(stream, self._physical))
            except (EOFError, LookupError, ArithmeticError, RecursionError) as error:
                raise ValueError(f"truncated or corrupt Avro record: {error!r}") from error
            if records[-1] is None or stream.tell() != len(body):
                raise ValueError("not exactly one Avro record")
        rows, names = _present(records, self._writer, kind), [field.name for field in kind]
        checked = records[:1] if self._writer.kind == "record" else records  # all have its fields
        if any(_field_names(record, self._writer).isdisjoint(names) for record in checked):
            raise no_field_error(names)
        return rows


def _field_names(value: Any, node: AvroType) -> set[str]:
    """Those of a record or a map, which may be the branch of a union."""
    if node.kind == "union":
        if len(branches := node.branches) == 1:
            return _field_names(value, *branches.values())
        ((name, inner),) = value.items()
        return _field_names(inner, branches[name])
    if node.kind == "map":
        return {entry["key"].decode(errors="replace") for entry in value}
    return set(node.names)


def _column(values: Sequence[Any], node: AvroType, kind: Any) -> Any:
    return build(values, kind, lambda present: _present(present, node, kind))


def _present(values: Sequence[Any], node: AvroType, declared: Any) -> Any:
    """One or more values that are not null, as ``declared`` or as its storage type."""
    kind = storage(declared)
    if node.kind == "union":
        return _union(values, node, declared)
    if node.arrow is not None:
        return convert(_leaf(values, node, kind), declared)
    if node.kind == "array" and is_list(kind):
        items = _column(list(chain.from_iterable(values)), node.children[0], kind.value_type)
        return list_array(kind, list(map(len, values)), items)
    if node.kind != "array" and pa.types.is_struct(kind):
        return struct_array(kind, len(values), lambda _, field: _field(values, node, field))
    if node.kind != "array" and pa.types.is_map(kind):
        return _map(values, node, kind)
    raise ValueError(f"cannot read an Avro {node} as {declared}")


def _union(values: Sequence[Any], node: AvroType, kind: Any) -> Any:
    branches = node.branches
    if len(branches) == 1:
        return _present(values, next(iter(branches.values())), kind)
    parts = []
    for name, branch in branches.items():
        in_branch = [value[name] for value in values if name in value]
        parts.append(_column(in_branch, branch, kind))
    return interleave(parts, [int(name) for (name,) in values])


def _field(values: Sequence[Any], node: AvroType, field: Field) -> Any:
    if node.kind == "map":
        key = field.name.encode()
        found = [{entry["key"]: entry["value"] for entry in entries}.get(key) for entries in values]
        return _column(found, node.children[0], field.type)
    if field.name not in node.names:
        return _column([None] * len(values), node, field.type)
    index = node.names.index(field.name)
    return _column(list(map(itemgetter(f"f{index}"), values)), node.children[index], field.type)


def _map(values: Sequence[Any], node: AvroType, kind: Any) -> Any:
    if node.kind == "map":
        entries = list(chain.from_iterable(values))
        keys: Any = pa.array([entry["key"] for entry in entries], pa.binary()).cast(pa.string())
        items = _column([entry["value"] for entry in entries], node.children[0], kind.item_type)
    else:
        keys = pa.array([*node.names] * len(values), pa.string())
        parts = [_field(values, node, pa.field(name, kind.item_type)) for name in node.names]
        order = [*range(len(parts))] * len(values)
        items = interleave([pa.nulls(0, kind.item_type), *parts], order)
    return map_array(kind, list(map(len, values)), convert(keys, kind.key_type), items)


def _leaf(values: Sequence[Any], node: AvroType, target: Any) -> Any:
    """The values with the type that the writer gave them."""
    kind = node.arrow
    if node.kind == "enum":
        if not 0 <= min(values) <= max(values) < len(node.names):
            raise ValueError("corrupt Avro record: an enum index is out of range")
        return pa.array([node.names[index] for index in values], kind)
    if isinstance(values[0], bytes):
        return _from_bytes(values, kind, target)
    if node.kind == "float":
        return pa.array(values, pa.float64())  # as which its text is exact
    array = pa.array(values, kind)
    if pa.types.is_timestamp(kind) and kind.tz is None and getattr(target, "tz", None):
        return in_zone(array, target.tz)  # a local timestamp is a wall-clock time
    if getattr(kind, "unit", None) == "ms" and is_text(target):  # the same text for both units
        return array.cast(pa.time64("us") if node.kind == "int" else pa.timestamp("us", kind.tz))
    if pa.types.is_time(kind) and pa.types.is_time(target):
        array.validate(full=True)
    return array


def _from_bytes(values: Sequence[bytes], kind: Any, target: Any) -> Any:
    if is_binary(target) and kind != pa.string():
        return pa.array(values, pa.binary())
    if pa.types.is_decimal(kind):
        numbers = (int.from_bytes(value, signed=True) for value in values)
        decimals = [Decimal(f"{number}e{-kind.scale}") for number in numbers]
        # Some writers exceed the precision that they declare; only that of the target matters.
        return decimal_array(decimals, pa.decimal256(DECIMAL_DIGITS_MAX, kind.scale))
    if pa.types.is_interval(kind):
        parts = (struct.unpack("<3I", value) for value in values)
        return pa.array([(months, days, ms * 10**6) for months, days, ms in parts], kind)
    return convert(pa.array(values, pa.binary()), kind)
