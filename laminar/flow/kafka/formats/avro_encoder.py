"""Arrow to Avro: columns become physical values according to their types and the schema."""

from __future__ import annotations

import io
import struct
from collections.abc import Sequence
from contextlib import suppress
from decimal import MAX_PREC, Context
from itertools import islice
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from laminar.flow.kafka.formats.avro_schema import AvroType, physical_schema
from laminar.flow.operators.zones import wall_clock
from laminar.io.conversion.arrays import flatten, in_field, is_binary, split_nulls, unwrap
from laminar.io.conversion.messages import convert
from laminar.io.nested import is_list, is_text, storage

_FALLBACKS: Final = {
    "integer": ("decimal", "float", "timestamp", "date", "time"),
    "float": ("decimal", "integer"),
    "decimal": ("integer", "float"),
    "timestamp": ("date",),
    "date": ("timestamp",),
    "text": ("uuid", "date"),
    "uuid": ("text", "binary"),
    "binary": ("uuid", "decimal", "interval"),
}
"""For a family of Arrow types, the others in which its values may be written, best first."""

_JSON_TYPES: Final[dict[str, tuple[type, ...]]] = {
    **dict.fromkeys(("int", "long"), (int,)),
    **dict.fromkeys(("float", "double"), (int, float)),
    **dict.fromkeys(("string", "enum", "bytes", "fixed"), (str,)),
    **dict.fromkeys(("record", "map"), (dict,)),
    "array": (list,),
    "boolean": (bool,),
}


class RecordEncoder:
    """An :data:`.Encoder` for one writer schema. Each message starts with ``header``."""

    def __init__(self, writer: AvroType, header: bytes) -> None:
        self._writer, self._header = writer, header
        self._physical = physical_schema(writer)

    def __call__(self, batch: pa.RecordBatch) -> Any:
        """See :data:`.Encoder`."""
        from fastavro import schemaless_writer

        try:
            records = _values(batch.to_struct_array(), self._writer)
        except ValueError as error:
            raise ValueError(
                f"a row does not match the Avro schema: {error}. Round, cast or drop the column in "
                "map(), or change the schema"
            ) from error
        messages = []
        for record in records:
            body = io.BytesIO()
            schemaless_writer(body, self._physical, record)
            messages.append(self._header + body.getvalue())
        return pa.array(messages, pa.large_binary())


def _values(array: Any, node: AvroType) -> list[Any]:
    array = unwrap(array)
    if array.null_count:
        if not node.nullable:
            raise ValueError(f"null is not an Avro {node}")
        present, valid = split_nulls(array)
        found = iter(_values(present, node))
        return [next(found) if is_valid else None for is_valid in valid.tolist()]
    if not len(array):
        return []
    options = node.branches if node.kind == "union" else {"": node}
    ranks = {name: _rank(array.type, option) for name, option in options.items()}
    ranked = sorted((rank, name) for name, rank in ranks.items() if rank is not None)
    if not ranked:
        raise ValueError(f"cannot write {array.type} as an Avro {node}")
    if len(options) == 1:
        return _present(array, options[ranked[0][1]])
    return _branch(array, [(name, options[name]) for _, name in ranked])


def _branch(array: Any, options: Sequence[tuple[str, AvroType]]) -> list[Any]:
    """Give each value the first of the branches that holds it unchanged."""
    name, node = options[0]
    try:
        return [{name: value} for value in _present(array, node)]
    except ValueError:
        if len(options) == 1:
            raise
    if half := len(array) // 2:
        return _branch(array[:half], options) + _branch(array[half:], options)
    return _branch(array, options[1:])


def _family(kind: Any) -> str:
    types = pa.types
    families = {
        "uuid": kind == pa.uuid(),
        "boolean": types.is_boolean(kind) or isinstance(kind, pa.Bool8Type),
        "integer": types.is_integer(kind),
        "float": types.is_floating(kind),
        "decimal": types.is_decimal(kind),
        "timestamp": types.is_timestamp(kind),
        "date": types.is_date(kind),
        "time": types.is_time(kind),
        "interval": types.is_interval(kind),
        "text": is_text(kind),
        "binary": is_binary(kind),
    }
    return next((name for name, matches in families.items() if matches), str(kind))


def _rank(kind: Any, node: AvroType) -> int | None:
    """Lower if ``node`` suits the type ``kind`` better; None if it suits none of its values."""
    if node.kind == "array":
        return 0 if is_list(kind) else None
    if node.kind in ("map", "record"):
        return _nested_rank(kind, node)
    if node.arrow is None:  # a union directly in a union is invalid
        return None
    if storage(kind) == node.arrow or (is_text(kind) and node.arrow == pa.string()):
        return 0
    families = (_family(kind), *_FALLBACKS.get(_family(kind), ()))
    wanted = _family(node.arrow)
    return 1 + families.index(wanted) if wanted in families else None


def _nested_rank(kind: Any, node: AvroType) -> int | None:
    """:func:`_rank` for a map or a record."""
    if pa.types.is_map(kind):
        return 0 if node.kind == "map" else 2
    if not pa.types.is_struct(kind):
        return None
    if node.kind == "map":
        return 2
    if set(kind.names) == set(node.names):
        return 0
    return 3 if _extra(kind, node) else 1


def _extra(kind: Any, record: AvroType) -> list[str]:
    return [name for name in kind.names if name not in record.names or kind.names.count(name) > 1]


def _present(array: Any, node: AvroType) -> list[Any]:
    """The physical values of an array without nulls, whose type suits ``node``."""
    if node.arrow is not None:
        return _leaves(array, node)
    if pa.types.is_struct(array.type):
        return _from_structs(array, node)
    lengths, items = flatten(array)
    if node.kind == "record":
        return [_record_from_map(array[row : row + 1], node) for row in range(len(array))]
    if node.kind == "map":
        keys = convert(convert(items.field(0), pa.large_string()), pa.large_binary()).to_pylist()
        flat = iter(_map_entries(keys, _values(items.field(1), node.children[0])))
    else:
        flat = iter(_values(items, node.children[0]))
    return [list(islice(flat, length)) for length in lengths.tolist()]


def _from_structs(array: Any, node: AvroType) -> list[Any]:
    given = array.type.names
    if node.kind == "map":
        fields = dict.fromkeys(given, node.children[0])
    elif extra := _extra(array.type, node):
        raise ValueError(f"extra or repeated fields {extra}")
    else:
        fields = dict(zip(node.names, node.children, strict=True))
    columns = []
    for name, child in fields.items():
        with in_field(name):
            if name in given:
                columns.append(_values(array.field(given.index(name)), child))
            else:
                columns.append([_field_default(node, name, child)] * len(array))
    rows = zip(*columns, strict=True) if columns else [()] * len(array)
    if node.kind == "map":
        keys = [name.encode() for name in fields]
        return [_map_entries(keys, row) for row in rows]
    names = [f"f{index}" for index in range(len(columns))]
    return [dict(zip(names, row, strict=True)) for row in rows]


def _map_entries(keys: Sequence[bytes], values: Sequence[Any]) -> list[dict[str, Any]]:
    return [{"key": key, "value": value} for key, value in zip(keys, values, strict=True)]


def _record_from_map(row: Any, node: AvroType) -> Any:
    keys, items = flatten(row)[1].flatten()
    names = convert(keys, pa.string()).to_pylist()
    columns = [items[index : index + 1] for index in range(len(names))]
    as_struct = pa.StructArray.from_arrays(columns, names) if names else pa.array([{}])
    return _from_structs(as_struct, node)[0]


def _leaves(array: Any, node: AvroType) -> list[Any]:
    kind = node.arrow
    if is_binary(array.type):  # already encoded, whatever the logical type
        kind = pa.binary(node.size) if node.kind == "fixed" else pa.large_binary()
    elif pa.types.is_timestamp(kind) and kind.tz is None and getattr(array.type, "tz", None):
        array = wall_clock(array)  # a local timestamp is a wall-clock time
    array = convert(array, kind)
    array.validate(full=True)
    if node.kind == "enum":
        indices = pc.index_in(array, pa.array(node.names, kind))
        if indices.null_count:
            raise ValueError(f"{array.filter(indices.is_null())[0]} is not one of {node.names}")
        array = indices
    elif node.kind in ("int", "long"):
        array = array.view(pa.int32() if node.kind == "int" else pa.int64())
    elif is_text(kind) or kind == pa.uuid():
        array = convert(array, pa.binary())
    values: list[Any] = array.to_pylist()
    if pa.types.is_decimal(kind):
        exact = Context(prec=MAX_PREC)
        return [_twos_complement(int(value.scaleb(kind.scale, exact)), node) for value in values]
    return list(map(_duration, values)) if pa.types.is_interval(kind) else values


def _twos_complement(number: int, node: AvroType) -> bytes:
    size = node.size if node.kind == "fixed" else max(number, ~number).bit_length() // 8 + 1
    try:
        return number.to_bytes(size, signed=True)
    except OverflowError:
        raise ValueError(f"the unscaled value {number} does not fit {size} bytes") from None


def _duration(interval: tuple[int, int, int]) -> bytes:
    months, days, nanoseconds = interval
    milliseconds, rest = divmod(nanoseconds, 10**6)
    if rest or min(interval) < 0 or milliseconds >= 2**32:
        raise ValueError(f"{interval} does not fit the unsigned milliseconds of an Avro duration")
    return struct.pack("<3I", months, days, milliseconds)


def _field_default(record: AvroType, name: str, node: AvroType) -> Any:
    if name not in record.defaults:
        raise ValueError("missing, and the schema has no default")
    return _default(record.defaults[name], node)


def _record_default(given: dict[str, Any], record: AvroType) -> dict[str, Any]:
    fields = {}
    for index, (name, child) in enumerate(zip(record.names, record.children, strict=True)):
        if name in given:
            fields[f"f{index}"] = _default(given[name], child)
        else:
            fields[f"f{index}"] = _field_default(record, name, child)
    return fields


def _default(value: Any, node: AvroType) -> Any:
    """The physical form of a default, which the schema gives in JSON."""
    if value is None and node.nullable:
        return None
    if node.kind == "union":
        for name, branch in node.branches.items():
            with suppress(ValueError):  # the default belongs to the first branch that it matches
                found = _default(value, branch)
                return {name: found} if len(node.branches) > 1 else found
    if node.kind in ("float", "double") and value in ("NaN", "Infinity", "-Infinity"):
        return float(value)
    if type(value) not in _JSON_TYPES.get(node.kind, ()):
        raise ValueError(f"missing, and its default {value!r} is not an Avro {node}")
    match node.kind:
        case "array":
            return [_default(item, node.children[0]) for item in value]
        case "map":
            items = node.children[0]
            return [{"key": k.encode(), "value": _default(v, items)} for k, v in value.items()]
        case "record":
            return _record_default(value, node)
        case "float" | "double":
            return float(value)
        case "bytes" | "fixed":
            value = value.encode("latin-1")
    return _leaves(pa.array([value]), node)[0]
