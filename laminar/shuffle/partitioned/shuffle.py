"""A bounded shuffle into partitions that stay in memory while they fit, and spill beyond that.

Invariant: a partition can be read only when it is complete. The shuffle is bound to the first
incarnation of each peer that it reaches. Any failure frees what was buffered.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import AsyncExitStack, contextmanager
from functools import partial
from threading import Lock
from typing import Final, Self, Unpack

import anyio
import pyarrow as pa
from anyio.lowlevel import checkpoint

from laminar.arrow.buffer.partition_buffer import BufferPool, check_no_spill_dir
from laminar.arrow.codec import empty_batch, has_dictionaries, size_of
from laminar.config.sizes import parse_size
from laminar.errors import (
    NAMED_MAX,
    ClosedError,
    ConfigError,
    LaminarError,
    PartitionerMismatchError,
    SchemaError,
    SpillError,
)
from laminar.model import NodeId
from laminar.net.tasks import leave
from laminar.partition.fingerprint import Agreement
from laminar.partition.numbered_partitioner import PartitionNumbers
from laminar.partition.partitioner import Partitioner, Parts
from laminar.shuffle.aligner import Aligned
from laminar.shuffle.exchange.exchange import Exchange
from laminar.shuffle.failure_class import classified
from laminar.shuffle.keywords import PartitionKeywords
from laminar.shuffle.offload import advance, clean_up, in_thread, offload
from laminar.shuffle.partitioned.bounded_input import BoundedInput, Rows
from laminar.shuffle.partitioned.received_rows import ReceivedRows
from laminar.shuffle.partitioned.routing import Routing
from laminar.shuffle.retained.options import WriteOptions
from laminar.support.async_only import AsyncOnly
from laminar.support.forks import is_inherited, refuse_after_fork
from laminar.wire.messages import Data, End

_log = logging.getLogger(__name__)

STEP_BYTES: Final = 4 << 20
"""Received rows are handed to the buffer's thread in steps of about this size."""


class PartitionedShuffle(AsyncOnly):
    """This node's part of a partitioned shuffle; created by :meth:`laminar.Node.shuffle`.

    In its ``async with`` block: :meth:`insert` rows, :meth:`finish`, then iterate over
    ``(partition, RecordBatchReader)``. It receives in the background, so inserting cannot deadlock.
    An error before the end of :meth:`finish` fails every node that still needs this one.
    """

    def __init__(
        self,
        node: NodeId,
        exchange: Callable[[Partitioner], Exchange],
        stall_warning_s: float,
        *,
        nodes: Sequence[str],
        broadcast: bool = False,
        gather: str | None = None,
        **keywords: Unpack[PartitionKeywords],
    ) -> None:
        options = WriteOptions(**keywords)
        routing = Routing(node, nodes, options.routing_options(broadcast=broadcast, gather=gather))
        schema, memory_limit, spill_dir = options.schema, options.memory_limit, options.spill_dir
        self._routing, self._schema = routing, schema
        if not isinstance(memory_limit, BufferPool):
            try:
                memory_limit = BufferPool(parse_size(memory_limit), spill_dir)
            except SpillError as error:  # only on this machine: its peers would wait forever
                exchange(routing.partitioner).fail(error)
                raise
        else:
            check_no_spill_dir(spill_dir)
        self.pool = memory_limit
        """The memory budget. Pass it as ``memory_limit`` of another shuffle to share it."""
        self.partitions = routing.local
        """The partitions of this node."""
        self._exchange = exchange(routing.partitioner)
        self._exchange._output.fails_with_peers = True
        self.name = self._exchange.name
        dictionary_bytes_max = self._exchange._sender.config.max_frame_bytes // 4
        self._input = BoundedInput(
            self.name, routing, schema, self.pool.memory_limit_bytes, dictionary_bytes_max
        )
        self._split: deque[tuple[pa.RecordBatch, Parts]] = deque()
        self._splitting = Lock()
        self._sending = anyio.Lock(fast_acquire=True)
        self._finishing = anyio.Lock(fast_acquire=True)
        self._stall_s = stall_warning_s
        self._unfinished = set(routing.nodes)
        self._rows = ReceivedRows(self.pool, routing, compress_spills=options.compress_spills)
        self._failure: BaseException | None = None
        self._open = self._schema_sent = self._ended = self._finished = False
        self._received = anyio.Event()
        self._thread = anyio.CapacityLimiter(1)  # the user's threads must not starve the receiver
        self._stack = AsyncExitStack()
        refuse_after_fork(self, "shuffle", unless=lambda shuffle: shuffle._finished)

    async def __aenter__(self) -> Self:
        if self._open or self._exchange.closed:
            raise ClosedError(f"shuffle {self.name!r} can be entered only once")
        await self._exchange.__aenter__()
        tasks = await self._stack.enter_async_context(anyio.create_task_group())
        tasks.start_soon(self._receive)
        self._open = True
        return self

    async def __aexit__(self, _: object, exc: BaseException | None, __: object) -> None:
        if is_inherited(self):
            return
        self._open = False
        self._fail(exc or ClosedError(f"shuffle {self.name!r} was closed before finish()"))
        try:
            await leave(self._stack, exc)
        finally:
            await self._free()

    async def insert(self, data: Rows, partition: PartitionNumbers | None = None) -> None:
        """Send any Arrow data, or an iterable of it. Streams are read in a worker thread.

        In a shuffle without a key, ``partition`` is that of all these rows, or has one per row.
        Raises as :meth:`finish` does, and what ``data`` raises.
        """
        steps = self._collect(data, partition)
        in_memory = isinstance(data, pa.RecordBatch | pa.Table)
        with self._failing():
            await checkpoint()
            while any(steps) if in_memory else await advance(steps):
                await self._send_steps()

    def _collect(self, data: Rows, partition: PartitionNumbers | None) -> Iterator[bool]:
        """Read ``data``, yielding whether :meth:`_send_steps` is due. Runs in any thread."""
        self._check_inserting()
        for due in self._input.add(data, partition):
            self._check_inserting()
            yield due

    def _split_steps(self) -> None:
        """Partition the complete steps, for :meth:`_send_steps`. Runs in any thread."""
        with self._splitting:
            while self._input.steps:
                for batch in self._input.take():
                    self._split.append((batch, self._routing.partitioner.split(batch)))

    async def _send_steps(self) -> None:
        with self._failing():
            async with self._sending:  # steps leave in order, whichever caller made them
                if steps := self._input.steps.copy():
                    await offload(self._split_steps, sum(map(size_of, steps[0])))
                elif self._splitting.locked():  # another thread has taken the last step
                    await in_thread(self._split_steps, self._thread)
                while self._split:
                    await self._send_step(*self._split.popleft())

    async def _send_step(self, batch: pa.RecordBatch, parts: Parts) -> None:
        if self._thread.borrowed_tokens and has_dictionaries(batch.schema):
            async with self._thread:  # no window counts local dictionaries, so wait for the buffer
                pass
        await self._exchange._calls.send_parts(batch, parts)
        if not self._schema_sent:  # a node that gets no rows needs it too
            self._schema_sent = True
            await self._exchange._calls.send_parts(empty_batch(batch.schema), [])

    async def finish(self) -> None:
        """End this node's input, and wait until all nodes have ended theirs and got its rows.

        Raises :class:`~laminar.errors.SpillError` if the disk is full,
        :class:`~laminar.errors.PartitionerMismatchError` or :class:`~laminar.errors.SchemaError`
        if nodes disagree, and a :class:`~laminar.errors.RemoteError` if a peer fails or is lost.
        """
        if self._finished:
            return
        with self._failing():
            async with self._finishing:  # the input can end only once, so other callers wait
                if not self._finished:
                    await self._finish()

    async def _finish(self) -> None:
        if self._schema is not None and not self._schema_sent:
            await self.insert(empty_batch(self._schema))
        self._ended = True
        self._input.flush()
        await self._send_steps()
        await self._exchange.end()
        with anyio.move_on_after(self._stall_s):
            await self._received.wait()
        if (waiting := sorted(self._unfinished)) and self._failure is None:
            _log.warning(
                "shuffle %r has waited %g s for %s: still inserting, or finish() was not "
                "called there; all nodes must finish their shuffles in the same order. If "
                "they did, check that they can connect to TCP %s",
                self.name,
                self._stall_s,
                ", ".join(waiting[:NAMED_MAX]) + " and others" * (len(waiting) > NAMED_MAX),
                self._exchange._receiver.local_addr,
            )
        await self._received.wait()
        self._check_open()
        await self._exchange._wait_consumed()  # a link may work in one direction only
        self._exchange._output.check_open()
        await self._exchange.aclose()
        self._finished = True

    # -- reading: from any thread ----------------------------------------------------------

    def reader(self, partition: int) -> pa.RecordBatchReader:
        """Stream a local partition, any number of times, between :meth:`finish` and the exit.

        Threads that share the reader get each batch once between them.
        """
        if partition not in self.partitions:
            raise ConfigError(
                f"partition {partition} is not local; this node has {self.partitions}"
            )
        return self._result().reader(partition)

    def __iter__(self) -> Iterator[tuple[int, pa.RecordBatchReader]]:
        """Each local partition with its reader, ascending. Empty ones have the schema."""
        rows = self._result()
        # Unlike a generator, a map can be shared by threads.
        return map(lambda partition: (partition, rows.reader(partition)), self.partitions)  # noqa: C417

    def zip(self, *others: PartitionedShuffle) -> Iterator[tuple[int, list[pa.RecordBatchReader]]]:
        """Each local partition with one reader per shuffle, as a join needs them.

        Raises :class:`~laminar.errors.PartitionerMismatchError` unless they are co-partitioned.
        """
        inputs = (self, *others)
        if others and self._routing.spreads:
            raise PartitionerMismatchError(f"shuffle {self.name!r} is spread: give it by=")
        agreement = Agreement(self.name, self.name, self._routing.partitioner, sends=False)
        for shuffle in inputs:
            for fingerprint in shuffle._routing.fingerprints(shuffle._result().target.schema):
                agreement.check(shuffle.name, fingerprint)

        def readers(partition: int) -> tuple[int, list[pa.RecordBatchReader]]:
            return partition, [shuffle.reader(partition) for shuffle in inputs]

        return map(readers, self.partitions)

    @property
    def partition_rows(self) -> dict[int, int]:
        """The rows of each local partition that has any, after :meth:`finish`."""
        return self._result().totals("rows")

    @property
    def partition_bytes(self) -> dict[int, int]:
        """The estimated size in memory of each of this node's partitions, spilled or not."""
        return self._result().totals("size_bytes")

    @property
    def spilled_bytes(self) -> int:
        """Bytes that this node has written to disk."""
        return sum(buffer.spilled_bytes for buffer in self._rows.buffers)

    def _result(self) -> ReceivedRows:
        self._check_open()
        if not self._finished:
            raise ConfigError(f"shuffle {self.name!r} is incomplete: call finish() before reading")
        if not self._rows.buffers:
            raise SchemaError(
                f"shuffle {self.name!r} has no schema because no node inserted anything; "
                "pass schema= to node.shuffle, or insert schema.empty_table()"
            )
        return self._rows

    # -- receiving -------------------------------------------------------------------------

    async def _receive(self) -> None:
        received: list[pa.RecordBatch] = []
        size = 0
        try:
            async for event in self._exchange:
                batches = self._available(event)
                received += batches
                size += sum(batch.get_total_buffer_size() for batch in batches)
                is_first = not self._rows.buffers
                if received and (size >= STEP_BYTES or not self._unfinished or is_first):
                    await in_thread(partial(self._rows.add, received), self._thread)
                    received, size = [], 0
        except Exception as error:  # noqa: BLE001 - raised by insert() and finish()
            self._fail(error)
            await self._free()
        finally:
            self._received.set()

    def _available(self, event: Aligned | None) -> list[pa.RecordBatch]:
        """The rows of ``event`` and of those that wait behind it, up to one step."""
        batches, size = [], 0
        while event is not None:
            peer, message = event
            if isinstance(message, Data):
                batches.append(message.batch)
                size += size_of(message.batch)
            elif isinstance(message, End) and peer is not None:
                self._unfinished.remove(peer)
            # Iteration decompresses in a thread.
            enough = size >= STEP_BYTES or self._exchange._inbox.needs_prefetch()
            event = None if enough else self._exchange.next_here()
        return batches

    # -- failure ---------------------------------------------------------------------------

    def _check_open(self) -> None:
        if not self._open:
            raise ClosedError(f"shuffle {self.name!r} is not open: use it inside its with block")
        if self._failure is not None:
            raise self._failure

    def _check_inserting(self) -> None:
        self._check_open()
        if self._ended:
            raise ClosedError(f"shuffle {self.name!r} is finished: insert before finish()")

    @contextmanager
    def _failing(self) -> Iterator[None]:
        """An interrupted call has sent an unknown part of its rows, so it cannot be repeated."""
        self._check_open()
        try:
            yield
        except BaseException as error:
            self._fail(error)
            if isinstance(error, LaminarError) and self._failure not in (None, error):
                self._check_open()
            raise

    def _fail(self, error: BaseException) -> None:
        if not self._finished and self._failure is None:
            self._exchange.fail(error)
            self._failure = classified(self._exchange._output.failure or error)

    async def _free(self) -> None:
        self._input.discard()
        self._split.clear()
        if self._rows.buffers:  # in a thread: the pool may be busy spilling
            await clean_up(self._rows.close, self._thread)
