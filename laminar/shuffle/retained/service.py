"""``RetainedOutputs``: wires the store, server and fetcher to a node's sender and receiver."""

from __future__ import annotations

import logging
import random
from collections import deque
from collections.abc import AsyncIterable, AsyncIterator, Iterable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from functools import partial
from typing import Final, Self

import anyio
import numpy as np
import pyarrow as pa

from laminar.arrow.codec import ArrowData, empty_batch
from laminar.arrow.concatenation import Concatenator
from laminar.errors import ConfigError
from laminar.model import NodeId, node_id
from laminar.net.tasks import leave
from laminar.shuffle.offload import advance, in_thread
from laminar.shuffle.partitioned.collector import Rows
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.retained import origins
from laminar.shuffle.retained.fetcher import Fetcher
from laminar.shuffle.retained.handle import (
    ShuffleOutput,
    checked_handle,
    listed_handles,
)
from laminar.shuffle.retained.merge import Merge, common_owner, common_selection
from laminar.shuffle.retained.options import ReadOptions, WriteOptions
from laminar.shuffle.retained.output import Output, RowWriter, run_bytes
from laminar.shuffle.retained.owners import Owners
from laminar.shuffle.retained.reader import ShuffleReader
from laminar.shuffle.retained.server import BlockServer
from laminar.shuffle.retained.store import OutputStore
from laminar.shuffle.sender import ShuffleSender
from laminar.shuffle.statistics import RetainedStatistics
from laminar.wire.channel_name import BLOCKS_CHANNEL, FETCH_CHANNEL

_log = logging.getLogger(__name__)

SCHEMAS_KEPT: Final = 4
"""Inspecting a schema takes longer than a small read, and a join alternates between schemas."""

OWNER_CHECKS: Final = 4
"""How often the owners are checked in one grace period."""

SUCCESSOR_NEWS_S: Final = 1.0
"""After an owner is gone, the time for the news that another process has already taken its id."""


class RetainedOutputs:
    """A node's retained output, and its reads. Leaving the block frees all outputs."""

    def __init__(
        self, sender: ShuffleSender, receiver: ShuffleReceiver, rng: random.Random
    ) -> None:
        self.store = OutputStore(sender.local_id, lambda: sender.incarnation, rng.randbytes(8))
        responses = receiver.channel(BLOCKS_CHANNEL)
        self.fetcher = Fetcher(self.store, sender, responses, rng.getrandbits(63))
        self._server = BlockServer(self.store, sender, receiver.channel(FETCH_CHANNEL))
        sender._report_loss = receiver._report_loss
        self._trusted = sender.local_id if receiver.config.validates_values else None
        self._concatenators: deque[Concatenator] = deque(maxlen=SCHEMAS_KEPT)
        self._grace_s = sender.config.reconnect_timeout_s
        self._owners = Owners(sender.local_id, self._grace_s)
        self._freeing = anyio.CapacityLimiter(1)  # writers may hold all default threads
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        self._tasks = await self._stack.enter_async_context(anyio.create_task_group())
        for task in (
            self._server.run,
            self.fetcher.receive,
            self.fetcher.watch,
            self._expire_owners,
        ):
            self._tasks.start_soon(task)
        return self

    async def __aexit__(self, _: object, exc: BaseException | None, __: object) -> None:
        self.fetcher.close()
        self._tasks.cancel_scope.cancel()
        try:
            await leave(self._stack, exc)
        finally:
            self.store.close()

    # -- writing ---------------------------------------------------------------------------

    def _begin(self, name: str, options: WriteOptions) -> Output:
        owner: object = options.owner
        if not isinstance(owner, str | None):
            raise ConfigError(f"owner must be the id of a node, got {type(owner).__name__}")
        pool = self.store.pool(options.memory_limit, options.spill_dir)
        return self.store.begin(name, pool, None if owner is None else node_id(owner))

    @contextmanager
    def writing_blocking(self, name: str, options: WriteOptions) -> Iterator[Output]:
        """A new output, which is dropped if the block fails. Not for the event loop's thread."""
        output = self._begin(name, options)
        try:
            yield output
        except BaseException:
            self.store.drop(output.id)
            raise

    @asynccontextmanager
    async def _writing(self, name: str, options: WriteOptions) -> AsyncIterator[Output]:
        output = self._begin(name, options)
        try:
            yield output
        except BaseException:
            await self._free([output])
            raise

    def write_blocking(self, name: str, rows: Rows, options: WriteOptions) -> ShuffleOutput:
        """Write in the calling thread, which must not be that of the event loop."""
        with self.writing_blocking(name, options) as output:
            writer = RowWriter(output, options.routing(), options.schema, options.hints)
            for _ in writer.write(rows, options.partition):
                pass
            return writer.finish()

    async def write(
        self, name: str, rows: Rows | AsyncIterable[ArrowData], options: WriteOptions
    ) -> ShuffleOutput:
        """See :meth:`laminar.Node.write_shuffle`."""
        async with self._writing(name, options) as output:
            writer = RowWriter(output, options.routing(), options.schema, options.hints)
            if not isinstance(rows, AsyncIterable):
                await _run(writer.write(rows, options.partition))
            elif isinstance(options.partition, Iterable):
                raise ConfigError("with an async iterable, partition must be one integer")
            else:
                if isinstance(rows, ShuffleReader):  # it may have no batch
                    await _run(writer.write(empty_batch(rows.schema), options.partition))
                async for data in rows:
                    await _run(writer.write(data, options.partition))
            return await in_thread(writer.finish, None)

    async def copy(self, source: ShuffleOutput, options: WriteOptions) -> ShuffleOutput:
        """See :meth:`laminar.Node.copy_output`."""
        schema = checked_handle(source).schema
        if options.owner is None:
            options = options._replace(owner=source.owner)
        async with self._writing(source.name, options) as output:
            await self._fetch_into(output, source, schema, [source])
            finish = partial(
                output.finish, schema, source._layout, source._origin, source._selected
            )
            copy = await in_thread(finish, None)
        return copy._describing(source._selected, source._rows, source._sizes)

    async def _fetch_into(
        self,
        output: Output,
        source: ShuffleOutput,
        schema: pa.Schema,
        surveyed: list[ShuffleOutput],
    ) -> None:
        """Copy the rows of ``source``. Its loss also reports the lost ones of ``surveyed``."""
        numbers, rows, _ = source._of(None)
        ends, position = np.cumsum(rows, dtype=np.int64), 0
        buffer = output.open(schema)

        def add(batch: pa.RecordBatch, first_row: int) -> None:
            positions = np.arange(first_row, first_row + batch.num_rows)
            buffer._add_rows(batch, numbers[ends.searchsorted(positions, "right")], borrowed=True)
            buffer._seal(run_bytes(output.pool) // 8)  # sorted rows gain nothing from long runs

        async with self.read(ReadOptions.of(source, schema=schema)) as reader:
            reader._read.plan.outputs = surveyed
            async for batch in reader:
                await in_thread(partial(add, batch, position), None)
                position += batch.num_rows
        await in_thread(buffer._seal, None)

    async def merge(self, outputs: Iterable[ShuffleOutput], options: WriteOptions) -> ShuffleOutput:
        """See :meth:`laminar.Node.merge_outputs`."""
        sources = listed_handles(outputs)
        if not sources:
            raise ConfigError("merge_outputs needs at least one output")
        schema, selected = ReadOptions.of(sources).schema, common_selection(sources)
        if options.owner is None:
            options = options._replace(owner=common_owner(sources))
        async with self._writing(sources[0].name, options) as output:
            merge = Merge(self.store, output, schema)
            try:
                await self._fill(merge, [source for source in sources if source.rows], schema)
            finally:
                await self._free(merge.temporary)
            origin = origins.union(source._origins for source in sources)
            finish = partial(output.finish, schema, sources[0]._layout, origin, selected)
            return await in_thread(finish, None)

    async def _fill(self, merge: Merge, sources: list[ShuffleOutput], schema: pa.Schema) -> None:
        copies: dict[ShuffleOutput, Output] = {}
        for source in sources:
            if source.node != self.store.node or source._selected is not None:
                copies[source] = merge.new_temporary()
                await self._fetch_into(copies[source], source, schema, sources)
        await _run(merge.steps(sources, copies))

    # -- lifetime --------------------------------------------------------------------------

    async def outputs(self, name: str | None) -> list[ShuffleOutput]:
        """See :meth:`laminar.Node.list_outputs`."""
        if not isinstance(name, str | None):
            raise ConfigError(
                f"list_outputs takes the name of a shuffle, got {type(name).__name__}"
            )
        handles = (output.handle() for output in self.store.named(name))
        return await in_thread(lambda: list(filter(None, handles)), None)

    def member_changed(self, member: NodeId, incarnation: int, *, gone: bool) -> None:
        """Apply the membership's view to the reads, and to the outputs that have an owner."""
        self.fetcher.member_changed(member, incarnation, gone=gone)
        has_ended = self._owners.member_changed(member, incarnation, gone=gone)
        if has_ended and (outputs := self.store.owned_by(member)):
            self._tasks.start_soon(self._owner_ended, member, outputs)

    async def _owner_ended(self, owner: str, outputs: list[Output]) -> None:
        await anyio.sleep(SUCCESSOR_NEWS_S)
        is_owned = partial(self._owners.is_running_since, owner)
        orphans = [output for output in outputs if not is_owned(output.began_ns)]
        _log.info("freeing %d outputs: %s has died, left or restarted", len(orphans), owner)
        await self._free(orphans)

    async def _expire_owners(self) -> None:
        tick_s = self._grace_s / OWNER_CHECKS  # ticks exclude the pauses of this process
        while True:
            await anyio.sleep(tick_s)
            for owner in self._owners.expired(self.store.owners(), tick_s):
                outputs = self.store.owned_by(owner)
                _log.warning("freeing %d outputs: their owner %s is no member", len(outputs), owner)
                self._tasks.start_soon(self._free, outputs)

    async def _free(self, outputs: list[Output]) -> None:
        if outputs:
            with anyio.CancelScope(shield=True):
                await in_thread(partial(self.store.drop_all, outputs), self._freeing)

    async def drop_shuffle(self, name: str) -> None:
        """See :meth:`laminar.Node.drop_shuffle`."""
        if not isinstance(name, str):
            raise ConfigError(
                f"drop_shuffle takes the name of a shuffle, got {type(name).__name__}; to drop one "
                "output, call drop_output"
            )
        await self._free(self.store.named(name))

    async def drop_output(self, output: ShuffleOutput) -> None:
        """See :meth:`laminar.Node.drop_output`."""
        if checked_handle(output).node != self.store.node:
            raise ConfigError(f"{self.store.node} does not hold {output}: drop it on {output.node}")
        await in_thread(partial(self.store.drop, output._location.id), self._freeing)

    # -- reading ---------------------------------------------------------------------------

    def read(self, options: ReadOptions) -> ShuffleReader:
        """See :meth:`laminar.Node.read_shuffle`."""
        reader = self.prepare_read(options)
        reader._start()
        return reader

    def prepare_read(self, options: ReadOptions) -> ShuffleReader:
        """A reader that has yet to be started on the event loop. Any thread may call this."""
        concatenator = self._concatenator_of(options.schema)
        read = self.fetcher.prepare(options.outputs, options.wanted, options.rows)
        return ShuffleReader(self.fetcher, read, options.schema, concatenator, self._trusted)

    def _concatenator_of(self, schema: pa.Schema) -> Concatenator:
        for concatenator in self._concatenators.copy():
            if concatenator.schema.equals(schema):  # it inspects the types, not the metadata
                return concatenator
        concatenator = Concatenator(schema)
        self._concatenators.appendleft(concatenator)
        return concatenator

    def statistics(self) -> RetainedStatistics:
        """Return a snapshot."""
        fetcher, served = self.fetcher, self._server.served_bytes
        return RetainedStatistics(
            *self.store.sizes(), served, fetcher.fetched_bytes, fetcher.failed_reads
        )


async def _run(steps: Iterator[bool]) -> None:
    """Return to the event loop between steps, where the work can be cancelled."""
    while await advance(steps):
        pass
