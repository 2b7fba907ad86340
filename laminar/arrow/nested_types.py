"""Searches and rewrites Arrow types and arrays at any depth."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import pyarrow as pa
import pyarrow.types as pat

_LIST_CONSTRUCTORS: Final[dict[int, Any]] = {
    constructor(pa.int8()).id: constructor
    for constructor in (pa.list_, pa.large_list, pa.list_view, pa.large_list_view)
}


def any_type(kind: pa.DataType, wanted: Callable[[pa.DataType], bool]) -> bool:
    """Whether ``kind``, or any type nested in it, satisfies ``wanted``."""
    if isinstance(kind, pa.BaseExtensionType):
        return any_type(kind.storage_type, wanted)
    if wanted(kind):
        return True
    count = kind.num_fields
    return count > 0 and any(any_type(kind.field(index).type, wanted) for index in range(count))


def physical_children(array: Any) -> list[Any]:
    """The array of each field of the type of ``array``, as it is stored.

    A sliced list keeps the values of all its rows, and a null struct keeps the values of its
    fields. :func:`laminar.io.nested.logical_children` has only the values that a reader sees.
    """
    kind = array.type
    if pat.is_struct(kind) or pat.is_union(kind):
        return [array.field(index) for index in range(kind.num_fields)]
    if pat.is_run_end_encoded(kind):
        return [array.run_ends, array.values]
    return [array.values] if kind.num_fields else []


def replace_dictionaries(kind: Any, change: Callable[[Any], Any]) -> Any:
    """Return ``kind`` with ``change`` applied to each outermost dictionary type.

    An extension type that contains one is replaced by its storage.
    """
    if not any_type(kind, pat.is_dictionary):
        return kind
    if isinstance(kind, pa.BaseExtensionType):
        return replace_dictionaries(kind.storage_type, change)
    if pat.is_dictionary(kind):
        return change(kind)
    fields = [kind.field(index) for index in range(kind.num_fields)]
    return with_fields(
        kind, [field.with_type(replace_dictionaries(field.type, change)) for field in fields]
    )


def with_type(array: Any, kind: Any, convert: Callable[[Any, Any], Any]) -> Any:
    """Give an array without offsets the type ``kind``, which differs only in its dictionaries.

    ``convert(child, dictionary type)`` builds each of those, depth first. pyarrow's own ``view``
    fails for some nested types.
    """
    if array.type == kind:
        return array
    if isinstance(array.type, pa.BaseExtensionType):
        return with_type(array.storage, kind, convert)
    if isinstance(kind, pa.BaseExtensionType):
        return pa.ExtensionArray.from_storage(kind, with_type(array, kind.storage_type, convert))
    if pat.is_dictionary(kind):
        return convert(array, kind)
    children = [
        with_type(child, kind.field(index).type, convert)
        for index, child in enumerate(physical_children(array))
    ]
    buffers = array.buffers()[: kind.num_buffers]
    return pa.Array.from_buffers(kind, len(array), buffers, array.null_count, children=children)


def with_fields(kind: Any, fields: list[Any]) -> Any:
    """Return the nested type ``kind`` with other child ``fields``."""
    if pat.is_struct(kind):
        return pa.struct(fields)
    if pat.is_union(kind):
        return pa.union(fields, kind.mode, kind.type_codes)
    if pat.is_run_end_encoded(kind):
        return pa.run_end_encoded(kind.run_end_type, fields[1].type)
    if pat.is_map(kind):
        key, item = fields[0].type
        return pa.map_(key, item, kind.keys_sorted)
    if pat.is_fixed_size_list(kind):
        return pa.list_(fields[0], kind.list_size)
    return _LIST_CONSTRUCTORS[kind.id](fields[0])
