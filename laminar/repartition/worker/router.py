"""Splits the batches of one read by the workers that own their rows. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import accumulate, pairwise
from typing import Final, NamedTuple

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from laminar.arrow.buffer.row_buffer import is_flat
from laminar.arrow.unifying import concat
from laminar.partition.gather import Positions, gather_rows, ranges
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.partition.hashing import VNodes
from laminar.partition.row_numbers import stable_order
from laminar.repartition.placement import shares
from laminar.repartition.scheduler import Read
from laminar.repartition.seeded.partitioner import RandomPartitioner

TURN_ROWS: Final = 4096
"""A spread partition is distributed round-robin in chunks of this many rows."""

GATHER_ROWS: Final = 16_384
GATHER_PARTS_MIN: Final = 8
"""Small parts are gathered together and then copied apart: a copy has a far lower fixed cost."""


class Part(NamedTuple):
    """The rows of a batch for one worker, grouped by partition."""

    owner: int
    rows: pa.RecordBatch
    partitions: npt.NDArray[np.int64]
    ends: npt.NDArray[np.int64]
    """The position after the last row of each of the ``partitions``."""


class Routes:
    """The owner of every partition and share; see :mod:`~laminar.repartition.placement`."""

    def __init__(
        self, partitioner: HashPartitioner | RandomPartitioner, spread: Sequence[int] = ()
    ) -> None:
        self.partitioner = partitioner
        self.workers = workers = len(partitioner.nodes)
        self.shares = shares(0, partitioner.vnode_count, workers, spread)
        """For each spread partition, the number of its first share."""
        owners = np.concatenate([partitioner.placement, np.tile(np.arange(workers), len(spread))])
        self.by_rank = np.argsort(owners, kind="stable")
        """The partitions in order of owner."""
        # The narrowest type is fastest: numpy uses a radix sort for up to 16 bits.
        self.ranks = np.empty(len(owners), np.min_scalar_type(len(owners) - 1))
        self.ranks[self.by_rank] = np.arange(len(owners))
        self.first_ranks = np.searchsorted(owners[self.by_rank], np.arange(workers + 1))


class Router:
    """Splits the batches of ``read``, which must be passed in order, on worker ``local``."""

    def __init__(self, routes: Routes, read: Read, local: int) -> None:
        self._local = local
        self._routes = routes
        self._turns = dict.fromkeys(routes.shares, read.split * TURN_ROWS)
        """The row offset in each spread partition, which selects the next worker."""
        self._skip: npt.NDArray[np.int64] | None = None
        """By rank: the rows that were already delivered and remain to be skipped."""
        if read.skip:
            self._skip = np.zeros(len(routes.ranks), np.int64)
            self._skip[routes.ranks[list(read.skip)]] = list(read.skip.values())

    def split(self, batch: pa.RecordBatch, receivers: Collection[int]) -> list[Part]:
        """The part of each of the ``receivers`` that gets any rows."""
        routes = self._routes
        partitions = routes.partitioner.vnodes(batch)
        for partition in routes.shares:
            self._share_out(partition, partitions)
        ranks = routes.ranks.take(partitions)
        order = stable_order(ranks)
        counts = np.bincount(ranks, minlength=len(routes.ranks))
        if self._skip is not None:
            skipped = np.minimum(self._skip, counts)
            order = order[ranges(np.cumsum(counts) - counts + skipped, counts - skipped)]
            self._skip -= skipped
            counts -= skipped
        present = np.flatnonzero(counts)
        found, starts = routes.by_rank[present], np.append(0, np.cumsum(counts[present]))
        spans = {
            owner: (low, high)
            for owner, (low, high) in enumerate(
                pairwise(np.searchsorted(present, routes.first_ranks).tolist())
            )
            if high > low and owner in receivers
        }
        positions = {
            owner: order[starts[low] : starts[high]] for owner, (low, high) in spans.items()
        }
        gathered = self._gather(batch, positions, len(receivers))
        return [
            Part(owner, rows, found[low:high], starts[low + 1 : high + 1] - starts[low])
            for (owner, (low, high)), rows in zip(spans.items(), gathered, strict=True)
        ]

    def _gather(
        self, batch: pa.RecordBatch, parts: dict[int, Positions], receivers: int
    ) -> Iterable[pa.RecordBatch]:
        """One gather for all parts is fastest, but each slice of it keeps all rows alive.

        That is bounded only if every receiver gets a fair share: the slowest one then keeps at most
        twice the size of all windows. The local part is buffered for long, and is always copied.
        """
        sizes = list(map(len, parts.values()))
        is_even = 1 < len(parts) == receivers and 2 * min(sizes) * receivers >= sum(sizes)
        if not (is_even and is_flat(batch.schema)):
            return _copies(batch, list(parts.values()))
        slices = _slices(gather_rows(batch, np.concatenate(list(parts.values()))), sizes)
        return [
            concat([rows]) if owner == self._local else rows
            for owner, rows in zip(parts, slices, strict=True)
        ]

    def _share_out(self, partition: int, partitions: VNodes) -> None:
        """Distribute a partition's rows round-robin, independently of batch boundaries."""
        places = np.flatnonzero(partitions == partition)
        turns = (self._turns[partition] + np.arange(len(places))) // TURN_ROWS
        partitions[places] = self._routes.shares[partition] + turns % self._routes.workers
        self._turns[partition] += len(places)


def _copies(batch: pa.RecordBatch, parts: Sequence[Positions]) -> Iterator[pa.RecordBatch]:
    """The rows at each list of positions, copied into separate buffers."""
    together = GATHER_ROWS * len(parts) // max(1, sum(map(len, parts)))
    if min(together, len(parts)) < GATHER_PARTS_MIN or not is_flat(batch.schema):
        yield from (gather_rows(batch, positions) for positions in parts)
        return
    together = min(together, len(parts) // 4)  # bounds the temporary copy
    for first in range(0, len(parts), together):
        group = parts[first : first + together]
        rows = gather_rows(batch, np.concatenate(group))
        yield from (concat([part]) for part in _slices(rows, map(len, group)))


def _slices(rows: pa.RecordBatch, sizes: Iterable[int]) -> Iterator[pa.RecordBatch]:
    for start, stop in pairwise(accumulate(sizes, initial=0)):
        yield rows.slice(start, stop - start)
