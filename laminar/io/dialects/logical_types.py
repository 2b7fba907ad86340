"""Parquet logical types that Arrow reads as plain storage: VARIANT, GEOMETRY, INTERVAL and others.

The annotation travels in the metadata of the leaf field, and is put back into the footer of each
output file. A VARIANT is a group: its ``metadata`` leaf carries the annotation, which thereby
stays with the struct type wherever the column goes.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

import pyarrow as pa

from laminar.io.dialects import thrift
from laminar.io.nested import Field, children, leaves, map_leaves, tag, with_tag

KEY: Final = b"laminar:parquet_type"
"""The name of the type, a colon, and the type fields of its ``SchemaElement`` in hexadecimal."""

VARIANT: Final = "VARIANT"
VARIANT_V1: Final = b"VARIANT:ac0c201301000000"
"""The annotation of version 1 of the variant specification."""

# Field ids and enum values of parquet.thrift.
_PHYSICAL, _LENGTH, _NAME, _CHILDREN, _CONVERTED, _LOGICAL = 1, 2, 4, 5, 6, 10
_TIME, _FIXED_LENGTH = 7, 7
_LOGICAL_NAMES: Final = {4: "ENUM", 13: "BSON", 16: VARIANT, 17: "GEOMETRY", 18: "GEOGRAPHY"}
_CONVERTED_NAMES: Final = {4: "ENUM", 20: "BSON", 21: "INTERVAL"}
_ZONED_TIME: Final = "TIME WITH TIME ZONE"

_CANDIDATE: Final = re.compile(r"\((Enum|BSON|Variant|Geo|Interval|Time\(\w+=true)")


def annotated(schema: pa.Schema, footer: Any) -> pa.Schema:
    """The Arrow schema of a file with the annotations of its ``FileMetaData``."""
    if not _CANDIDATE.search(str(footer.schema)):  # decoding in Python is slow for wide files
        return schema
    sink = pa.BufferOutputStream()
    footer.write_metadata_file(sink)
    _, elements, _ = thrift.split_footer(sink.getvalue().to_pybytes()[4:])
    tags = []
    for (parent, leaf), field in zip(_columns(elements), leaves(schema), strict=True):
        is_variant = _name(parent) == VARIANT and leaf[_NAME][1][1:] == b"metadata"
        element = parent if is_variant else leaf
        name = _name(element)
        if name == _ZONED_TIME and footer.created_by.startswith("parquet-cpp"):
            name = name_of(field)  # older Arrow flags every time column: trust only our own mark
        fields = _storage(element) | _annotation(element)
        tags.append(f"{name}:{thrift.encode([fields]).hex()}".encode() if name else None)
    return map_leaves(schema, lambda number, field: with_tag(field, KEY, tags[number]))


def name_of(field: Field) -> str | None:
    """The logical type that a leaf is annotated with."""
    return (tag(field, KEY) or b"").partition(b":")[0].decode() or None


def is_variant(kind: Any) -> bool:
    """Whether a type is the storage of a VARIANT."""
    leaf = children(kind).get("metadata")
    return leaf is not None and name_of(leaf) == VARIANT


def is_ordered(field: Field) -> bool:
    """Whether Parquet allows a minimum and a maximum for a leaf."""
    return name_of(field) in (None, "ENUM", "BSON", _ZONED_TIME)


def restored(tail: bytes, schema: pa.Schema) -> bytes:
    """The last bytes of a Parquet file of ``schema``, with its annotations in the footer."""
    start = len(tail) - 8 - int.from_bytes(tail[-8:-4], "little")
    before, elements, after = thrift.split_footer(tail[start:-8])
    for (parent, leaf), field in zip(_columns(elements), leaves(schema), strict=True):
        if (value := tag(field, KEY)) is None:
            continue
        original = thrift.decode(bytes.fromhex(value.partition(b":")[2].decode()))
        element = parent if name_of(field) == VARIANT else leaf
        # A user's function may have changed the column and kept its metadata.
        if _storage(element) == _storage(original) and element is not elements[0]:
            for number in _annotation(element):
                del element[number]
            element.update(original)
    footer = before + thrift.encode(elements) + after
    return tail[:start] + footer + len(footer).to_bytes(4, "little") + tail[-4:]


def _columns(elements: Sequence[thrift.Struct]) -> Iterator[tuple[thrift.Struct, thrift.Struct]]:
    """Each leaf of a depth-first list of schema elements, as ``(parent, leaf)``."""
    remaining = iter(elements)

    def visit(parent: thrift.Struct) -> Iterator[tuple[thrift.Struct, thrift.Struct]]:
        for _ in range(thrift.integer(parent, _CHILDREN) or 0):
            child = next(remaining)
            yield from visit(child) if thrift.integer(child, _CHILDREN) else [(parent, child)]

    return visit(next(remaining))


def _name(element: thrift.Struct) -> str | None:
    """The element's logical type, if Arrow would not write it again."""
    union = thrift.decode(element[_LOGICAL][1]) if _LOGICAL in element else {}
    for number, (_, parameters) in union.items():
        if number == _TIME and thrift.decode(parameters)[1][0] == thrift.TRUE:
            return _ZONED_TIME
        if number in _LOGICAL_NAMES:
            return _LOGICAL_NAMES[number]
    return _CONVERTED_NAMES.get(thrift.integer(element, _CONVERTED) or 0)


def _storage(element: thrift.Struct) -> thrift.Struct:
    is_fixed = thrift.integer(element, _PHYSICAL) == _FIXED_LENGTH
    numbers = (_PHYSICAL, _LENGTH) if is_fixed else (_PHYSICAL,)
    return {number: element[number] for number in numbers if number in element}


def _annotation(element: thrift.Struct) -> thrift.Struct:
    return {number: element[number] for number in (_CONVERTED, _LOGICAL) if number in element}
