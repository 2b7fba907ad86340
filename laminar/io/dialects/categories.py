"""Dictionary columns whose type depends on their values: narrow indices, and ordered categories."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from typing import Any, TypeAlias

import pyarrow as pa

from laminar.arrow.fixed_schema import POLARS_ENUM
from laminar.errors import InputError
from laminar.io.nested import Field, FieldPath, children, logical_children, tag, walk
from laminar.support.option_names import spell_select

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

    def visit(path: FieldPath, field: Field, array: Any) -> None:
        if is_open(field):
            found[path] = _union([found.get(path, array.dictionary), array.dictionary], field.type)
        fields = children(field.type).items()
        for (name, child), values in zip(fields, logical_children(array), strict=False):
            visit((*path, name), child, values)

    for batch in batches:
        for field, column in zip(batch.schema, batch.columns, strict=True):
            visit((field.name,), field, column)
    return found


def common_type(name: str, kinds: Sequence[Any], files: Mapping[str, Any]) -> Any:
    """The dictionary type for the categories of all ``files``, whose own types are ``kinds``.

    Raises :class:`~laminar.errors.InputError` if they order the same categories differently.
    """
    kind = max(kinds, key=_capacity)
    arrays = {file: values.cast(kind.value_type) for file, values in files.items() if len(values)}
    ordered = all(file_type.ordered for file_type in kinds)
    if not arrays:
        return kind
    first = next(iter(arrays))
    differing = next((file for file in arrays if not arrays[file].equals(arrays[first])), None)
    if ordered and differing is not None:
        order: TopologicalSorter[Any] = TopologicalSorter()
        for array in arrays.values():
            for lower, higher in pairwise(array.to_pylist()):
                order.add(higher, lower)
        try:
            order.prepare()
        except CycleError as error:
            raise InputError(
                f"column {name!r} has other categories in {differing} than in {first}, and the "
                f"inputs disagree on the order of {error.args[1][0]!r} and {error.args[1][1]!r}: "
                f"give all files the same categories, or omit the column with {spell_select()}"
            ) from None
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
