"""Dictionary columns whose type depends on their values: narrow, ordered and large ones."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, TypeAlias

import pyarrow as pa

from laminar.arrow.fixed_schema import POLARS_ENUM
from laminar.errors import InputError
from laminar.io.nested import Field, FieldPath, map_fields, tag, walk, walk_arrays
from laminar.support.option_names import spell_select

REPEATED_BYTES_MAX: Final = 64 << 10
"""Each row group of each file repeats its dictionary: a part of it would sort in another order."""

Categories: TypeAlias = Mapping[FieldPath, Any]
"""The distinct dictionary values of a file's leaves, each an Arrow array in dictionary order."""


def is_open(field: Field) -> bool:
    """Whether the type of a leaf may not hold the categories of another file."""
    kind = field.type
    if not pa.types.is_dictionary(kind) or tag(field, POLARS_ENUM) is not None:
        return False
    return bool(kind.ordered or kind.index_type.bit_width < 32)


def open_columns(schema: pa.Schema) -> list[str]:
    """The top-level columns that contain such a leaf."""
    return list(dict.fromkeys(path[0] for path, field in walk(schema) if is_open(field)))


def wide_index(kind: Any) -> Any:
    """An index type of at least 32 bits for a dictionary type. polars reads only unsigned ones."""
    if kind.index_type.bit_width >= 32:
        return kind.index_type
    return pa.int32() if pa.types.is_signed_integer(kind.index_type) else pa.uint32()


def widened(field: Field) -> Field:
    """A leaf with indices of at least 32 bits, unless its categories are fixed."""
    if not is_open(field):
        return field
    kind = field.type
    return field.with_type(pa.dictionary(wide_index(kind), kind.value_type, kind.ordered))


def overflows(field: Field, array: Any) -> bool:
    """Whether the dictionary of ``array`` is too long for the indices of the leaf ``field``."""
    if not (is_open(field) and isinstance(array, pa.DictionaryArray)):
        return False
    return len(array.dictionary) - 1 > _capacity(field.type)


def declared(field: Field) -> tuple[str, ...]:
    """The categories of a polars Enum, stored as ``LENGTH;TEXT`` each; empty for other fields."""
    found, rest = [], tag(field, POLARS_ENUM)
    while rest:
        length, _, rest = rest.partition(b";")
        found.append(rest[: int(length)].decode())
        rest = rest[int(length) :]
    return tuple(found)


def collect(batches: Iterable[pa.RecordBatch]) -> Categories:
    """The categories in ``batches``; of a leaf that overflows, only enough to show that."""
    found: dict[FieldPath, Any] = {}

    for batch in batches:
        for path, field, array in walk_arrays(batch):
            if is_open(field):
                dictionaries = [found.get(path, array.dictionary), array.dictionary]
                found[path] = _union(dictionaries, field.type)
    return found


def plain_schema(
    schema: pa.Schema, samples: Iterable[pa.RecordBatch], existing: pa.Schema | None = None
) -> pa.Schema:
    """``schema`` with plain values for the unordered categories that are too many to repeat.

    A field of the ``existing`` files keeps the choice of those files.
    """
    plain = {
        path
        for batch in samples
        for path, _, array in walk_arrays(batch)
        if isinstance(array, pa.DictionaryArray)
        if array.dictionary.get_total_buffer_size() > REPEATED_BYTES_MAX
    }
    stored = dict(walk(existing or ()))

    def decode(path: FieldPath, field: Field) -> Field:
        if not is_unordered(field):
            return field
        is_plain = (
            not pa.types.is_dictionary(stored[path].type) if path in stored else path in plain
        )
        return field.with_type(field.type.value_type) if is_plain else field

    return map_fields(schema, decode)


def is_unordered(field: Field) -> bool:
    """Whether a leaf has categories that are not a part of its type."""
    is_ordered = getattr(field.type, "ordered", True)
    return not is_ordered and tag(field, POLARS_ENUM) is None


def common_type(
    name: str, kinds: Sequence[Any], files: Mapping[str, Any], *, is_strict: bool
) -> Any:
    """The dictionary type for the categories of all ``files``, whose own types are ``kinds``.

    Ordered categories that differ raise :class:`~laminar.errors.InputError` if it ``is_strict``.
    """
    kind = max(kinds, key=_capacity)
    arrays = {file: values.cast(kind.value_type) for file, values in files.items() if len(values)}
    ordered = all(file_type.ordered for file_type in kinds)
    if not arrays:
        return kind
    first = next(iter(arrays))
    differing = next((file for file in arrays if not arrays[file].equals(arrays[first])), None)
    if ordered and differing is not None and is_strict:
        raise InputError(
            f"column {name!r} has other categories in {differing} than in {first}, so they have no "
            f"common order: give all files the same categories, or omit the column with "
            f"{spell_select()}"
        )
    fits = len(_union(list(arrays.values()), kind)) <= _capacity(kind)
    index = kind.index_type if fits else wide_index(kind)
    return pa.dictionary(index, kind.value_type, ordered and differing is None)


def _union(arrays: Sequence[Any], kind: Any) -> Any:
    merged = arrays[0]
    for array in arrays[1:]:
        if len(merged) <= _capacity(kind) and not array.equals(merged):
            merged = pa.concat_arrays([merged, array]).unique()
    return pa.concat_arrays([merged])  # a copy, which does not keep the batch in memory


def _capacity(kind: Any) -> int:
    index = kind.index_type
    return int(2 ** (index.bit_width - pa.types.is_signed_integer(index)) - 1)
