"""The start and the end of a write, which nodes and the functions without a node share."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from threading import Thread
from typing import Final

from laminar.arrow.buffer.partition_buffer import BufferPool
from laminar.errors import ConfigError, SpillError
from laminar.model import node_id
from laminar.shuffle.partitioned.bounded_input import Rows
from laminar.shuffle.retained.handle import Lineage, ShuffleOutput
from laminar.shuffle.retained.options import WriteOptions
from laminar.shuffle.retained.output import Output
from laminar.shuffle.retained.row_writer import RowWriter
from laminar.shuffle.retained.store import OutputStore
from laminar.shuffle.stored.client import StoreFolder
from laminar.shuffle.stored.output import StoredOutput
from laminar.support.interrupts import is_interrupt

INTERRUPTED_CLEAN_UP_S: Final = 3.0
"""How long an interrupted write waits for the deletion of its objects."""


def begin(store: OutputStore, name: str, options: WriteOptions, *, is_sorted: bool) -> Output:
    """Register a new output. The rows of a copy or a merge are sorted by partition."""
    output = _registered(store, name, options, is_sorted=is_sorted)
    output.compress_spills = options.compress_spills
    if options.task is not None:
        output.lineage = Lineage(tasks=((output.id, name, options.task),))
    return output


def _registered(store: OutputStore, name: str, options: WriteOptions, *, is_sorted: bool) -> Output:
    owner, place = options.owner, options.store
    if place is None:
        pool = store.pool(options.memory_limit, options.spill_dir)
        return store.begin(name, pool, None if owner is None else node_id(owner))

    if owner is not None:
        raise ConfigError("a stored output outlives all nodes, so it has no owner: omit owner")
    if not isinstance(place, StoreFolder):
        place = StoreFolder.of(place, name)
    try:
        pool = store.pool(options.memory_limit, options.spill_dir)
    except (SpillError, FileNotFoundError):  # this machine has no writable temporary folder
        if is_sorted or options.spill_dir or isinstance(options.memory_limit, BufferPool):
            raise
        pool = store.memory_pool(options.memory_limit)
    output = store.begin(name, pool, None, place)
    if is_sorted and isinstance(output, StoredOutput):
        output.expect_sorted_rows()
    return output


def abandon(store: OutputStore, output: Output) -> None:
    """Free all that a failed write has left. Idempotent; may wait for the disk or the network."""
    store.drop(output.id)
    output.discard()


@contextmanager
def writing_blocking(
    store: OutputStore, name: str, options: WriteOptions, *, is_sorted: bool = False
) -> Iterator[Output]:
    """Yield a new output, and abandon it if the block raises. Not for the event loop's thread."""
    output = begin(store, name, options, is_sorted=is_sorted)
    try:
        yield output
        if options.store is not None:
            store.drop(output.id)
    except BaseException as error:
        if options.store is not None and is_interrupt(error):  # the store may not answer
            clean_up = Thread(target=abandon, args=(store, output), daemon=True)
            clean_up.start()
            clean_up.join(INTERRUPTED_CLEAN_UP_S)
        else:
            abandon(store, output)
        raise


def write_blocking(
    store: OutputStore, name: str, rows: Rows, options: WriteOptions
) -> ShuffleOutput:
    """Write an output in the calling thread, which must not be the event loop's."""
    with writing_blocking(store, name, options) as output:
        writer = RowWriter(output, options.routing(), options.schema, options.hints)
        writer.write_all(rows, options.partition)
        return writer.finish()
