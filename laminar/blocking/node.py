"""``connect``, ``BlockingNode`` and its KV."""

from __future__ import annotations

import math
import weakref
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, Self, TypeVar, Unpack

import pyarrow as pa

from laminar.blocking.exchange import BlockingExchange
from laminar.blocking.portal import BlockingIterator, blocking, checked_timeout, follow, within
from laminar.blocking.retained import BlockingShuffleReader
from laminar.blocking.shuffle import BlockingShuffle
from laminar.cluster.gossip.member import Member
from laminar.cluster.kv import ClusterKv, KvEvent
from laminar.config.arguments import checks_arguments
from laminar.errors import ClosedError
from laminar.model import NodeId, node_id
from laminar.node.config import NodeConfig
from laminar.node.node import Node
from laminar.partition.partitioner import Partitioner
from laminar.shuffle.exchange.exchange import PARTITIONER_REMEDY, Exchange
from laminar.shuffle.keywords import OutputKeywords, ShuffleKeywords, WriteKeywords, takes_keywords
from laminar.shuffle.partitioned.bounded_input import Rows
from laminar.shuffle.partitioned.shuffle import PartitionedShuffle
from laminar.shuffle.retained.handle import Partitions, ShuffleOutput, as_handle_list
from laminar.shuffle.retained.options import WriteOptions
from laminar.shuffle.retained.read_options import ReadOptions
from laminar.shuffle.retained.service import RetainedOutputs
from laminar.storage.store_paths import StorePath
from laminar.support.forks import is_inherited, unless_forked
from laminar.support.interrupts import passes_interrupts
from laminar.support.loop_thread import Block, Call, LoopThread, result_of

_T = TypeVar("_T")


@checks_arguments(config='pass laminar.NodeConfig("name", seeds=("HOST:PORT",))')
def connect(config: NodeConfig, *, kv: ClusterKv | None = None) -> BlockingNode:
    """Create a :class:`~laminar.Node` for synchronous code.

    Use it in a ``with`` block. Exiting flushes pending data and leaves the cluster. A node that
    is still open when the program exits gets two seconds for that.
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
    def watch(
        self, prefix: str = "", *, timeout_s: float | None = None
    ) -> Iterator[BlockingIterator[KvEvent]]:
        """See :meth:`ClusterKv.watch`; ``timeout_s`` limits the wait for each event."""
        with follow(self._thread, self._source.watch(prefix), timeout_s) as events:
            yield events


class BlockingNode:
    """One member of a cluster for synchronous code; created by :func:`connect`.

    A call that has waited its ``timeout_s`` is cancelled, and raises :class:`TimeoutError`.
    """

    def __init__(self, config: NodeConfig, kv: ClusterKv | None) -> None:
        self.id = node_id(config.node)
        self._make = partial(Node, config, kv=kv)
        self._node: Node | None = None
        self._thread = _loop_thread()
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        """Start the thread and the node. Raises the same errors as entering a :class:`Node`."""
        with ExitStack() as stack:
            # When it stops, calls that still wait in other threads raise ClosedError.
            self._thread = thread = stack.enter_context(_loop_thread())
            stop_when_dropped = weakref.finalize(self, unless_forked(thread.stop_soon))
            stop_when_dropped.atexit = False  # the program's own exit hooks may still use it
            stack.callback(stop_when_dropped.detach)
            self._node = stack.enter_context(Block(thread, thread.call(self._make)))
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *error: Any) -> None:
        if not is_inherited(self._thread):
            self._node, self._thread.is_open = None, False
            self._stack.__exit__(*error)

    if not TYPE_CHECKING:  # so that type checkers still report this misuse

        async def __aenter__(self) -> Self:
            raise TypeError("laminar.connect is for a plain `with`: in async code, use Node")

        async def __aexit__(self, *_: object) -> None:
            """Python looks for this method before it calls ``__aenter__``."""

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
    def watch_members(
        self, *, timeout_s: float | None = None
    ) -> Iterator[BlockingIterator[Member]]:
        """See :meth:`Node.watch_members`; ``timeout_s`` limits the wait for each change."""
        with follow(self._thread, self._source.watch_members(), timeout_s) as members:
            yield members

    @checks_arguments()
    def ready(self, min_members: int = 1, *, timeout_s: float | None = None) -> list[NodeId]:
        """Wait until enough members are reachable; see :meth:`Node.ready`."""
        limit_s = math.inf if timeout_s is None else timeout_s
        awaited = f"{min_members} reachable members"
        return self._thread.call(within, limit_s, awaited, self._source.ready, min_members)

    @checks_arguments(partitioner=PARTITIONER_REMEDY)
    def exchange(
        self,
        name: str,
        partitioner: Partitioner,
        *,
        inputs: Iterable[str] | None = None,
        epoch: int = 0,
        timeout_s: float | None = None,
    ) -> BlockingExchange:
        """One operator's exchange over ``partitioner.nodes``; see :meth:`Node.exchange`.

        ``timeout_s`` limits the wait for each message, and is the default for the sending calls.
        """
        limit_s = checked_timeout(timeout_s)
        inputs = None if inputs is None else list(inputs)  # the user's iterator runs in this thread
        make = partial(self._source.exchange, name, partitioner, inputs=inputs, epoch=epoch)
        exchange = result_of(Call(self._thread, make, undo=Exchange.aclose))
        return BlockingExchange(self._thread, exchange, limit_s)

    @takes_keywords(ShuffleKeywords)
    def shuffle(
        self,
        name: str,
        *,
        nodes: Sequence[str],
        epoch: int = 0,
        timeout_s: float | None = None,
        **options: Unpack[ShuffleKeywords],
    ) -> BlockingShuffle:
        """A partitioned shuffle that spills; see :meth:`Node.shuffle`.

        ``timeout_s`` is the default for its ``insert`` and ``finish``.
        """
        limit_s = checked_timeout(timeout_s)
        if isinstance(by := options.get("by"), Iterator):
            options["by"] = list(by)  # the user's iterator runs in the calling thread
        make = partial(self._source.shuffle, name, nodes=list(nodes), epoch=epoch, **options)
        shuffle = result_of(Call(self._thread, make, undo=_close_unentered))
        return BlockingShuffle(self._thread, shuffle, limit_s)

    @takes_keywords(WriteKeywords)
    @passes_interrupts
    def write_shuffle(
        self, name: str, rows: Rows, **options: Unpack[WriteKeywords]
    ) -> ShuffleOutput:
        """Keep a task's output, working in the calling thread; see :meth:`Node.write_shuffle`."""
        return self._retained.write_blocking(name, rows, WriteOptions(**options))

    @checks_arguments()
    def read_shuffle(
        self,
        outputs: ShuffleOutput | Iterable[ShuffleOutput],
        partitions: Partitions | None = None,
        *,
        schema: pa.Schema | None = None,
        store: StorePath | None = None,
        part: Sequence[int] | None = None,
        broadcast: bool = False,
        timeout_s: float | None = None,
    ) -> BlockingShuffleReader:
        """Read outputs as a ``pyarrow.RecordBatchReader``; see :meth:`Node.read_shuffle`.

        The reader raises :class:`TimeoutError` if it waits ``timeout_s`` for its next rows.
        """
        options = ReadOptions.of(outputs, partitions, schema, store, part, broadcast)
        return self._read(options, timeout_s)

    @checks_arguments(outputs="pass handles that the dead worker holds")
    def declare_dead(self, outputs: ShuffleOutput | Iterable[ShuffleOutput]) -> None:
        """Tell all nodes that these outputs' holders are dead; see :meth:`Node.declare_dead`."""
        handles = as_handle_list(outputs)  # the user's iterator runs in the calling thread
        self._thread.call(self._source.declare_dead, handles)

    def _read(self, options: ReadOptions, timeout_s: float | None = None) -> BlockingShuffleReader:
        return BlockingShuffleReader(self._thread, self._retained.fetcher, options, timeout_s)

    @takes_keywords(OutputKeywords)
    def merge_outputs(
        self,
        outputs: Iterable[ShuffleOutput],
        *,
        timeout_s: float | None = None,
        **options: Unpack[OutputKeywords],
    ) -> ShuffleOutput:
        """Combine outputs into one; see :meth:`Node.merge_outputs`."""
        sources = as_handle_list(outputs)  # the user's iterator runs in the calling thread
        merge = partial(self._source.merge_outputs, sources, **options)
        return self._new_output(merge, timeout_s, "the outputs to merge")

    @takes_keywords(OutputKeywords)
    def copy_output(
        self,
        output: ShuffleOutput,
        *,
        timeout_s: float | None = None,
        **options: Unpack[OutputKeywords],
    ) -> ShuffleOutput:
        """Copy ``output`` to this node or to a store; see :meth:`Node.copy_output`."""
        copy = partial(self._source.copy_output, output, **options)
        return self._new_output(copy, timeout_s, "the output to copy")

    def _new_output(
        self, write: Callable[[], Awaitable[ShuffleOutput]], timeout_s: float | None, awaited: str
    ) -> ShuffleOutput:
        timed = partial(within, checked_timeout(timeout_s), awaited, write)
        return result_of(Call(self._thread, timed, undo=self._source.drop_output))

    @checks_arguments()
    def drop_outputs(
        self, outputs: ShuffleOutput | Iterable[ShuffleOutput], *, store: StorePath | None = None
    ) -> None:
        """Free ``outputs`` wherever they are; see :meth:`Node.drop_outputs`."""
        handles = as_handle_list(outputs)  # the user's iterator runs in the calling thread
        own = [self._retained.store.runs_of(handle._location.id) for handle in handles]
        self._drop(partial(self._source.drop_outputs, handles, store=store), own)

    @checks_arguments()
    def drop_output(self, output: ShuffleOutput) -> None:
        """Free one of this node's outputs, or a stored output; see :meth:`Node.drop_output`."""
        own = [self._retained.store.runs_of(output._location.id)]
        self._drop(partial(self._source.drop_output, output), own)

    @checks_arguments(name="to drop one output, call drop_output")
    def drop_shuffle(
        self, name: str, *, everywhere: bool = False, store: StorePath | None = None
    ) -> None:
        """Free this node's outputs of that ``name``; see :meth:`Node.drop_shuffle`."""
        is_local = not everywhere and store is None
        outputs = self._retained.store.list_outputs(name) if is_local else []
        own = [output.runs() for output in outputs]
        self._drop(
            partial(self._source.drop_shuffle, name, everywhere=everywhere, store=store), own
        )

    def _drop(self, drop: Callable[[], Awaitable[None]], own: list[Any]) -> None:
        """Keep the ``own`` runs until ``drop`` returns, unless it may wait for another machine.

        Arrow's allocator reuses their pages only if the thread that wrote them frees them.
        """
        if None in own:
            own.clear()
        try:
            self._thread.call(drop)
        finally:
            own.clear()

    list_outputs = blocking(Node.list_outputs)
    statistics = blocking(Node.statistics)

    @checks_arguments()
    def call(
        self, function: Callable[[Node], Awaitable[_T]], *, timeout_s: float | None = None
    ) -> _T:
        """Await ``function(node)`` in the event loop, for what only the async node offers."""
        if timeout_s is None:
            return self._thread.call(function, self._source)
        limit_s = checked_timeout(timeout_s)
        return self._thread.call(within, limit_s, "its function", function, self._source)

    @checks_arguments()
    def flush(self, *, timeout_s: float | None = None) -> None:
        """Wait until the peers have received what was sent; see :meth:`ShuffleSender.flush`."""
        awaited = "its peers to receive the rows"
        self._thread.call(within, checked_timeout(timeout_s), awaited, self._source.sender.flush)

    @property
    def _retained(self) -> RetainedOutputs:
        return self._source._require(self._source._retained)

    @property
    def _source(self) -> Node:
        if self._node is None or not self._thread.is_open:
            raise ClosedError("this node is not open: use it inside its `with` block")
        return self._node


def _loop_thread() -> LoopThread:
    return LoopThread("laminar", "node", use_uvloop=find_spec("uvloop") is not None)


async def _close_unentered(shuffle: PartitionedShuffle) -> None:
    await shuffle.__aexit__(None, None, None)
