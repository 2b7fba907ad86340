"""``RetainedOutputs``: wires the store, server and fetcher to a node's sender and receiver."""

from __future__ import annotations

import random
from collections.abc import AsyncIterable, AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import NamedTuple, Self

import anyio
import numpy as np
import pyarrow as pa

from laminar.errors import ConfigError
from laminar.model import NodeId
from laminar.net.tasks import leave
from laminar.partition.hash_names import HashName
from laminar.partition.hashing import VNODES_MAX
from laminar.partition.range_partitioner import Nulls
from laminar.shuffle.arrow.codec import ArrowData, empty_batch
from laminar.shuffle.arrow.concatenation import Concatenator
from laminar.shuffle.arrow.fixed_schema import check_schema_argument
from laminar.shuffle.buffer.blocks import stored
from laminar.shuffle.buffer.collector import Placing, Rows
from laminar.shuffle.buffer.partition_buffer import BufferPool, SpillFolders
from laminar.shuffle.buffer.segments import Numbers
from laminar.shuffle.offload import advance, in_thread
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.retained.fetcher import Fetcher
from laminar.shuffle.retained.handle import (
    Partitions,
    ShuffleOutput,
    check_agreement,
    check_distinct,
    checked_handle,
    checked_partitions,
)
from laminar.shuffle.retained.reader import ShuffleReader
from laminar.shuffle.retained.server import BlockServer
from laminar.shuffle.retained.store import Output, OutputStore
from laminar.shuffle.routing import Key, Routing
from laminar.shuffle.sender import ShuffleSender
from laminar.shuffle.statistics import RetainedStatistics
from laminar.wire.channel_name import BLOCKS_CHANNEL, FETCH_CHANNEL


class WriteOptions(NamedTuple):
    """The options of :meth:`laminar.Node.write_shuffle`."""

    by: Key | None = None
    partitions: int | None = None
    partition: Placing | None = None
    boundaries: pa.RecordBatch | pa.Table | None = None
    nulls: Nulls = "at_end"
    hash: HashName = "laminar"
    schema: pa.Schema | None = None
    memory_limit: int | str | BufferPool = "1GiB"
    spill_dir: SpillFolders = None


class ReadOptions(NamedTuple):
    """The arguments of :meth:`laminar.Node.read_shuffle`, checked."""

    outputs: list[ShuffleOutput]
    wanted: Numbers | None
    schema: pa.Schema

    @classmethod
    def of(
        cls,
        outputs: ShuffleOutput | Iterable[ShuffleOutput],
        partitions: Partitions | None = None,
        schema: pa.Schema | None = None,
    ) -> Self:
        """Raises ``ConfigError``, ``PartitionerMismatchError`` and ``SchemaError``."""
        handles = list(map(checked_handle, outputs if isinstance(outputs, Iterable) else [outputs]))
        check_schema_argument(schema)
        if schema is None and not handles:
            raise ConfigError("a read of no outputs has no schema: pass schema= to read_shuffle")
        schema = handles[0].schema if schema is None else stored(schema)
        check_agreement(handles, schema)
        count = handles[0].partitions if handles else VNODES_MAX
        wanted = None if partitions is None else checked_partitions(partitions, count)
        check_distinct(handles, wanted)
        return cls(handles, wanted, schema)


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
        self._concatenator = Concatenator(pa.schema([]))
        self._freeing = anyio.CapacityLimiter(1)  # writers may hold all default threads
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        self._tasks = await self._stack.enter_async_context(anyio.create_task_group())
        for task in (self._server.run, self.fetcher.receive, self.fetcher.watch):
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
        unplaced = options.by is None and options.partition is None
        routing = Routing(
            NodeId("holder"),  # the same for all, since the fingerprint names it
            ["holder"],
            by=options.by,
            partitions=options.partitions,
            hash=options.hash,
            boundaries=options.boundaries,
            nulls=options.nulls,
            broadcast=unplaced and options.partitions in (None, 1),
            gather=None,
        )
        pool = self.store.pool(options.memory_limit, options.spill_dir)
        return self.store.begin(name, routing, options.schema, pool)

    def write_blocking(self, name: str, rows: Rows, options: WriteOptions) -> ShuffleOutput:
        """Write in the calling thread, which must not be that of the event loop."""
        output = self._begin(name, options)
        try:
            for _ in output.write(rows, options.partition):
                pass
            return output.finish()
        except BaseException:
            self.store.drop(output.id)
            raise

    async def write(
        self, name: str, rows: Rows | AsyncIterable[ArrowData], options: WriteOptions
    ) -> ShuffleOutput:
        """See :meth:`laminar.Node.write_shuffle`."""
        async with self._writing(name, options) as output:
            if not isinstance(rows, AsyncIterable):
                await _write(output, rows, options.partition)
            elif isinstance(options.partition, Iterable):
                raise ConfigError("with an async iterable, partition must be one integer")
            else:
                if isinstance(rows, ShuffleReader):  # it may have no batch
                    await _write(output, empty_batch(rows.schema), options.partition)
                async for each in rows:
                    await _write(output, each, options.partition)
            return await in_thread(output.finish, None)

    @asynccontextmanager
    async def _writing(self, name: str, options: WriteOptions) -> AsyncIterator[Output]:
        output = self._begin(name, options)
        try:
            yield output
        except BaseException:
            with anyio.CancelScope(shield=True):
                await in_thread(partial(self.store.drop, output.id), self._freeing)
            raise

    async def copy(
        self, source: ShuffleOutput, memory_limit: int | str | BufferPool, spill_dir: SpillFolders
    ) -> ShuffleOutput:
        """See :meth:`laminar.Node.copy_output`."""
        numbers, rows, sizes = checked_handle(source)._of(None)
        ends, position = np.cumsum(rows, dtype=np.int64), 0
        options = WriteOptions(
            partitions=source.partitions,
            partition=0,
            schema=source.schema,
            memory_limit=memory_limit,
            spill_dir=spill_dir,
        )
        async with (
            self._writing(source.name, options) as output,
            self.read(ReadOptions.of(source)) as reader,
        ):
            async for batch in reader:
                positions = np.arange(position, position := position + batch.num_rows)
                await _write(output, batch, numbers[ends.searchsorted(positions, "right")])
            location = (await in_thread(output.finish, None))._location
        return ShuffleOutput(
            source._layout, location, source._origin, source._selected, rows, sizes
        )

    async def drop_shuffle(self, name: str) -> None:
        """See :meth:`laminar.Node.drop_shuffle`."""
        if not isinstance(name, str):
            raise ConfigError(
                f"drop_shuffle takes the name of a shuffle, got {type(name).__name__}; to drop one "
                "output, call drop_output"
            )
        await in_thread(partial(self.store.drop_named, name), self._freeing)

    async def drop_output(self, output: ShuffleOutput) -> None:
        """See :meth:`laminar.Node.drop_output`."""
        if checked_handle(output).node != self.store.node:
            raise ConfigError(f"{self.store.node} does not hold {output}: drop it on {output.node}")
        await in_thread(partial(self.store.drop, output._location.id), self._freeing)

    # -- reading ---------------------------------------------------------------------------

    def read(self, options: ReadOptions) -> ShuffleReader:
        """See :meth:`laminar.Node.read_shuffle`."""
        if not self._concatenator.schema.serialize().equals(options.schema.serialize()):
            self._concatenator = Concatenator(options.schema)  # slow for a read of few rows
        read = self.fetcher.open(options.outputs, options.wanted)
        return ShuffleReader(self.fetcher, read, options.schema, self._concatenator, self._trusted)

    def statistics(self) -> RetainedStatistics:
        """Return a snapshot."""
        fetcher, served = self.fetcher, self._server.served_bytes
        return RetainedStatistics(
            *self.store.sizes(), served, fetcher.fetched_bytes, fetcher.failed_reads
        )


async def _write(output: Output, rows: Rows, partition: Placing | None) -> None:
    """Return to the event loop between steps, where the write can be cancelled."""
    steps = output.write(rows, partition)
    while await advance(steps):
        pass
