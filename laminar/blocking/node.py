"""``connect``, ``BlockingNode`` and its KV."""

from __future__ import annotations

from collections.abc import (
    Awaitable,
    Callable,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import ExitStack, contextmanager
from functools import partial
from importlib.util import find_spec
from typing import Any, Self, TypeVar

import anyio
import pyarrow as pa
from anyio.from_thread import start_blocking_portal

from laminar.arrow.buffer.partition_buffer import BufferPool, SpillFolders
from laminar.blocking.exchange import BlockingExchange
from laminar.blocking.portal import NOT_OPEN, BlockingIterator, LoopThread, blocking, follow
from laminar.blocking.retained import BlockingShuffleReader
from laminar.blocking.shuffle import BlockingShuffle
from laminar.cluster.gossip.member import Member
from laminar.cluster.kv import ClusterKv, KvEvent
from laminar.errors import ClosedError
from laminar.model import NodeId, node_id
from laminar.node.config import NodeConfig
from laminar.node.node import Node
from laminar.partition.hash_names import HashName
from laminar.partition.partitioner import Partitioner
from laminar.partition.range_partitioner import Nulls
from laminar.shuffle.partitioned.collector import Placing, Rows
from laminar.shuffle.partitioned.routing import Key
from laminar.shuffle.retained.handle import Partitions, ShuffleOutput, as_handle_list
from laminar.shuffle.retained.options import ReadOptions, WriteOptions
from laminar.shuffle.retained.service import RetainedOutputs

_T = TypeVar("_T")


def connect(config: NodeConfig, *, kv: ClusterKv | None = None) -> BlockingNode:
    """Create a :class:`~laminar.Node` for synchronous code.

    Use it in a ``with`` block. Exiting flushes pending data and leaves the cluster.
    """
    return BlockingNode(config, kv)


class BlockingKv:
    """The keys of all nodes for synchronous code; see :class:`~laminar.ClusterKv`."""

    def __init__(self, thread: LoopThread, kv: ClusterKv) -> None:
        self._thread = thread
        self._source = kv

    write = blocking(ClusterKv.write)
    delete = blocking(ClusterKv.delete)
    read_from = blocking(ClusterKv.read_from)
    scan = blocking(ClusterKv.scan)

    @contextmanager
    def watch(self, prefix: str = "") -> Iterator[BlockingIterator[KvEvent]]:
        """See :meth:`ClusterKv.watch`."""
        with follow(self._thread, self._source.watch, prefix) as events:
            yield events


class BlockingNode:
    """One member of a cluster for synchronous code; created by :func:`connect`."""

    def __init__(self, config: NodeConfig, kv: ClusterKv | None) -> None:
        self.id = node_id(config.node)
        self._make = partial(Node, config, kv=kv)
        self._node: Node | None = None
        self._thread = LoopThread()
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        """Start the thread and the node. Raises the same errors as entering a :class:`Node`."""
        options = {"use_uvloop": find_spec("uvloop") is not None}
        with ExitStack() as stack:
            portal = stack.enter_context(start_blocking_portal("asyncio", options, name="laminar"))
            # Calls that still wait in other threads raise ClosedError.
            stack.callback(portal.call, portal.stop, True)
            self._node = stack.enter_context(
                portal.wrap_async_context_manager(portal.call(self._make))
            )
            self._thread.attach(portal)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *error: Any) -> None:
        self._node = self._thread.portal = None
        self._stack.__exit__(*error)

    @property
    def kv(self) -> BlockingKv:
        """The keys of all nodes."""
        return BlockingKv(self._thread, self._source.kv)

    @property
    def local_addr(self) -> str:
        """The listening address, ``host:port``."""
        return self._source.local_addr

    def members(self) -> dict[NodeId, Member]:
        """Return all known nodes; see :meth:`Node.members`."""
        return self._thread.call(self._source.members)

    @contextmanager
    def watch_members(self) -> Iterator[BlockingIterator[Member]]:
        """Watch membership changes; see :meth:`Node.watch_members`."""
        with follow(self._thread, self._source.watch_members) as members:
            yield members

    def ready(self, min_members: int = 1, *, timeout_s: float | None = None) -> list[NodeId]:
        """Wait until enough members are reachable; see :meth:`Node.ready`.

        Raises :class:`TimeoutError` after ``timeout_s``, if that is given.
        """
        node = self._source

        async def ready() -> list[NodeId]:
            with anyio.fail_after(timeout_s):
                return await node.ready(min_members)

        return self._thread.call(ready)

    def exchange(
        self,
        name: str,
        partitioner: Partitioner,
        *,
        inputs: Iterable[str] | None = None,
        epoch: int = 0,
    ) -> BlockingExchange:
        """One operator's exchange over ``partitioner.nodes``; see :meth:`Node.exchange`."""
        make = self._source.exchange
        inputs = None if inputs is None else _listed(inputs)
        exchange = self._thread.call(make, name, partitioner, inputs=inputs, epoch=epoch)
        return BlockingExchange(self._thread, exchange)

    def shuffle(
        self,
        name: str,
        *,
        by: Key | None = None,
        nodes: Sequence[str],
        partitions: int | None = None,
        boundaries: pa.RecordBatch | pa.Table | None = None,
        nulls: Nulls = "at_end",
        broadcast: bool = False,
        gather: str | None = None,
        schema: pa.Schema | None = None,
        memory_limit: int | str | BufferPool = "1GiB",
        spill_dir: SpillFolders = None,
        hash: HashName = "laminar",  # noqa: A002
        epoch: int = 0,
    ) -> BlockingShuffle:
        """A partitioned shuffle that spills; see :meth:`Node.shuffle`."""
        shuffle = self._thread.call(
            self._source.shuffle,
            name,
            by=by if by is None or isinstance(by, str | int | Mapping) else list(by),
            nodes=_listed(nodes),
            partitions=partitions,
            boundaries=boundaries,
            nulls=nulls,
            broadcast=broadcast,
            gather=gather,
            schema=schema,
            memory_limit=memory_limit,
            spill_dir=spill_dir,
            hash=hash,
            epoch=epoch,
        )
        return BlockingShuffle(self._thread, shuffle)

    def write_shuffle(
        self,
        name: str,
        rows: Rows,
        *,
        by: Key | None = None,
        partitions: int | None = None,
        partition: Placing | None = None,
        boundaries: pa.RecordBatch | pa.Table | None = None,
        nulls: Nulls = "at_end",
        hash: HashName = "laminar",  # noqa: A002
        schema: pa.Schema | None = None,
        memory_limit: int | str | BufferPool = "1GiB",
        spill_dir: SpillFolders = None,
        owner: str | None = None,
    ) -> ShuffleOutput:
        """Keep a task's output, working in the calling thread; see :meth:`Node.write_shuffle`."""
        options = WriteOptions(
            by,
            partitions,
            partition,
            boundaries,
            nulls,
            hash,
            schema,
            memory_limit,
            spill_dir,
            owner,
        )
        return self._retained.write_blocking(name, rows, options)

    def read_shuffle(
        self,
        outputs: ShuffleOutput | Iterable[ShuffleOutput],
        partitions: Partitions | None = None,
        *,
        schema: pa.Schema | None = None,
        timeout_s: float | None = None,
    ) -> BlockingShuffleReader:
        """Read outputs as a ``pyarrow.RecordBatchReader``; see :meth:`Node.read_shuffle`.

        The reader raises :class:`TimeoutError` if it waits ``timeout_s`` for its next rows.
        """
        return self._read(ReadOptions.of(outputs, partitions, schema), timeout_s)

    def _read(self, options: ReadOptions, timeout_s: float | None = None) -> BlockingShuffleReader:
        return BlockingShuffleReader(
            self._thread, partial(self._retained.prepare_read, options), timeout_s
        )

    def merge_outputs(
        self,
        outputs: Iterable[ShuffleOutput],
        *,
        memory_limit: int | str | BufferPool = "1GiB",
        spill_dir: SpillFolders = None,
        owner: str | None = None,
    ) -> ShuffleOutput:
        """Combine outputs into one on this node; see :meth:`Node.merge_outputs`."""
        sources = as_handle_list(outputs)  # the user's iterator runs in the calling thread
        return self._thread.call(
            self._source.merge_outputs,
            sources,
            memory_limit=memory_limit,
            spill_dir=spill_dir,
            owner=owner,
        )

    list_outputs = blocking(Node.list_outputs)
    copy_output = blocking(Node.copy_output)
    drop_shuffle = blocking(Node.drop_shuffle)
    drop_output = blocking(Node.drop_output)
    statistics = blocking(Node.statistics)

    def call(self, function: Callable[[Node], Awaitable[_T]]) -> _T:
        """Await ``function(node)`` in the event loop, for what only the async node offers."""
        return self._thread.call(function, self._source)

    def flush(self) -> None:
        """Wait until the peers have received what was sent; see :meth:`ShuffleSender.flush`."""
        self._thread.call(self._source.sender.flush)

    @property
    def _retained(self) -> RetainedOutputs:
        return self._source._require(self._source._retained)

    @property
    def _source(self) -> Node:
        if self._node is None:
            raise ClosedError(NOT_OPEN)
        return self._node


def _listed(names: Iterable[str]) -> Sequence[str]:
    """Run the user's iterator in the calling thread."""
    return names if isinstance(names, str) else list(names)
