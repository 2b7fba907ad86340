"""The functions that write stored output, and read and drop any output, without a node."""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from typing import Unpack

import pyarrow as pa

from laminar.blocking.process_fetcher import drop_broadcasts, outputs_of, process_fetcher
from laminar.blocking.retained import BlockingShuffleReader
from laminar.config import ShuffleConfig
from laminar.config.arguments import checks_arguments
from laminar.node.config import NodeConfig
from laminar.shuffle.keywords import RowKeywords, takes_keywords
from laminar.shuffle.partitioned.bounded_input import Rows
from laminar.shuffle.retained.drops import drop_remote_outputs
from laminar.shuffle.retained.handle import Partitions, ShuffleOutput, as_handle_list
from laminar.shuffle.retained.options import WriteOptions
from laminar.shuffle.retained.read_options import ReadOptions, check_readable
from laminar.shuffle.retained.writing import write_blocking
from laminar.shuffle.statistics import StoreStatistics
from laminar.shuffle.stored.client import (
    StoreFolder,
    delete_outputs,
    delete_shuffle,
    with_credentials,
)
from laminar.storage.store_paths import StorePath, checked_store
from laminar.support.interrupts import passes_interrupts


@takes_keywords(RowKeywords)
@passes_interrupts
def write_shuffle(
    name: str, rows: Rows, *, store: StorePath, **options: Unpack[RowKeywords]
) -> ShuffleOutput:
    """Partition one task's ``rows``, write them to ``store``, and return their handle.

    ``store`` is a shared folder, or a URI like ``s3://bucket/folder``. The handle can be read in
    any process that can reach the store, until it is dropped. The other arguments are those of
    :meth:`Node.write_shuffle`. Raises :class:`~laminar.errors.StoreError` if the store still fails
    after retries.
    """
    write_options = WriteOptions(store=checked_store(store), **options)
    return write_blocking(outputs_of(os.getpid()), name, rows, write_options)


@checks_arguments()
@passes_interrupts
def read_shuffle(
    outputs: ShuffleOutput | Iterable[ShuffleOutput],
    partitions: Partitions | None = None,
    *,
    schema: pa.Schema | None = None,
    store: StorePath | None = None,
    part: Sequence[int] | None = None,
    broadcast: bool = False,
    timeout_s: float | None = None,
    config: NodeConfig | ShuffleConfig | None = None,
) -> BlockingShuffleReader:
    """Read ``outputs`` as a ``pyarrow.RecordBatchReader``; see :meth:`Node.read_shuffle`.

    The process joins no cluster and opens no port. If the holders have configured keys or
    certificates, pass them as ``config``. Handles contain no credentials, so pass ``store`` again
    if its URI has any. The reader raises :class:`~laminar.errors.OutputLostError`, and
    :class:`TimeoutError` if it waits ``timeout_s`` for its next rows.
    """
    options = ReadOptions.of(outputs, partitions, schema, store, part, broadcast)
    return BlockingShuffleReader(
        *process_fetcher(config, options.all_outputs()), options, timeout_s
    )


@checks_arguments()
@passes_interrupts
def drop_shuffle(name: str, *, store: StorePath) -> None:
    """Delete the outputs of that ``name`` in ``store``, even of killed writers. Idempotent."""
    delete_shuffle(StoreFolder.of(store, name))
    drop_broadcasts([name])


@checks_arguments()
@passes_interrupts
def drop_outputs(
    outputs: ShuffleOutput | Iterable[ShuffleOutput],
    *,
    store: StorePath | None = None,
    config: NodeConfig | ShuffleConfig | None = None,
) -> None:
    """Free ``outputs``, with the arguments of :func:`read_shuffle`. Idempotent.

    Raises :class:`~laminar.errors.RemoteError` if a holder cannot be reached.
    """
    handles = with_credentials(as_handle_list(outputs), store)
    check_readable(handles, None)  # the sources of a handle do not say where the rows are
    delete_outputs(handles)
    drop_broadcasts(handle.name for handle in handles)
    if retained := [handle for handle in handles if handle.node]:
        thread, fetcher = process_fetcher(config, retained)
        thread.call(drop_remote_outputs, fetcher.holders, retained)


def store_statistics() -> StoreStatistics:
    """The requests of this process's calls of :func:`write_shuffle` and :func:`read_shuffle`."""
    return outputs_of(os.getpid()).client.statistics
