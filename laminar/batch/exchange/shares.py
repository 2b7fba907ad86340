"""Divides the metadata of a stage's outputs among the tasks that read them. Pure.

The *handle* of an output has its location, and the size of each partition. A worker gets each
handle once and *bare*, without the sizes. A task gets a *share*: only the sizes of its own
partitions. From both, the worker builds the handles to read::

    share = SizeTable(handles).share(range(8, 12))   # on the driver
    handles_of(share, bare_handles)                  # on the worker
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import groupby
from typing import NamedTuple

import numpy as np

from laminar.arrow.buffer.segments import Numbers, narrowed
from laminar.batch.scheduling.stages import Input
from laminar.shuffle.retained.handle import ShuffleOutput


class Portion(NamedTuple):
    """The partitions of an input that one task reads."""

    source: Input
    partitions: range | None = None
    """The partitions to read; None reads all."""


class Tile(NamedTuple):
    """The sizes of some partitions in some outputs: a rectangle from the matrix of all sizes."""

    partitions: Numbers
    outputs: Numbers
    """The positions of the outputs in their input."""
    rows: Numbers
    """The row counts, with the shape ``(partitions, outputs)``."""
    row_bytes: Numbers
    """The mean size of the rows of each partition. A read needs exact rows, but not exact sizes."""

    def __reduce__(self) -> tuple[object, ...]:
        """Pickle raw bytes: every task has tiles, and numpy's pickling is several times slower."""
        arrays = tuple((array.shape, array.dtype.str, array.tobytes()) for array in self)
        return _unpickled_tile, arrays


def _unpickled_tile(*pickled_arrays: tuple[tuple[int, ...], str, bytes]) -> Tile:
    arrays = [np.frombuffer(data, dtype).reshape(shape) for shape, dtype, data in pickled_arrays]
    return Tile(*arrays)


class Share(NamedTuple):
    """The sizes of one portion."""

    tiles: list[Tile]
    rows_before: int
    """The rows of the input in all partitions before those of the portion."""


class SizeTable:
    """The sizes of all partitions in all outputs of one input.

    Each handle describes a range of partitions: all of them, or one band after a merge. Consecutive
    handles with the same range form a tile.
    """

    def __init__(self, handles: Sequence[ShuffleOutput]) -> None:
        def partitions_at(position: int) -> range:
            return _partition_range(handles[position])

        self._tiles: list[tuple[range, Tile]] = []
        for partitions, positions in groupby(range(len(handles)), partitions_at):
            self._tiles.append((partitions, _build_tile(handles, list(positions), partitions)))
        rows, _ = partition_totals(handles, handles[0].partitions if handles else 0)
        self._row_ends = np.append(0, np.cumsum(rows))

    def share(self, wanted: range) -> Share:
        """The sizes of the ``wanted`` partitions, without empty partitions and outputs."""
        tiles = []
        for partitions, tile in self._tiles:
            start = max(wanted.start, partitions.start)
            stop = min(wanted.stop, partitions.stop)
            if start >= stop:
                continue
            overlap = slice(start - partitions.start, stop - partitions.start)
            rows = tile.rows[overlap].copy()
            part = Tile(tile.partitions[overlap], tile.outputs, rows, tile.row_bytes[overlap])
            if not rows.all():
                part = _without_empty(part)
            tiles.append(part)
        return Share(tiles, rows_before=int(self._row_ends.take(wanted.start, mode="clip")))


def _build_tile(handles: Sequence[ShuffleOutput], positions: list[int], partitions: range) -> Tile:
    """The tile of the handles at ``positions``, which all describe ``partitions``."""
    rows = np.array([handles[position]._rows for position in positions]).T
    partition_bytes = np.zeros(len(partitions), np.int64)
    for position in positions:
        partition_bytes += handles[position]._sizes
    mean_row_bytes = partition_bytes / np.maximum(1, rows.sum(axis=1))
    return Tile(
        partitions=narrowed(np.arange(partitions.start, partitions.stop)),
        outputs=narrowed(np.array(positions)),
        rows=rows,
        row_bytes=mean_row_bytes.astype(np.float32),
    )


def _without_empty(tile: Tile) -> Tile:
    """Remove the partitions and the outputs that have no rows in ``tile``."""
    partition_has_rows = tile.rows.any(axis=1)
    output_has_rows = tile.rows.any(axis=0)
    return Tile(
        tile.partitions[partition_has_rows],
        tile.outputs[output_has_rows],
        tile.rows[np.ix_(partition_has_rows, output_has_rows)],
        tile.row_bytes[partition_has_rows],
    )


def _partition_range(handle: ShuffleOutput) -> range:
    """The partitions that ``handle`` describes, which must be consecutive."""
    if handle._selected is None:
        return range(handle.partitions)
    return range(int(handle._selected[0]), int(handle._selected[-1]) + 1)


def handles_of(share: Share, bare: Sequence[ShuffleOutput]) -> list[ShuffleOutput]:
    """Build the handles that describe ``share`` from the ``bare`` handles of its input."""
    handles = []
    for tile in share.tiles:
        positions = tile.outputs.tolist()
        rows_by_output = tile.rows.T
        sizes_by_output = np.ceil(rows_by_output * tile.row_bytes).astype(np.int64)
        for position, rows, sizes in zip(positions, rows_by_output, sizes_by_output, strict=True):
            handles.append(bare[position]._with_partitions(tile.partitions, rows, sizes))
    return handles


def without_empty_partitions(handle: ShuffleOutput) -> ShuffleOutput:
    """An equal but smaller handle without empty partitions, for a task that reads all rows."""
    if handle._rows.all():
        return handle
    partitions, rows, sizes = handle._partition_stats(None)
    (nonempty,) = rows.nonzero()
    return handle._with_partitions(narrowed(partitions[nonempty]), rows[nonempty], sizes[nonempty])


def partition_totals(handles: Iterable[ShuffleOutput], partitions: int) -> tuple[Numbers, Numbers]:
    """Sum the rows and the bytes of each partition. The handles must be as tasks returned them."""
    rows, sizes = np.zeros((2, partitions), np.int64)
    for handle in handles:
        covered = _partition_range(handle)
        rows[covered.start : covered.stop] += handle._rows
        sizes[covered.start : covered.stop] += handle._sizes
    return rows, sizes
