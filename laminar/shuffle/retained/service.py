"""``RetainedOutputs``: the implementation of a node's methods for retained output.

The service connects the store, the server and the fetcher to the node's port and credentials, and
runs their background tasks. Work that can block, such as sorting and spilling, runs in threads.
"""

from __future__ import annotations

import logging
import random
from collections.abc import AsyncIterable, AsyncIterator, Iterable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial, reduce
from operator import and_
from typing import Final, Self

import anyio
import numpy as np
import pyarrow as pa

from laminar.arrow.codec import ArrowData, empty_batch
from laminar.errors import ConfigError
from laminar.model import NodeId
from laminar.net.tasks import leave
from laminar.shuffle.fetch.holders import Holders
from laminar.shuffle.offload import StoppableSteps, advance, clean_up, in_thread
from laminar.shuffle.partitioned.bounded_input import Rows
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.retained import origins, writing
from laminar.shuffle.retained.drops import drop_remote_outputs, drop_remote_shuffle
from laminar.shuffle.retained.fetcher import Fetcher
from laminar.shuffle.retained.handle import (
    Lineage,
    Location,
    ShuffleOutput,
    as_handle_list,
    common_fingerprint,
)
from laminar.shuffle.retained.merge import Merge, common_owner, common_selection
from laminar.shuffle.retained.options import WriteOptions
from laminar.shuffle.retained.output import Output, run_bytes
from laminar.shuffle.retained.owners import Owners
from laminar.shuffle.retained.read_options import ReadOptions, check_readable
from laminar.shuffle.retained.reader import ShuffleReader
from laminar.shuffle.retained.row_writer import RowWriter
from laminar.shuffle.retained.server import BlockServer
from laminar.shuffle.retained.store import OutputStore
from laminar.shuffle.sender import ShuffleSender
from laminar.shuffle.statistics import RetainedStatistics
from laminar.shuffle.stored.client import (
    StoreFolder,
    delete_outputs,
    delete_shuffle_until_cancelled,
    share_credentials,
    until_cancelled,
)
from laminar.storage.store_paths import StorePath
from laminar.support.forks import refuse_after_fork
from laminar.wire.dialler import Dialler

_log = logging.getLogger(__name__)

OWNER_CHECKS_PER_GRACE: Final = 4
OWNER_CHECK_INTERVAL_S_MAX: Final = 5.0

OWNER_RESTART_WAIT_S: Final = 1.0
"""After an owner has ended, how long to wait for a report that a new process has taken its id."""


class RetainedOutputs:
    """A node's retained outputs and its reads. Leaving ``async with`` frees all outputs."""

    def __init__(
        self, sender: ShuffleSender, receiver: ShuffleReceiver, rng: random.Random
    ) -> None:
        node, config, token = sender.local_id, sender.config, rng.randbytes(8)
        location = Location(node, 0, token, addr=receiver._advertised_addr, cluster=config.cluster)
        self.store = OutputStore(lambda: location._replace(incarnation=sender.incarnation))
        dialler = Dialler(node, sender.incarnation, config, sender._credentials)
        holders = Holders(config, lambda: dialler, sender._resolve, rng)
        validates = receiver.config.validates_values
        self.fetcher = Fetcher(
            self.store, holders, config, lambda it: validates and it.node != node
        )
        self._server = BlockServer(
            self.store, receiver.acceptor, config, self.fetcher.broadcasts.drop
        )
        self._grace_s = sender.config.effective_owner_grace_s
        self._owners = Owners(sender.local_id, self._grace_s)
        # A separate limiter, because writers may hold all threads of the default limiter.
        self._drop_limiter = anyio.CapacityLimiter(1)
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        self._tasks = await self._stack.enter_async_context(anyio.create_task_group())
        self._server.run_in(self._tasks)
        self.fetcher.run_in(self._tasks)
        self._tasks.start_soon(self._expire_owners)
        refuse_after_fork(self.fetcher, "reader")
        return refuse_after_fork(self, "node")

    async def __aexit__(self, _: object, exc: BaseException | None, __: object) -> None:
        self.fetcher.close()
        try:
            if exc is None:
                await self._server.wait_for_reads()
        finally:
            self._server.close()
            self._tasks.cancel_scope.cancel()
            try:
                await leave(self._stack, exc)
            finally:
                self.store.close()

    # -- writing ---------------------------------------------------------------------------

    @asynccontextmanager
    async def _writing(
        self, name: str, options: WriteOptions, *, is_sorted: bool = False
    ) -> AsyncIterator[Output]:
        """Yield a new output, and abandon it if the block raises or is cancelled."""
        output = writing.begin(self.store, name, options, is_sorted=is_sorted)
        try:
            yield output
            if options.store is not None:
                await self._free([output])
        except BaseException:
            # The deletion of stored objects must not delay other drops.
            limiter = self._drop_limiter if options.store is None else anyio.CapacityLimiter(1)
            await clean_up(partial(writing.abandon, self.store, output), limiter)
            raise

    def write_blocking(self, name: str, rows: Rows, options: WriteOptions) -> ShuffleOutput:
        """Write an output in the calling thread, which must not be the event loop's."""
        return writing.write_blocking(self.store, name, rows, options)

    async def write(
        self, name: str, rows: Rows | AsyncIterable[ArrowData], options: WriteOptions
    ) -> ShuffleOutput:
        """Partition ``rows`` into a new output; see :meth:`laminar.Node.write_shuffle`."""
        async with self._writing(name, options) as output:
            writer = RowWriter(output, options.routing(), options.schema, options.hints)
            if isinstance(rows, AsyncIterable):
                if isinstance(options.partition, Iterable):
                    raise ConfigError("with an async iterable, partition must be one integer")
                if isinstance(rows, ShuffleReader):
                    # The output gets the reader's schema even if the reader yields no batch.
                    await _run_steps(writer.write(empty_batch(rows.schema), options.partition))
                async for data in rows:
                    await _run_steps(writer.write(data, options.partition))
            else:
                await _run_steps(writer.write(rows, options.partition))
            return await in_thread(writer.finish, None)

    # -- copying and merging ---------------------------------------------------------------

    async def copy(self, source: ShuffleOutput, options: WriteOptions) -> ShuffleOutput:
        """Copy ``source`` to this node; see :meth:`laminar.Node.copy_output`."""
        (source,) = share_credentials([source], options.store)
        schema = source.schema
        if options.owner is None and options.store is None:
            options = options._replace(owner=source.owner)
        async with self._writing(source.name, options, is_sorted=True) as output:
            output.lineage = source._lineage._replace(original=source._original)
            output.null_columns = source._location.null_columns
            await self._fetch_into(output, source, schema, all_sources=[source])
            finish = partial(
                output.finish, schema, source._layout, source._origin, source._selected
            )
            copy = await in_thread(finish, None)
        if copy._location.header_bytes != source._location.header_bytes:
            return copy  # the partitions of one are charged with dictionaries that the other shares
        return copy._with_partitions(source._selected, source._rows, source._sizes)

    async def _fetch_into(
        self,
        output: Output,
        source: ShuffleOutput,
        schema: pa.Schema,
        all_sources: list[ShuffleOutput],
    ) -> None:
        """Copy the rows of ``source`` into ``output``.

        If the source is lost, the error names every lost output among ``all_sources``.
        """
        # Rows arrive by partition, so the handle's row counts give the partition of each row.
        partitions, row_counts, _ = source._partition_stats(None)
        partition_ends = np.cumsum(row_counts, dtype=np.int64)
        buffer = output.open(schema)

        def store_batch(batch: pa.RecordBatch, first_row: int) -> None:
            positions = np.arange(first_row, first_row + batch.num_rows)
            row_partitions = partitions[partition_ends.searchsorted(positions, "right")]
            buffer._add_rows(batch, row_partitions, borrowed=True)
            # Sorted rows gain nothing from long runs.
            output.seal(buffer, run_bytes(output.pool) // 8)

        async with self.read(ReadOptions.of(source, schema=schema)) as reader:
            # The parts are already determined, so this changes only the report of a loss.
            reader._read.outputs = all_sources
            copied_rows = 0
            async for batch in reader:
                await in_thread(partial(store_batch, batch, copied_rows), None)
                copied_rows += batch.num_rows
        await in_thread(partial(output.seal, buffer), None)

    async def merge(self, outputs: Iterable[ShuffleOutput], options: WriteOptions) -> ShuffleOutput:
        """Merge ``outputs`` into one on this node; see :meth:`laminar.Node.merge_outputs`."""
        sources = share_credentials(as_handle_list(outputs), options.store)
        if not sources:
            raise ConfigError("merge_outputs needs at least one output")
        read = ReadOptions.of(sources)  # also checks that they can be read together
        if read.copies:
            raise ConfigError("some of the outputs to merge are copies of others: pass one of each")
        schema, fingerprint = read.schema, common_fingerprint(sources)
        layout = sources[0]._layout._replace(schema=read.encoded_schema, fingerprint=fingerprint)
        selected = common_selection(sources)
        if options.owner is None and options.store is None:
            options = options._replace(owner=common_owner(sources))
        async with self._writing(sources[0].name, options, is_sorted=True) as output:
            merge = Merge(self.store, output, schema)
            await self._run_merge(merge, [source for source in sources if source.rows], schema)
            origin = origins.union(source._origins for source in sources)
            tasks = (task for source in sources for task in source._lineage.tasks)
            output.lineage = Lineage(tasks=tuple(tasks))
            output.null_columns = reduce(
                and_, (source._location.null_columns for source in sources)
            )
            finish = partial(output.finish, schema, layout, origin, selected)
            return await in_thread(finish, None)

    async def _run_merge(
        self, merge: Merge, sources: list[ShuffleOutput], schema: pa.Schema
    ) -> None:
        # A merge reads whole local outputs as they are, so it first copies the other sources.
        copies: dict[ShuffleOutput, Output] = {}
        steps = StoppableSteps(merge.steps(sources, copies))

        def free_temporaries() -> None:
            steps.stop()  # a step that has outlived its await may still add one
            self.store.drop_all(merge.temporaries)

        try:
            for source in sources:
                is_whole = self.store.is_holder_of(source) and source._selected is None
                if not (is_whole and source.schema.equals(schema)):
                    copies[source] = merge.new_temporary()
                    await self._fetch_into(copies[source], source, schema, all_sources=sources)
            await _run_steps(steps)
        finally:
            await clean_up(free_temporaries, self._drop_limiter)

    # -- listing and freeing ---------------------------------------------------------------

    async def outputs(self, name: str | None) -> list[ShuffleOutput]:
        """List the handles of the finished outputs; see :meth:`laminar.Node.list_outputs`."""
        handles = map(Output.handle, self.store.list_outputs(name))
        return await in_thread(lambda: list(filter(None, handles)), None)

    def member_changed(
        self,
        member: NodeId,
        incarnation: int,
        *,
        gone: bool,
        has_left: bool = False,
        is_alive: bool = False,
    ) -> None:
        """Apply a membership change to the reads, and to the outputs that ``member`` owns.

        A member that is ``gone`` either ``has_left``, or is taken for dead.
        """
        self.fetcher.holders.membership.member_changed(
            member, incarnation, gone=gone, has_left=has_left, is_alive=is_alive
        )
        has_ended = self._owners.member_changed(member, incarnation, gone=gone, has_left=has_left)
        if has_ended and (outputs := self.store.owned_by(member)):
            self._tasks.start_soon(self._free_orphans, member, outputs, has_left)

    async def _free_orphans(self, owner: str, outputs: list[Output], has_left: bool) -> None:
        """Free the ``outputs`` of an ended owner, unless they belong to its new process."""
        await anyio.sleep(OWNER_RESTART_WAIT_S)
        is_running_since = self._owners.is_running_since
        orphans = [output for output in outputs if not is_running_since(owner, output.began_ns)]
        if not orphans:
            return
        if has_left:
            _log.info("freeing %d outputs: their owner %s has left", len(orphans), owner)
        else:
            _log.warning("freeing %d outputs: their owner %s restarted", len(orphans), owner)
        await self._free(orphans)

    async def _expire_owners(self) -> None:
        """Free the outputs of owners that stay absent from the membership, until cancelled."""
        # Time is counted in ticks, so that a pause of this process does not use up the grace.
        tick_s = min(self._grace_s / OWNER_CHECKS_PER_GRACE, OWNER_CHECK_INTERVAL_S_MAX)
        while True:
            await anyio.sleep(tick_s)
            for owner in self._owners.expire(self.store.owners(), tick_s):
                outputs = self.store.owned_by(owner)
                _log.warning(
                    "freeing %d outputs: their owner %s has been absent for owner_grace_s (%g s)",
                    len(outputs),
                    owner,
                    self._grace_s,
                )
                self._tasks.start_soon(self._free, outputs)

    async def _free(self, outputs: list[Output]) -> None:
        if outputs:
            await clean_up(partial(self.store.drop_all, outputs), self._drop_limiter)

    async def drop_shuffle(
        self, name: str, nodes: Iterable[NodeId] = (), store: StorePath | None = None
    ) -> None:
        """Free a shuffle here, on other ``nodes`` and in a ``store``."""
        place = None if store is None else StoreFolder.of(store, name)
        self.fetcher.broadcasts.drop(name)
        await self._free(self.store.list_outputs(name))
        if place is not None:
            await delete_shuffle_until_cancelled(place)
        if name and (others := set(nodes) - {self.store.node}):
            await drop_remote_shuffle(self.fetcher.holders, name, others)

    async def drop_output(self, output: ShuffleOutput) -> None:
        """Free one output of this node or of a store; see :meth:`laminar.Node.drop_output`."""
        if output.node not in (self.store.node, ""):
            raise ConfigError(
                f"{self.store.node} does not hold {output}: drop it on {output.node}, or call "
                "drop_outputs"
            )
        await self.drop_outputs([output])

    async def drop_outputs(self, outputs: list[ShuffleOutput]) -> None:
        """Free ``outputs`` wherever they are; see :meth:`laminar.Node.drop_outputs`."""
        stored = [output for output in outputs if not output.node]
        check_readable(stored, None)  # the sources of a handle lack the names of the objects
        for name in {output.name for output in outputs}:
            self.fetcher.broadcasts.drop(name)
        remote = []
        for output in outputs:
            if self.store.is_holder_of(output):
                await clean_up(partial(self.store.drop, output._location.id), self._drop_limiter)
            elif output.node and output._process not in self.fetcher.reads.dead:
                remote.append(output)
        if stored:
            await until_cancelled(partial(delete_outputs, stored))
        if remote:
            await drop_remote_outputs(self.fetcher.holders, remote)

    # -- reading ---------------------------------------------------------------------------

    def read(self, options: ReadOptions) -> ShuffleReader:
        """Create a reader and start its prefetching; see :meth:`laminar.Node.read_shuffle`."""
        return self.fetcher.reader(options)

    def statistics(self) -> RetainedStatistics:
        """Return a snapshot of the counters of the store, the server and the fetcher."""
        usage = self.store.usage
        return RetainedStatistics(
            len(usage),
            usage.memory_bytes + usage.spilled_bytes,
            usage.spilled_bytes,
            self._server.served_bytes,
            self.fetcher.fetched_bytes,
            self.fetcher.failed_reads,
            self.store.client.statistics,
            self._server.served_wire_bytes,
        )


async def _run_steps(steps: Iterator[bool]) -> None:
    """Run ``steps`` in a thread, returning to the event loop in between to allow cancellation."""
    while await advance(steps):
        pass
