"""The order of a result's sort columns that are ordered categoricals. Pure.

The first row group decides the order. Invariant: no row of the result contradicts that order.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import chain
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from laminar.errors import FunctionError


def categories_of(column: Any) -> tuple[str, ...]:
    """The categories of the chunk that has all of them, or else all in order of appearance."""
    orders = [_as_text(chunk.dictionary) for chunk in column.chunks]
    merged = tuple(dict.fromkeys(chain.from_iterable(orders)))
    return next((order for order in orders if len(order) == len(merged)), merged)


def with_categories(rows: pa.Table, orders: Mapping[str, Sequence[str]]) -> pa.Table:
    """Give columns the dictionaries of their ``orders``. Raises ``FunctionError``."""
    for name, order in orders.items():
        column: Any = rows[name]
        categories = pa.array(order, pa.string()).cast(column.type.value_type)
        chunks = []
        for chunk in column.chunks:
            _check_order(name, chunk, order)
            codes = pc.index_in(chunk.dictionary, categories).cast(column.type.index_type)
            chunks.append(
                pa.DictionaryArray.from_arrays(codes.take(chunk.indices), categories, ordered=True)
            )
        position = rows.schema.get_field_index(name)
        rows = rows.set_column(position, rows.field(name), pa.chunked_array(chunks))
    return rows


def _check_order(name: str, chunk: Any, order: Sequence[str]) -> None:
    used = chunk.dictionary.take(pc.unique(chunk.indices).sort())
    remaining = iter(order)
    if not all(category in remaining for category in _as_text(used)):
        raise FunctionError(
            f"cannot sort by column {name!r}: its categories or their order differ within "
            "the result; give all batches the same categories, even those with only nulls"
        )


def _as_text(values: Any) -> tuple[str, ...]:
    return tuple(values.cast(pa.string()).drop_null().unique().to_pylist())
