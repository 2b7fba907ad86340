"""Split of a record batch by row, into one part for each node.

One stable sort puts the rows in order of their destination, one gather moves them, and each
node's part is a slice of the result. With very few destinations, each has its own scan and gather.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import Any, Final

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from laminar.partition.gather import gather_parts, gather_rows, has_plain_columns
from laminar.partition.partitioner import Parts
from laminar.partition.row_numbers import stable_order

_SLACK_BYTES: Final = 64 * 1024
_SCANNED_RANKS_MAX: Final = 4
"""For so few ranks, a scan for each is faster than counting and sorting."""


def split_by_node(
    batch: pa.RecordBatch, destinations: npt.NDArray[np.integer[Any]], nodes: int
) -> Parts:
    """The rows of ``batch`` by ``destinations``, an index below ``nodes`` for each row."""
    ranks = destinations.astype(np.min_scalar_type(nodes), copy=False)
    return split_by_rank(batch, ranks, np.arange(nodes + 1))


def split_by_rank(
    batch: pa.RecordBatch, ranks: npt.NDArray[Any], node_starts: npt.NDArray[np.intp]
) -> Parts:
    """The rows of ``batch`` in order of ``ranks``, cut by node.

    Node ``i`` gets ranks ``node_starts[i]`` to ``node_starts[i + 1]``. Ranks of at most 16
    bits are sorted fastest.
    """
    size = int(node_starts[-1])
    is_shared = bool((ranks[1:] >= ranks[:-1]).all()) and _may_be_shared(batch)
    if size <= _SCANNED_RANKS_MAX and batch.num_columns and not is_shared:
        return _scanned_parts(batch, ranks, node_starts.tolist())
    cuts = np.append(0, np.cumsum(np.bincount(ranks, minlength=size)))[node_starts]
    filled = np.flatnonzero(np.diff(cuts))
    bounds = [*cuts[filled].tolist(), batch.num_rows]
    parts = _slices(batch, bounds) if is_shared else _sorted_parts(batch, ranks, bounds)
    return list(zip(filled.tolist(), parts, strict=True))


def _scanned_parts(batch: pa.RecordBatch, ranks: npt.NDArray[Any], starts: list[int]) -> Parts:
    """Each part has its own buffers, so a slow node's part keeps no other rows in memory."""
    parts = []
    for node, (first, stop) in enumerate(pairwise(starts)):
        rows = [(ranks == rank).nonzero()[0] for rank in range(first, stop)]
        if any(map(len, rows)):
            positions = rows[0] if len(rows) == 1 else np.concatenate(rows)
            parts.append((node, gather_rows(batch, positions)))
    return parts


def _sorted_parts(
    batch: pa.RecordBatch, ranks: npt.NDArray[Any], cuts: Sequence[int]
) -> list[pa.RecordBatch]:
    """``batch`` in order of ``ranks``, cut at ``cuts``."""
    order = stable_order(ranks)
    if has_plain_columns(batch.schema):
        return _slices(gather_rows(batch, order) if batch.num_columns else batch, cuts)
    columns = [gather_parts(column, order, cuts) for column in batch.columns]
    return [
        pa.RecordBatch.from_arrays(list(part), schema=batch.schema)
        for part in zip(*columns, strict=True)
    ]


def _slices(batch: pa.RecordBatch, cuts: Sequence[int]) -> list[pa.RecordBatch]:
    if len(cuts) == 2:
        return [batch]
    return [batch.slice(start, stop - start) for start, stop in pairwise(cuts)]


def _may_be_shared(batch: pa.RecordBatch) -> bool:
    """Whether ``batch`` can be sliced without a copy: it is not a small view of a large parent."""
    if not has_plain_columns(batch.schema):
        return False
    return batch.get_total_buffer_size() <= 2 * batch.nbytes + _SLACK_BYTES
