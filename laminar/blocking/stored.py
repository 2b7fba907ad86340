"""The functions that write, read and drop stored shuffle output without a node."""

from __future__ import annotations

import os
import time
from collections.abc import Generator, Iterable, Iterator
from concurrent.futures import Future, wait
from contextlib import closing, suppress
from functools import cache, lru_cache
from threading import Event
from typing import Final, Unpack
from weakref import WeakKeyDictionary

import pyarrow as pa

from laminar.arrow.buffer.decoding import HeaderCache
from laminar.arrow.concatenation import Concatenator
from laminar.blocking.portal import checked_timeout
from laminar.blocking.retained import BlockingShuffleReader, Scans
from laminar.config import ShuffleConfig
from laminar.config.arguments import checks_arguments
from laminar.errors import ConfigError
from laminar.model import NodeId
from laminar.shuffle.keywords import RowKeywords, takes_keywords
from laminar.shuffle.network_memory import NetworkMemory
from laminar.shuffle.partitioned.bounded_input import Rows
from laminar.shuffle.retained.handle import Partitions, ShuffleOutput, as_handle_list
from laminar.shuffle.retained.messages import Selection
from laminar.shuffle.retained.options import ReadOptions, WriteOptions
from laminar.shuffle.retained.parts import Part
from laminar.shuffle.retained.read_plan import ReadPlan, output_lost_error
from laminar.shuffle.retained.reader import DeliveryDecoder
from laminar.shuffle.retained.store import OutputStore
from laminar.shuffle.retained.writing import write_blocking
from laminar.shuffle.statistics import StoreStatistics
from laminar.shuffle.stored.client import (
    StoreFolder,
    delete_outputs,
    delete_shuffle,
    with_credentials,
)
from laminar.shuffle.stored.download import DOWNLOADS_MAX, download
from laminar.storage.cloud.request_threads import RequestThreads
from laminar.storage.cloud.retries import no_retries_once
from laminar.storage.store_paths import StorePath, checked_store
from laminar.support.forks import inherited_error
from laminar.support.interrupts import WAIT_S, passes_interrupts

PREFETCH_BYTES: Final = NetworkMemory.of(ShuffleConfig()).prefetch_bytes // 2
"""As much as one read of a node with the default settings."""

THREAD_POOLS_MAX: Final = 4
"""The idle download threads of so many stores are kept."""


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
def read_shuffle(
    outputs: ShuffleOutput | Iterable[ShuffleOutput],
    partitions: Partitions | None = None,
    *,
    schema: pa.Schema | None = None,
    store: StorePath | None = None,
    timeout_s: float | None = None,
) -> BlockingShuffleReader:
    """Read stored ``outputs`` as a ``pyarrow.RecordBatchReader``; see :meth:`Node.read_shuffle`.

    Handles contain no credentials, so pass ``store`` again if its URI has any. The reader raises
    :class:`~laminar.errors.OutputLostError` for outputs that are dropped or damaged, and
    :class:`TimeoutError` if it waits ``timeout_s`` for its next rows.
    """
    options = ReadOptions.of(outputs, partitions, schema, store)
    _require_stored(options.outputs, "read_shuffle")
    return BlockingShuffleReader._of(_StoredScans(options, checked_timeout(timeout_s)))


@checks_arguments()
@passes_interrupts
def drop_shuffle(name: str, *, store: StorePath) -> None:
    """Delete the outputs of that ``name`` in ``store``, even of killed writers. Idempotent."""
    delete_shuffle(StoreFolder.of(store, name))


@checks_arguments()
@passes_interrupts
def drop_outputs(
    outputs: ShuffleOutput | Iterable[ShuffleOutput], *, store: StorePath | None = None
) -> None:
    """Delete stored ``outputs``; ``store`` is as in :func:`read_shuffle`. Idempotent."""
    handles = with_credentials(as_handle_list(outputs), store)
    _require_stored(handles, "drop_outputs")
    delete_outputs(handles)


def store_statistics() -> StoreStatistics:
    """The requests of this process's calls of :func:`write_shuffle` and :func:`read_shuffle`."""
    return _outputs_of(os.getpid()).client.statistics


@cache
def _outputs_of(_pid: int) -> OutputStore:
    """The writes in progress. A forked process must not repeat the ids of its parent."""
    return OutputStore(NodeId(""), incarnation=lambda: 0, token=os.urandom(8))


@lru_cache(THREAD_POOLS_MAX)
def _download_threads(_pid: int, _stores: frozenset[str]) -> RequestThreads:
    """Reads share threads, because starting one costs as much as a small request.

    Each store has its own threads, so that its outage does not delay the reads of another store.
    """
    return RequestThreads(DOWNLOADS_MAX)


def _require_stored(outputs: list[ShuffleOutput], function: str) -> None:
    for output in outputs:
        if output._index is None:
            raise ConfigError(
                f"{output} is not the handle of a stored output: call {function} of a node, or "
                "pass a handle that was written with store="
            )


class _StoredScans(Scans):
    """Reads in the caller's thread, while other threads download the next parts."""

    def __init__(self, options: ReadOptions, timeout_s: float) -> None:
        super().__init__(options.schema)
        self._options, self._timeout_s = options, timeout_s
        self._headers = HeaderCache(4 * PREFETCH_BYTES)
        self._passes: WeakKeyDictionary[Generator[pa.RecordBatch, None, None], None]
        self._passes = WeakKeyDictionary()

    def close(self) -> None:
        super().close()
        for reference in self._passes.keyrefs():
            if (batches := reference()) is not None:
                with suppress(ValueError):  # it runs in another thread, and will notice the close
                    batches.close()

    def _scan(self) -> Iterator[pa.RecordBatch]:
        batches, pid = self._download_and_decode(), os.getpid()
        self._passes[batches] = None
        with closing(batches), suppress(StopIteration):
            while os.getpid() == pid:
                self._check_open()
                yield next(batches)  # a variable would keep the batch after close()
            raise inherited_error("reader")  # a fork lacks the threads of the downloads
        self._check_open()  # close() ends a pass early

    def _download_and_decode(self) -> Generator[pa.RecordBatch, None, None]:
        outputs = self._options.outputs
        plan = ReadPlan(outputs, self._options.wanted, PREFETCH_BYTES)
        concatenator = Concatenator(self.schema)
        decoder = DeliveryDecoder(self.schema, concatenator, self._headers, lambda _: True)
        client = _outputs_of(os.getpid()).client
        downloads: dict[Part, Future[Selection]] = {}
        stores = frozenset(output._index.store for output in outputs if output._index)
        threads, has_ended = _download_threads(os.getpid(), stores), Event()

        def fetch(part: Part) -> Selection:
            with no_retries_once(has_ended.is_set):
                return download(client, part, self._headers.headers)

        @passes_interrupts
        def request(parts: list[Part]) -> None:
            for part in parts:
                downloads[part] = threads.submit(fetch, part)

        try:
            while not (plan.done or plan.lost):
                request(plan.to_request(PREFETCH_BYTES, at_least_one=True))
                part = next(iter(downloads))
                plan.resolve(part, self._result(downloads.pop(part)))
                deliveries = plan.take()
                request(plan.to_request(PREFETCH_BYTES))
                yield from decoder.decode(deliveries, plan.lost)
            if plan.lost:
                request(plan.existence_checks())
                for part, future in downloads.items():
                    plan.resolve(part, self._result(future))
                raise output_lost_error(outputs, plan.lost)
        finally:
            has_ended.set()
            for future in downloads.values():
                future.cancel()

    def _result(self, future: Future[Selection]) -> Selection:
        deadline = time.monotonic() + self._timeout_s
        while not wait([future], min(WAIT_S, self._timeout_s)).done:
            self._check_open()
            if time.monotonic() >= deadline:
                raise TimeoutError(
                    f"a read has waited timeout_s ({self._timeout_s:g} s) for its store: check the "
                    "network, and repeat the read"
                )
        return future.result()
