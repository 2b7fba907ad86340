"""The order of a result's sort columns that are ordered categoricals. Pure.

The first row group decides the order. Invariant: no row of the result contradicts that order.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from laminar.errors import FunctionError


def categories_of(column: Any) -> tuple[str, ...]:
    """The longest dictionary of a chunked ``column``: a chunk of nulls may have no categories."""
    dictionaries = [chunk.dictionary for chunk in column.chunks]
    return _as_text(max(dictionaries, key=len)) if dictionaries else ()


def check_categories(rows: pa.Table, orders: Mapping[str, Sequence[str]]) -> None:
    """Raise :class:`~laminar.errors.FunctionError` unless ``rows`` follow the ``orders``."""
    for name, order in orders.items():
        column: Any = rows[name]
        for chunk in column.chunks:
            used = chunk.dictionary.take(pc.unique(chunk.indices).sort())
            remaining = iter(order)
            if not all(category in remaining for category in _as_text(used)):
                raise FunctionError(
                    f"cannot sort by column {name!r}: its categories or their order differ within "
                    "the result; give all batches the same categories, even those with only nulls"
                )


def _as_text(values: Any) -> tuple[str, ...]:
    return tuple(values.cast(pa.string()).drop_null().unique().to_pylist())
