"""Blocking API: the fabric for ordinary synchronous code.

::

    with laminar.connect(NodeConfig("a", listen="10.0.0.1:7946")) as node:
        with node.exchange("orders", HashPartitioner(["id"], node.ready(3))) as orders:
            for peer, message in orders: ...

The fabric runs in a background thread, so it responds to peers and receives data (up to the
flow-control windows) while the program computes. The objects mirror those of
:class:`~laminar.Node`, with the same behavior and exceptions, and are thread-safe. Interrupting a
call, for example with Ctrl-C, cancels it.

Invariant: no received message is lost. A thread switch costs a hundred times as much as taking a
message, so iteration prefetches the available messages in one switch. Prefetched messages stay in
the iterator until iteration resumes.
"""

from __future__ import annotations

import logging
import os
from collections import deque
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from concurrent.futures import CancelledError
from contextlib import AbstractAsyncContextManager, ExitStack, contextmanager, suppress
from functools import partial, wraps
from importlib.util import find_spec
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar, overload

import anyio
import pyarrow as pa
from anyio.from_thread import BlockingPortal, start_blocking_portal

from laminar.cluster.gossip.member import Member
from laminar.cluster.kv import ClusterKv, KvEvent
from laminar.errors import ChannelEndedError, ClosedError, RemoteError, UnknownPeerError
from laminar.model import CheckpointBarrier, NodeId, node_id
from laminar.node.config import NodeConfig
from laminar.node.node import Node
from laminar.partition.hash_names import HashName
from laminar.partition.numbered_partitioner import PartitionNumbers
from laminar.partition.partitioner import Partitioner
from laminar.partition.range_partitioner import Nulls
from laminar.shuffle.aligner import Aligned
from laminar.shuffle.arrow.codec import ArrowData, batches_to_send
from laminar.shuffle.buffer.partition_buffer import BufferPool
from laminar.shuffle.exchange import Exchange
from laminar.shuffle.partitioned import PartitionedShuffle, Rows
from laminar.shuffle.routing import Key
from laminar.threads import call_in
from laminar.wire.messages import Data

_log = logging.getLogger(__name__)

_T = TypeVar("_T")
_P = ParamSpec("_P")

_CLOSED = "this node is not open: use it inside its `with` block"

AHEAD_MAX = 1024
AHEAD_BYTES_MAX = 4 * 1024 * 1024
"""Maximum messages, and bytes, that an iterator prefetches."""


def connect(config: NodeConfig, *, kv: ClusterKv | None = None) -> BlockingNode:
    """Create a :class:`~laminar.Node` for synchronous code.

    Use it in a ``with`` block. Exiting flushes pending data and leaves the cluster.
    """
    return BlockingNode(config, kv)


class _Thread:
    """The event loop's thread, and the portal through which other threads call into it."""

    def __init__(self) -> None:
        self.portal: BlockingPortal | None = None

    @overload
    def call(
        self, function: Callable[_P, Awaitable[_T]], *args: _P.args, **kwargs: _P.kwargs
    ) -> _T: ...

    @overload
    def call(self, function: Callable[_P, _T], *args: _P.args, **kwargs: _P.kwargs) -> _T: ...

    def call(self, function: Callable[..., object], *args: object, **kwargs: object) -> object:
        """Run ``function`` in the event loop and wait. An interrupt, such as Ctrl-C, cancels it."""
        try:
            return call_in(self.require_portal(), partial(function, *args, **kwargs))
        except CancelledError:
            raise ClosedError("the node was closed during this call") from None

    def require_portal(self) -> BlockingPortal:
        """Return the portal. Raises :class:`~laminar.errors.ClosedError` if it is not open."""
        if self.portal is None:
            raise ClosedError(_CLOSED)
        return self.portal


@overload
def _blocking(
    method: Callable[Concatenate[Any, _P], Awaitable[_T]],
) -> Callable[Concatenate[Any, _P], _T]: ...


@overload
def _blocking(method: Callable[Concatenate[Any, _P], _T]) -> Callable[Concatenate[Any, _P], _T]: ...


def _blocking(method: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap ``method`` of the underlying object so that it runs in the event loop's thread."""

    @wraps(method)
    def call(self: Any, *args: object, **kwargs: object) -> Any:
        return self._thread.call(getattr(self._source, method.__name__), *args, **kwargs)

    return call


class BlockingIterator(Generic[_T]):
    """A synchronous iterator over items that arrive in the event loop's thread."""

    def __init__(self, thread: _Thread, source: AsyncIterator[_T]) -> None:
        self._thread = thread
        self._source = source
        self._ahead: deque[_T | Exception] = deque()
        """Prefetched items, followed by the error that ended the prefetch, if any."""
        self._taking = anyio.Lock(fast_acquire=True)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> _T:
        while True:
            try:
                taken = self._ahead.popleft()
            except IndexError:  # another thread may have taken the item
                self._thread.call(self._take)
                continue
            if isinstance(taken, Exception):
                raise taken
            return taken

    async def _take(self) -> None:
        """Wait until an item is prefetched."""
        # An interrupted call or another thread may prefetch after the caller found nothing. Waiting
        # for the source then would hold those items back until a further one arrives.
        async with self._taking:
            if not self._ahead:
                await self._prefetch()

    async def _prefetch(self) -> None:
        """Wait for the next item, then prefetch the items that are already available."""
        ahead, size = self._ahead, 0
        try:
            ahead.append(await anext(self._source))
            with anyio.move_on_after(0):  # stop at the first wait; no item is lost
                while len(ahead) < AHEAD_MAX and size < AHEAD_BYTES_MAX:
                    taken = await anext(self._source)
                    ahead.append(taken)
                    size += _size_of(taken)
        except StopAsyncIteration:
            ahead.append(StopIteration())
        except Exception as error:  # noqa: BLE001 - re-raised after earlier items
            ahead.append(error)


def _listed(names: Iterable[str]) -> Sequence[str]:
    """Run the user's iterator in the calling thread."""
    return names if isinstance(names, str) else list(names)


def _size_of(taken: object) -> int:
    """The size of a data message in bytes; 0 for any other item."""
    message = taken[1] if isinstance(taken, tuple) else None
    return message.batch.nbytes if isinstance(message, Data) else 0


class BlockingExchange(BlockingIterator[Aligned]):
    """An operator's :class:`~laminar.Exchange` for synchronous code.

    Send in one thread and iterate in another: windows are bounded, so a node that does not consume
    blocks its senders. Prefer tables to small batches, since each call switches threads. Prefetched
    messages of a dismissed input may still be delivered.
    """

    def __init__(self, thread: _Thread, exchange: Exchange) -> None:
        super().__init__(thread, exchange)
        self._exchange = exchange

    def __enter__(self) -> Self:
        self._thread.call(self._exchange.__aenter__)
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Leave the exchange; see :meth:`Exchange.aclose`."""
        self._thread.call(self._exchange.aclose)

    @property
    def name(self) -> str:
        """The name of the exchange's channel."""
        return self._exchange.name

    def send(self, data: ArrowData) -> None:
        """Partition ``data`` and send each part to its node; see :meth:`Exchange.send`.

        A stream is read in the calling thread. Bad input, such as a missing key column or a reader
        that raises, also fails the exchange, so that no consumer waits for the missing rows.
        """
        call, exchange = self._thread.call, self._exchange
        with self._failing():
            if isinstance(data, pa.RecordBatch | pa.Table):
                call(exchange.send, data)
                return
            unsent = call(exchange._begin_send)
            for batch in self._read(data):
                call(exchange._send_batch, batch, unsent)
            if unsent.failures:
                call(exchange._finish_send, unsent)

    def _read(self, data: ArrowData) -> Iterator[pa.RecordBatch]:
        try:
            yield from batches_to_send(data)
        except Exception as error:  # even a RemoteError, which comes from another exchange
            self.fail(error)
            raise

    def watermark(self, timestamp: int) -> None:
        """See :meth:`Exchange.watermark`; an invalid one fails the exchange."""
        with self._failing():
            self._thread.call(self._exchange.watermark, timestamp)

    def barrier(self, barrier: CheckpointBarrier) -> None:
        """See :meth:`Exchange.barrier`; an invalid one fails the exchange."""
        with self._failing():
            self._thread.call(self._exchange.barrier, barrier)

    @contextmanager
    def sending(self) -> Iterator[Self]:
        """Wrap the sending thread's work: calls :meth:`end`, or :meth:`fail` if it raises."""
        try:
            yield self
            self.end()
        except BaseException as error:
            self.fail(error)
            raise

    def fail(self, error: BaseException) -> None:
        """See :meth:`Exchange.fail`."""
        with suppress(ClosedError):  # the node is closed, and the exchange with it
            self._thread.call(self._exchange.fail, error)

    @contextmanager
    def _failing(self) -> Iterator[None]:
        """Fail the exchange on an error: no task group links the sender to the consumer."""
        try:
            yield
        except ChannelEndedError:
            raise
        except (RemoteError, UnknownPeerError) as error:  # the caller can recover from these
            advice = "consumers wait until this node ends, fails or closes the exchange"
            _log.warning("a send on %r failed (%s): %s", self.name, error, advice)
            raise
        except Exception as error:
            self.fail(error)
            raise

    end = _blocking(Exchange.end)
    abort = _blocking(Exchange.abort)
    readmit = _blocking(Exchange.readmit)
    dismiss = _blocking(Exchange.dismiss)
    statistics = _blocking(Exchange.statistics)


class BlockingShuffle:
    """A :class:`~laminar.PartitionedShuffle` for synchronous code; one thread is enough."""

    def __init__(self, thread: _Thread, shuffle: PartitionedShuffle) -> None:
        self.name, self.pool, self.partitions = shuffle.name, shuffle.pool, shuffle.partitions
        self._thread = thread
        self._source = shuffle
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        portal = self._thread.require_portal()
        self._stack.enter_context(portal.wrap_async_context_manager(self._source))
        return self

    def __exit__(self, *error: Any) -> None:
        if self._thread.portal is not None:  # otherwise closing the node has closed it
            self._stack.__exit__(*error)

    def insert(self, data: Rows, partition: PartitionNumbers | None = None) -> None:
        """See :meth:`PartitionedShuffle.insert`; a stream is read in the calling thread."""
        try:
            for batch in self._source._steps(data, partition):
                self._thread.call(self._source._insert_step, batch)
        except BaseException as error:
            self._thread.call(self._source._fail, error)
            raise

    finish = _blocking(PartitionedShuffle.finish)

    def reader(self, partition: int) -> pa.RecordBatchReader:
        """See :meth:`PartitionedShuffle.reader`."""
        return self._source.reader(partition)

    def __iter__(self) -> Iterator[tuple[int, pa.RecordBatchReader]]:
        return iter(self._source)

    def zip(self, *others: BlockingShuffle) -> Iterator[tuple[int, list[pa.RecordBatchReader]]]:
        """See :meth:`PartitionedShuffle.zip`."""
        return self._source.zip(*(other._source for other in others))

    @property
    def partition_rows(self) -> dict[int, int]:
        """See :attr:`PartitionedShuffle.partition_rows`."""
        return self._source.partition_rows

    @property
    def partition_bytes(self) -> dict[int, int]:
        """See :attr:`PartitionedShuffle.partition_bytes`."""
        return self._source.partition_bytes

    @property
    def spilled_bytes(self) -> int:
        """Bytes that this node has written to disk."""
        return self._source.spilled_bytes


class BlockingKv:
    """The keys of all nodes for synchronous code; see :class:`~laminar.ClusterKv`."""

    def __init__(self, thread: _Thread, kv: ClusterKv) -> None:
        self._thread = thread
        self._source = kv

    write = _blocking(ClusterKv.write)
    delete = _blocking(ClusterKv.delete)
    read_from = _blocking(ClusterKv.read_from)
    scan = _blocking(ClusterKv.scan)

    @contextmanager
    def watch(self, prefix: str = "") -> Iterator[BlockingIterator[KvEvent]]:
        """See :meth:`ClusterKv.watch`."""
        with _follow(self._thread, self._source.watch, prefix) as events:
            yield events


class BlockingNode:
    """One member of a cluster for synchronous code; created by :func:`connect`."""

    def __init__(self, config: NodeConfig, kv: ClusterKv | None) -> None:
        self.id = node_id(config.node)
        self._make = partial(Node, config, kv=kv)
        self._node: Node | None = None
        self._thread = _Thread()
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
            self._thread.portal = portal
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *error: Any) -> None:
        self._node = self._thread.portal = None
        self._stack.__exit__(*error)

    @property
    def kv(self) -> BlockingKv:
        """The keys of all nodes."""
        return BlockingKv(self._thread, self._require_node().kv)

    @property
    def local_addr(self) -> str:
        """The listening address, ``host:port``."""
        return self._require_node().local_addr

    def members(self) -> dict[NodeId, Member]:
        """Return all known nodes; see :meth:`Node.members`."""
        return self._thread.call(self._require_node().members)

    @contextmanager
    def watch_members(self) -> Iterator[BlockingIterator[Member]]:
        """Watch membership changes; see :meth:`Node.watch_members`."""
        with _follow(self._thread, self._require_node().watch_members) as members:
            yield members

    def ready(self, min_members: int = 1, *, timeout_s: float | None = None) -> list[NodeId]:
        """Wait until enough members are reachable; see :meth:`Node.ready`.

        Raises :class:`TimeoutError` after ``timeout_s``, if that is given.
        """
        node = self._require_node()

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
        make = self._require_node().exchange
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
        spill_dir: str | os.PathLike[str] | None = None,
        hash: HashName = "laminar",  # noqa: A002
        epoch: int = 0,
    ) -> BlockingShuffle:
        """A partitioned shuffle that spills; see :meth:`Node.shuffle`."""
        shuffle = self._thread.call(
            self._require_node().shuffle,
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

    def flush(self) -> None:
        """Wait until the peers have received what was sent; see :meth:`ShuffleSender.flush`."""
        self._thread.call(self._require_node().sender.flush)

    def _require_node(self) -> Node:
        if self._node is None:
            raise ClosedError(_CLOSED)
        return self._node


@contextmanager
def _follow(
    thread: _Thread,
    watch: Callable[_P, AbstractAsyncContextManager[AsyncIterator[_T]]],
    *args: _P.args,
    **kwargs: _P.kwargs,
) -> Iterator[BlockingIterator[_T]]:
    """Iterate over the events of ``watch``."""
    portal = thread.require_portal()
    with portal.wrap_async_context_manager(watch(*args, **kwargs)) as events:
        yield BlockingIterator(thread, events)
