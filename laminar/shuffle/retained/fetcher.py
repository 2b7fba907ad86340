"""Drives the reads of a process: gets their parts from holders, stores and its own outputs.

Invariant: the memory of a part is reserved before it is requested, and its response is received
whether or not its consumer continues. So a paused read keeps no connection, and delays no other.

The event loop dials, repeats calls and downloads. A consumer in another thread does the rest
itself; see :mod:`~laminar.shuffle.fetch.thread_calls`.
"""

from __future__ import annotations

import weakref
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from copy import copy
from functools import partial
from itertools import groupby
from math import inf
from operator import itemgetter
from threading import Lock
from typing import Any, Final
from weakref import WeakValueDictionary

import anyio
import pyarrow as pa
from anyio.abc import TaskGroup

from laminar.arrow.buffer.blocks import BlockSlice
from laminar.arrow.buffer.decoding import HeaderCache
from laminar.arrow.concatenation import Concatenator
from laminar.arrow.pruning import DISTINCT_BYTES_MAX
from laminar.config import ShuffleConfig
from laminar.errors import ClosedError, LaminarError, OutputLostError, RemoteError, StoreError
from laminar.net.descriptors import reserve_descriptors
from laminar.shuffle.fetch.call import Post
from laminar.shuffle.fetch.connection import Connection
from laminar.shuffle.fetch.holders import GONE, HolderLostError, Holders
from laminar.shuffle.fetch.leases import Leases
from laminar.shuffle.fetch.thread_calls import ThreadCalls
from laminar.shuffle.network_memory import NetworkMemory
from laminar.shuffle.offload import in_thread
from laminar.shuffle.retained.broadcasts import Broadcasts
from laminar.shuffle.retained.decoder import HOLDER_OF, RowDecoder, Rows, undecoded
from laminar.shuffle.retained.fetch import Fetch
from laminar.shuffle.retained.handle import ALL_ROWS, ShuffleOutput
from laminar.shuffle.retained.losses import combined, output_lost_error, reasons_of, without_copied
from laminar.shuffle.retained.open_reads import OpenReads
from laminar.shuffle.retained.parts import PARTS_AHEAD, Losses, Part, group_into_requests
from laminar.shuffle.retained.read import Read
from laminar.shuffle.retained.read_ahead import ReadAhead
from laminar.shuffle.retained.read_options import ReadOptions
from laminar.shuffle.retained.reader import ShuffleReader
from laminar.shuffle.retained.store import OutputStore
from laminar.shuffle.stored.download import DOWNLOADS_MAX, download
from laminar.storage.cloud.retries import no_retries_once
from laminar.support.gil import GIL_MONITOR

HEADERS_KEPT_S: Final = 60.0
"""The cached dictionaries are freed after this time without a read."""

LOSS_CHECK_TIMEOUT_S: Final = 0.5
STORE_CHECK_TIMEOUT_S: Final = 10.0
"""How long a read with a lost output waits for the next answer about its other outputs."""

CACHED_SCHEMAS_MAX: Final = 4
"""Inspecting a schema takes longer than a small read, and a join alternates between schemas."""


class _LossCheck:
    """Collects the answers to existence checks. An error tells nothing about a loss."""

    def __init__(self, lost: Losses) -> None:
        self.lost = dict(lost)
        self.failure: LaminarError | None = None
        self.progress = anyio.Event()

    def notice(self, part: Part) -> None:
        self.lost = part.lost | self.lost
        self.progress.set()


class Fetcher:
    """The reads of one process, within a shared budget. Local outputs come from ``store``.

    ``validates`` tells whether the values of an output are validated.
    """

    _tasks: TaskGroup

    def __init__(
        self,
        store: OutputStore,
        holders: Holders,
        config: ShuffleConfig,
        validates: Callable[[ShuffleOutput], bool],
    ) -> None:
        self.fetched_bytes = 0
        self.failed_reads = 0
        self.holders = holders
        self._store, self._config, self._validates = store, config, validates
        self._budget_bytes = NetworkMemory.of(config).prefetch_bytes
        self.header_cache = HeaderCache(2 * max(self._budget_bytes, DISTINCT_BYTES_MAX))
        """The dictionaries of recent reads, which later reads neither fetch nor decode again."""
        self._decoders: deque[RowDecoder] = deque(maxlen=CACHED_SCHEMAS_MAX)
        self._read_ahead = ReadAhead(self._budget_bytes // 2)
        self._read_ahead_lock = Lock()
        self.reads = OpenReads()
        holders.on_doubt = self.reads.doubt
        self._in_threads = ThreadCalls(holders.pools, self._start, self._fetch)
        self._leases = Leases(holders, self.reads.leased_holders, self._start)
        self.broadcasts = Broadcasts(config.broadcast_memory_bytes, self.reader)
        self._download_threads: WeakValueDictionary[str, anyio.CapacityLimiter]
        self._download_threads = WeakValueDictionary()
        """By store, so that the outage of one does not delay the reads of another."""
        self._idle_s = 0.0
        self._closed = False

    def run_in(self, tasks: TaskGroup) -> None:
        """Run the background work in ``tasks``, until they are cancelled."""
        self._tasks = tasks
        tasks.start_soon(self._monitor)

    # -- calls of consumers, in any thread -------------------------------------------------

    def open(self, options: ReadOptions, post: Post | None = None) -> Read:
        """Start a read; see :class:`Read`. Raises ``ClosedError`` and ``ConfigError``."""
        if self._closed:
            raise self._closed_error()
        if new := options.holders - self.holders.pools.by_holder.keys():
            count = sum(holder.node != self._store.node for holder in new)
            reserve_descriptors(count, f"reading from {count:,} more nodes")
        self._idle_s = 0.0
        decoder, prefetch_bytes = self._decoder_for(options.schema), self._budget_bytes // 2
        if options.target is not None:
            decoder = decoder._replace(target=options.target)
        selection = options.outputs, options.copies, options.wanted, options.rows
        read, free_bytes = Read(*selection, decoder, prefetch_bytes, post), self._free_bytes()
        self.reads.add(read)
        if options.is_broadcast and options.outputs:
            read.later_parts, read.has_news = None, False
            read.add([part := Part(options.outputs, [], is_requested=True)])
            self._spawn(post, self._share, part, options)
            return read
        if read.has_news:
            read.choose_copies(self.reads.doubts)
        try:
            if not self._take_read_ahead(read, options, free_bytes):
                self._request(read, read.to_request(free_bytes, self._budget_bytes))
        except BaseException:
            self._read_ahead.clear()  # after an interrupt, its parts may never be requested
            raise
        if read.later_parts is not None:
            self._lease(read, options)
        return read

    def reader(self, options: ReadOptions) -> ShuffleReader:
        """Start a read for a task of the event loop."""
        return ShuffleReader(self, self.open(options))

    def _lease(self, read: Read, options: ReadOptions) -> None:
        """Copies are no reason to omit a lease, because they may be gone too."""
        read.leased = {holder for holder in options.holders if holder.node != self._store.node}
        if read.leased:
            self._spawn(read.post, self._leases.take, read.leased)

    def _decoder_for(self, schema: pa.Schema) -> RowDecoder:
        for decoder in self._decoders.copy():  # other threads may change the cache
            if decoder.schema is schema:
                return decoder
            if decoder.schema.equals(schema):  # a concatenator inspects only the types
                return decoder._replace(schema=schema)
        decoder = RowDecoder(schema, Concatenator(schema), self.header_cache, self._validates)
        self._decoders.appendleft(decoder)
        return decoder

    def _take_read_ahead(self, read: Read, options: ReadOptions, free_bytes: int) -> bool:
        """A read that meets another thread here does without, so that no thread ever waits."""
        wanted = options.wanted
        if not options.is_whole or wanted is None or len(wanted) != 1 or options.rows != ALL_ROWS:
            return False
        if not self._read_ahead_lock.acquire(blocking=False):
            return False
        try:
            ahead = self._read_ahead.plan(read.sources, wanted.item(), free_bytes)
        finally:
            self._read_ahead_lock.release()
        if ahead is not None:
            read.later_parts = None
            read.add(ahead[0])
            self._request(read, ahead[1], is_shared=True)
        return ahead is not None

    def take(self, read: Read, timeout_s: float = inf) -> bool | None:
        """Deliver the next rows of ``read``; ``False`` at its end, and ``None`` if it has to wait.

        It then waits for its ``wake``, or for :meth:`fail_with_losses` if it has lost an output.
        ``timeout_s`` limits how long the calling thread waits for a response that it receives.
        """
        while read.failure is None and not read.lost:
            if read.has_news:
                read.choose_copies(self.reads.doubts)
            elif read.take():
                if read.later_parts is not None:
                    self._request(read, read.to_request(self._free_bytes(), self._budget_bytes))
                return True
            elif parts := read.parts:
                if not self._advance(read, parts, timeout_s):
                    if self._closed:  # close() may have missed a read that was just opening
                        read.fail(self._closed_error())
                    break
            elif read.later_parts is not None:
                free_bytes = self._free_bytes()
                self._request(read, read.to_request(free_bytes, self._budget_bytes, waits=True))
            elif read.failure is None:  # again, because a failure also empties the read
                self.reads.remove(read)
                return False
        return None

    def _advance(self, read: Read, parts: deque[Part], timeout_s: float) -> bool:
        """Work on the first of ``parts``, and return whether that was possible without waiting."""
        part, fetch = parts[0], parts[0].fetch
        if part.answer is not None or part.lost:
            return not part.lost or read.has_news
        if part.pieces and self._is_local(part):  # not earlier: a spill would not free its rows
            self._select(part)
        elif not part.is_requested:
            self._request(read, [each for each in parts if not each.is_requested])
        elif read.post and fetch and self._in_threads.receive(fetch, read.post, timeout_s):
            self._finish(fetch)
        else:
            return False
        return True

    def _free_bytes(self) -> int:
        return self._budget_bytes - self._read_ahead.reserved_bytes - self.reads.used_bytes()

    def _is_local(self, part: Part) -> bool:
        return self._store.is_holder_of(part.outputs[0])

    def _select(self, part: Part) -> None:
        selection = self._store.select(part.pieces, 2 * part.size_bytes, self.header_cache.headers)
        handles = {output._location.id: output for output in part.outputs}
        answer: list[Rows] = []
        for output, rows in groupby(selection.rows, itemgetter(0)):
            answer += undecoded(handles[output.id], map(itemgetter(1), rows))
        missing_rows = sum(stop - start for _, _, start, stop in selection.rest)
        part.resolve(answer, 0 if selection.lost else part.rows - missing_rows, selection.lost)

    def _request(self, read: Read, parts: Sequence[Part], *, is_shared: bool = False) -> None:
        """Request the ``parts`` of other processes. Shared ones must outlive an interrupt here."""
        GIL_MONITOR.record_transfer(may_shorten=self._config.shorten_switch_interval)
        post, remote = read.post, []
        for part in parts:
            part.is_requested = True
            if part.outputs[0]._index is not None:
                self._spawn(post, self._download, part)
            elif not (self._is_local(part) or (self.reads.dead and part.lose(self.reads.dead))):
                remote.append(part)
        request_bytes = self._budget_bytes // (2 * PARTS_AHEAD)
        groups = [remote]
        if len(remote) != 1:
            groups = group_into_requests(remote, request_bytes, read.decoder.source_of)
        for group in groups:
            fetch = Fetch(group, read.decoder)
            if post is None or is_shared:
                self._spawn(post, self._fetch, fetch, None)
                continue
            for part in group:
                part.fetch = fetch
            if not self._in_threads.send(fetch, post):
                self._spawn(post, self._fetch, fetch, None)

    def _spawn(self, post: Post | None, *task: Any) -> None:
        if post is None:
            self._start(*task)
        else:
            post(partial(self._start, *task))

    def _finish(self, fetch: Fetch) -> None:
        self.fetched_bytes += fetch.size_bytes
        fetch.finish()

    # -- on the event loop -----------------------------------------------------------------

    def _start(self, *task: Any) -> None:
        if not self._closed:
            self._tasks.start_soon(*task)

    async def _fetch(self, fetch: Fetch, connection: Connection | None) -> None:
        try:
            await self.holders.run(fetch, connection)
        except HolderLostError as error:
            fetch.fail(str(error))
        except LaminarError as error:
            fetch.fail(copy(error))  # without its traceback, which refers to the rows
        except Exception as error:  # noqa: BLE001 - it fails the read, and not the node
            fetch.fail(RemoteError(f"cannot read from {fetch.holder.node}: {error!r}"))
        else:
            self._finish(fetch)

    async def _share(self, part: Part, options: ReadOptions) -> None:
        """Resolve ``part`` with all rows of a broadcast, or else let its read fetch them itself."""
        try:
            rows = await self.broadcasts.rows_of(options)
        except LaminarError as error:
            part.fail(copy(error))
        except Exception as error:  # noqa: BLE001 - it fails the read, and not the node
            part.fail(RemoteError(f"cannot read {part.outputs[0]}: {error!r}"))
        else:
            if rows is None and isinstance(read := part.read and part.read(), Read):
                read.later_parts = read.remaining_parts()
                self._lease(read, options)
            part.resolve(list(rows or ()), 0, {})

    def declare_dead(self, processes: Iterable[bytes]) -> None:
        """Count the outputs of these processes as lost, in running and in later reads."""
        self._read_ahead.clear()
        self.reads.declare_dead(processes)

    async def _download(self, part: Part) -> None:
        (output,) = part.outputs

        def in_request_thread() -> list[BlockSlice] | str:
            if not part.is_wanted():
                raise ClosedError("the read has ended")
            with no_retries_once(lambda: not part.is_wanted()):
                headers = self.header_cache.headers
                return download(self._store.client, output, part.stored_rows, headers)

        limiter = anyio.CapacityLimiter(DOWNLOADS_MAX)
        limiter = self._download_threads.setdefault(output.store or "", limiter)
        try:
            result = await in_thread(in_request_thread, limiter, abandons=True)
        except LaminarError as error:
            part.fail(copy(error))
        except Exception as error:  # noqa: BLE001 - it fails the read, and not the node
            part.fail(StoreError(f"cannot read {output}: {error!r}"))
        else:
            if isinstance(result, str):
                part.resolve([], 0, {output._location.id: result})
            else:
                part.resolve(undecoded(output, result), part.rows, {})

    async def fail_with_losses(self, read: Read, timeout_s: float = inf) -> None:
        """Ask which other outputs are lost, so the engine need not find them attempt by attempt."""
        reasons = await self._find_losses(read, timeout_s, is_ended=lambda: bool(read.failure))
        self.failed_reads += 1
        read.fail(output_lost_error(read.outputs, reasons))

    async def with_losses_of(
        self, read: Read, error: OutputLostError, timeout_s: float = inf
    ) -> OutputLostError:
        """Add the lost outputs of ``read`` to the ``error`` of any read."""
        if isinstance(read.failure, OutputLostError):
            return combined(error, read.failure)
        reasons = await self._find_losses(read, timeout_s, is_ended=bool)
        return combined(error, output_lost_error(read.outputs, reasons))

    async def _find_losses(
        self, read: Read, timeout_s: float, is_ended: Callable[[], bool]
    ) -> dict[ShuffleOutput, str]:
        check = _LossCheck(self.reads.dead | read.lost)
        known = reasons_of(read.outputs, check.lost)
        parts = [Part.existence_check(output) for output in read.outputs if output not in known]
        remote = []
        for part in parts:
            part.read = weakref.ref(check)
            if self._is_local(part):
                self._select(part)
            elif part.outputs[0]._index is not None:
                self._start(self._download, part)
            else:
                remote.append(part)
        fetches = [
            Fetch(group, read.decoder) for group in group_into_requests(remote, 0, HOLDER_OF)
        ]
        for fetch in fetches:
            self._start(self._fetch, fetch, None)
        with anyio.move_on_after(max(timeout_s, LOSS_CHECK_TIMEOUT_S)):
            while parts := [it for it in parts if it.answer is None and it.error is None]:
                awaits_store = any(part.outputs[0]._index is not None for part in parts)
                check.progress = anyio.Event()
                with anyio.move_on_after(
                    STORE_CHECK_TIMEOUT_S if awaits_store else LOSS_CHECK_TIMEOUT_S
                ):
                    await check.progress.wait()
                is_pending = check.progress.is_set() or any(map(self.holders.may_be_lost, fetches))
                if not is_pending or self._closed or is_ended():
                    break
        check.failure = ClosedError("the check has ended")
        for part in parts:
            location = part.outputs[0]._location
            if self.holders.membership.is_lost(location.node, location.incarnation):
                check.lost.setdefault(location.id, GONE.format(location.node))
        return without_copied(reasons_of(read.outputs, check.lost), read.copies)

    async def _monitor(self) -> None:
        try:
            while True:
                await anyio.sleep(self.holders.tick_s)
                self.holders.check()
                self._in_threads.take_over()  # in case that an interrupt has kept it from starting
                self._read_ahead.expire()
                self.broadcasts.expire(self.holders.tick_s)
                self._idle_s = 0.0 if self.reads else self._idle_s + self.holders.tick_s
                if self._idle_s >= HEADERS_KEPT_S:
                    self.header_cache.clear()
        finally:
            self.close()

    def close(self) -> None:
        """Fail the reads in progress, and refuse new reads. Idempotent."""
        self._closed = True
        for read in self.reads:
            if read.parts or read.later_parts:
                read.fail(self._closed_error())
        self._in_threads.close()
        self.holders.close()
        self.broadcasts.drop()
        self._read_ahead.clear()
        self.header_cache.clear()

    def _closed_error(self) -> ClosedError:
        if not self._store.node:
            return ClosedError("the program is exiting: read before its main thread ends")
        return ClosedError(f"node {self._store.node} is closed: read inside its with block")
