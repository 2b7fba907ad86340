"""The order of a result's sort columns that are ordered categoricals. Pure.

The first row group decides the order. Invariant: no row of the result contradicts that order.
"""

from __future__ import annotations

from collections.abc import Mapping
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from laminar.errors import FunctionError


def categories_of(column: Any) -> Any:
    """All categories of a chunked column, in an order that fits each chunk if there is one."""
    dictionaries = [chunk.dictionary.unique().drop_null() for chunk in column.chunks]
    merged = pa.chunked_array(dictionaries).unique()
    pairs: set[tuple[int, int]] = set()
    for dictionary in dictionaries:
        codes: Any = pc.index_in(dictionary, merged).to_pylist()
        pairs.update(pairwise(codes))
    if all(lower < higher for lower, higher in pairs):
        return merged
    sorter = TopologicalSorter[int](dict.fromkeys(range(len(merged)), ()))
    for lower, higher in sorted(pairs):
        sorter.add(higher, lower)
    try:
        return merged.take(list(sorter.static_order()))
    except CycleError:  # with_categories reports that, unless only unused categories disagree
        return merged


def with_categories(rows: pa.Table, orders: Mapping[str, Any]) -> pa.Table:
    """Give columns their ``orders`` as dictionaries. Raises ``FunctionError``."""
    for name, categories in orders.items():
        chunks = [_recoded(name, chunk, categories) for chunk in rows[name].chunks]
        position = rows.schema.get_field_index(name)
        rows = rows.set_column(position, rows.field(name), pa.chunked_array(chunks))
    return rows


def _recoded(name: str, chunk: Any, categories: Any) -> Any:
    used = chunk.dictionary.take(pc.unique(chunk.indices).sort()).unique().drop_null()
    used_codes = pc.index_in(used, categories)
    if used_codes.null_count or used_codes != used_codes.sort():
        raise FunctionError(
            f"cannot sort by column {name!r}: its categories or their order differ within "
            "the result; give all batches the same categories, even those with only nulls"
        )
    codes = pc.index_in(chunk.dictionary, categories).cast(chunk.type.index_type)
    return pa.DictionaryArray.from_arrays(codes.take(chunk.indices), categories, ordered=True)


def as_text(categories: Any) -> tuple[str, ...]:
    """The values of a dictionary as the ``categories`` of a sort key."""
    return tuple(categories.cast(pa.string()).to_pylist())
