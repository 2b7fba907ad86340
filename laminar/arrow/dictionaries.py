"""Separates the dictionaries of a batch from its indices, and puts them together again.

Arrow IPC stores a dictionary-encoded array exactly like its indices. A batch can therefore be
decoded and validated with the *index schema*, at a cost that does not depend on its dictionaries.
A dictionary within the values of another dictionary counts as part of those values.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import Any

import pyarrow as pa
import pyarrow.types as pat

from laminar.arrow.nested_types import physical_children, replace_dictionaries, with_type


def dictionaries_in(array: Any) -> Iterator[Any]:
    """Yield the dictionaries of ``array``, depth first."""
    kind = array.type
    if isinstance(kind, pa.BaseExtensionType):
        yield from dictionaries_in(array.storage)
    elif pat.is_dictionary(kind):
        yield array.dictionary
    else:
        for child in physical_children(array):
            yield from dictionaries_in(child)


def has_codes_of(dictionary: Any, other: Any) -> bool:
    """Whether ``dictionary`` equals or extends ``other``, so that each code keeps its meaning."""
    start = dictionary[: len(other)]
    if start.equals(other):
        return True
    if not pat.is_floating(other.type) or len(start) != len(other):
        return False
    left, right = (array.to_numpy(zero_copy_only=False) for array in (start, other))
    return bool(left.tobytes() == right.tobytes())  # a NaN equals no other


def with_distinct_codes(known: list[Any], new: Any) -> list[Any]:
    """The ``known`` dictionaries and ``new``, without those that another one equals or extends."""
    if any(has_codes_of(old, new) for old in known):
        return known
    return [*(old for old in known if not has_codes_of(new, old)), new]


def index_schema(schema: pa.Schema) -> pa.Schema:
    """Return ``schema`` with each dictionary type replaced by the type of its indices."""
    index_type = attrgetter("index_type")
    fields = [field.with_type(replace_dictionaries(field.type, index_type)) for field in schema]
    return pa.schema(fields)


def with_dictionaries(
    indices: pa.RecordBatch, schema: pa.Schema, dictionaries: Sequence[Any], *, check_bounds: bool
) -> pa.RecordBatch:
    """Give ``schema`` to a batch that was just decoded with its index schema.

    ``dictionaries`` are in the order of :func:`dictionaries_in`. With ``check_bounds``, an index
    beyond its dictionary raises ``pyarrow.ArrowIndexError``.
    """
    remaining = iter(dictionaries)

    def with_next_dictionary(array: Any, kind: Any) -> Any:
        values = next(remaining)
        if check_bounds:
            pa.DictionaryArray.from_arrays(array, values, safe=True)
        return pa.DictionaryArray.from_buffers(kind, len(array), array.buffers(), values)

    columns = [
        with_type(column, kind, with_next_dictionary)
        for column, kind in zip(indices.columns, schema.types, strict=True)
    ]
    return pa.RecordBatch.from_arrays(columns, schema=schema)
