"""Drops the unused values of large dictionaries, which every row group would repeat. Pure.

Invariant: no value changes, and the remaining categories keep their order. A small dictionary stays
whole, as do ordered ones and polars Enums, whose unused values are part of the type.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import pyarrow as pa

from laminar.arrow.dictionaries import dictionaries_in
from laminar.arrow.nested_types import any_type
from laminar.arrow.pruning import pruned_array
from laminar.arrow.unifying import combine_chunks

SMALL_DICTIONARY_BYTES: Final = 64 << 10

KEPT_CATEGORIES: Final = 128
"""For fewer, pandas would choose 8-bit codes, which the categories of other files do not fit."""


def categorical_columns(logical: pa.Schema) -> list[int]:
    """The positions of the columns with unordered categories at any depth."""
    return [index for index, kind in enumerate(logical.types) if any_type(kind, _is_unordered)]


def _is_unordered(kind: pa.DataType) -> bool:
    return isinstance(kind, pa.DictionaryType) and not kind.ordered


def with_large_dictionaries(rows: pa.Table, columns: Iterable[int]) -> list[int]:
    """Return the indices in ``columns`` whose column has a large dictionary."""
    return [
        index
        for index in columns
        if any(
            dictionary.get_total_buffer_size() > SMALL_DICTIONARY_BYTES
            for chunk in rows.column(index).chunks
            for dictionary in dictionaries_in(chunk)
        )
    ]


def with_used_categories(rows: pa.Table, columns: Iterable[int]) -> pa.Table:
    """``rows`` without the unused values of the large dictionaries in ``columns``."""
    for index in with_large_dictionaries(rows, columns):
        field = rows.field(index)
        chunks = combine_chunks(rows.select([index])).column(0).chunks
        used = [
            pruned_array(part, field, SMALL_DICTIONARY_BYTES, KEPT_CATEGORIES) for part in chunks
        ]
        rows = rows.set_column(index, field, pa.chunked_array(used))
    return rows
