"""The share of a stage's handles that one task needs. Pure.

A worker gets each handle once, without its sizes by partition. A task gets only the sizes of its
own partitions, from which the worker builds the handles to read.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import groupby
from typing import NamedTuple, TypeAlias

import numpy as np

from laminar.arrow.buffer.segments import Numbers, narrowed
from laminar.batch.scheduling.stages import Input
from laminar.shuffle.retained.handle import ShuffleOutput


class Portion(NamedTuple):
    """What a task reads of an input."""

    source: Input
    partitions: range | None = None
    """None for all partitions."""


class Tile(NamedTuple):
    """The sizes of some partitions in some outputs, with a row per partition."""

    partitions: Numbers
    outputs: Numbers
    """The positions of the outputs in their input."""
    rows: Numbers
    row_bytes: Numbers
    """The mean size of the rows of each partition. A read needs exact rows, but not exact sizes."""

    def __reduce__(self) -> tuple[object, ...]:
        """Every task has tiles, and numpy takes several times as long to pickle its arrays."""
        return _unpickled_tile, tuple(
            (array.shape, array.dtype.str, array.tobytes()) for array in self
        )


def _unpickled_tile(*arrays: tuple[tuple[int, ...], str, bytes]) -> Tile:
    return Tile(*(np.frombuffer(data, dtype).reshape(shape) for shape, dtype, data in arrays))


Share: TypeAlias = list[Tile]


class SizeTable:
    """The sizes in ``handles``, each of which describes a range of partitions."""

    def __init__(self, handles: Sequence[ShuffleOutput]) -> None:
        self._tiles: list[tuple[range, Tile]] = []
        for partitions, run in groupby(range(len(handles)), lambda at: _range_of(handles[at])):
            positions = list(run)
            own = [handles[at] for at in positions]
            rows = np.array([handle._rows for handle in own]).T
            sizes = np.zeros(len(partitions), np.int64)
            for handle in own:
                sizes += handle._sizes
            row_bytes = (sizes / np.maximum(1, rows.sum(axis=1))).astype(np.float32)
            numbers = narrowed(np.arange(partitions.start, partitions.stop))
            tile = Tile(numbers, narrowed(np.array(positions)), rows, row_bytes)
            self._tiles.append((partitions, tile))

    def share(self, wanted: range) -> Share:
        """The sizes of the ``wanted`` partitions, without empty partitions and outputs."""
        share = []
        for partitions, tile in self._tiles:
            start, stop = max(wanted.start, partitions.start), min(wanted.stop, partitions.stop)
            if start >= stop:
                continue
            span = slice(start - partitions.start, stop - partitions.start)
            part = Tile(
                tile.partitions[span], tile.outputs, tile.rows[span].copy(), tile.row_bytes[span]
            )
            share.append(part if part.rows.all() else _without_empty(part))
        return share


def _without_empty(tile: Tile) -> Tile:
    partitions, outputs = tile.rows.any(axis=1), tile.rows.any(axis=0)
    cells = np.ix_(partitions, outputs)
    return Tile(
        tile.partitions[partitions],
        tile.outputs[outputs],
        tile.rows[cells],
        tile.row_bytes[partitions],
    )


def _range_of(handle: ShuffleOutput) -> range:
    if handle._selected is None:
        return range(handle.partitions)
    return range(int(handle._selected[0]), int(handle._selected[-1]) + 1)


def handles_of(share: Share, bare: Sequence[ShuffleOutput]) -> list[ShuffleOutput]:
    """The handles that describe ``share``, from the ``bare`` handles of its input."""
    handles = []
    for tile in share:
        all_sizes = np.ceil(tile.rows.T * tile.row_bytes).astype(np.int64)
        for position, rows, sizes in zip(
            tile.outputs.tolist(), tile.rows.T, all_sizes, strict=True
        ):
            handles.append(bare[position]._describing(tile.partitions, rows, sizes))
    return handles


def without_empty_partitions(handle: ShuffleOutput) -> ShuffleOutput:
    """An equal handle whose size follows its rows, for a task that reads all of them."""
    if handle._rows.all():
        return handle
    partitions, rows, sizes = handle._of(None)
    (filled,) = rows.nonzero()
    return handle._describing(narrowed(partitions[filled]), rows[filled], sizes[filled])


def partition_totals(handles: Iterable[ShuffleOutput], partitions: int) -> tuple[Numbers, Numbers]:
    """The rows and the bytes of each partition, over handles as their tasks returned them."""
    rows, sizes = np.zeros((2, partitions), np.int64)
    for handle in handles:
        own = _range_of(handle)
        rows[own.start : own.stop] += handle._rows
        sizes[own.start : own.stop] += handle._sizes
    return rows, sizes
