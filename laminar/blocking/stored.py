"""The functions that write stored output, and read and drop any output, without a node.

Such a process keeps one event loop for its reads, and a fetcher for each configuration.
"""

from __future__ import annotations

import os
import random
from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import cache, partial
from itertools import product
from typing import Final, Unpack

import pyarrow as pa

from laminar.blocking.retained import BlockingShuffleReader
from laminar.config import ShuffleConfig
from laminar.config.arguments import checks_arguments
from laminar.model import Incarnation, NodeId, node_id
from laminar.node.config import NodeConfig
from laminar.node.keys import NodeKeys
from laminar.shuffle.fetch.holders import Holders
from laminar.shuffle.keywords import RowKeywords, takes_keywords
from laminar.shuffle.partitioned.bounded_input import Rows
from laminar.shuffle.retained.drops import drop_remote_outputs
from laminar.shuffle.retained.fetcher import Fetcher
from laminar.shuffle.retained.handle import Location, Partitions, ShuffleOutput, as_handle_list
from laminar.shuffle.retained.options import WriteOptions
from laminar.shuffle.retained.read_options import ReadOptions, check_readable
from laminar.shuffle.retained.store import OutputStore
from laminar.shuffle.retained.writing import write_blocking
from laminar.shuffle.statistics import StoreStatistics
from laminar.shuffle.stored.client import (
    StoreFolder,
    delete_outputs,
    delete_shuffle,
    with_credentials,
)
from laminar.storage.store_paths import StorePath, checked_store
from laminar.support.forks import refuse_after_fork
from laminar.support.interrupts import passes_interrupts
from laminar.support.loop_thread import LoopThread
from laminar.wire.credentials import Credentials
from laminar.wire.dialler import Dialler

_DEFAULT: Final = ShuffleConfig()
_READER: Final = "reader"
"""The id in handshakes. Only certificates need another one."""

_threads: dict[int, LoopThread] = {}
_fetchers: dict[tuple[object, ...], Fetcher] = {}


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
    return write_blocking(_outputs_of(os.getpid()), name, rows, write_options)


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
        *_process_fetcher(config, options.all_outputs()), options, timeout_s
    )


@checks_arguments()
@passes_interrupts
def drop_shuffle(name: str, *, store: StorePath) -> None:
    """Delete the outputs of that ``name`` in ``store``, even of killed writers. Idempotent."""
    delete_shuffle(StoreFolder.of(store, name))
    _drop_broadcasts([name])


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
    _drop_broadcasts(handle.name for handle in handles)
    if retained := [handle for handle in handles if handle.node]:
        thread, fetcher = _process_fetcher(config, retained)
        thread.call(drop_remote_outputs, fetcher.holders, retained)


def store_statistics() -> StoreStatistics:
    """The requests of this process's calls of :func:`write_shuffle` and :func:`read_shuffle`."""
    return _outputs_of(os.getpid()).client.statistics


@cache
def _outputs_of(_pid: int) -> OutputStore:
    """The writes in progress. A forked process must not repeat the ids of its parent."""
    location = Location(NodeId(""), 0, os.urandom(8))
    return OutputStore(lambda: location)


def _process_fetcher(
    config: NodeConfig | ShuffleConfig | None, outputs: Sequence[ShuffleOutput]
) -> tuple[LoopThread, Fetcher]:
    """Return the fetcher with ``config`` in the cluster of ``outputs``, and its event loop."""
    pid, name, keys_file = os.getpid(), _READER, None
    if isinstance(config, NodeConfig):
        name, keys_file, config = config.node, config.keys_file, config.shuffle
    config = config or _DEFAULT
    cluster = next(filter(None, (output._location.cluster for output in outputs)), config.cluster)
    if (thread := _threads.get(pid)) is None:
        thread = _threads.setdefault(pid, started := LoopThread("laminar", "reader").__enter__())
        if thread is not started:  # another thread was faster
            started.stop_soon()
    key = pid, name, keys_file, config, cluster
    if key not in _fetchers:
        node = NodeConfig(name, keys_file=keys_file, shuffle=replace(config, cluster=cluster))
        thread.call(_start, thread, key, node)
    return thread, _fetchers[key]


def _drop_broadcasts(shuffles: Iterable[str]) -> None:
    """Free what the broadcasts of this process keep of these ``shuffles``."""
    pid = os.getpid()
    for (key, fetcher), name in product(list(_fetchers.items()), set(shuffles)):
        if key[0] == pid:
            _threads[pid].post_unless_ended(partial(fetcher.broadcasts.drop, name))


def _start(thread: LoopThread, key: tuple[object, ...], node: NodeConfig) -> None:
    config = node.shuffle

    @cache
    def load() -> tuple[NodeKeys, Dialler]:  # not earlier, because stored output needs no key
        keys = NodeKeys(node)
        credentials = Credentials(config, keys.ring)
        return keys, Dialler(node_id(node.node), Incarnation(0), config, credentials)

    def dialler() -> Dialler:
        keys, loaded = load()
        keys.refresh()
        return loaded

    def validates(output: ShuffleOutput) -> bool:
        return not output.node or (config.validates_values and not node.keys_file)

    if key not in _fetchers:
        holders = Holders(config, dialler, None, random.Random())
        fetcher = Fetcher(_outputs_of(os.getpid()), holders, config, validates)
        fetcher.run_in(thread.tasks)
        _fetchers[key] = refuse_after_fork(fetcher, "reader")
