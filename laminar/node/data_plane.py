"""The three ways in which a node moves rows: exchanges, shuffles and retained output."""

from __future__ import annotations

from collections.abc import AsyncIterable, Iterable, Sequence
from functools import partial
from typing import TypeVar, Unpack, cast

import pyarrow as pa

from laminar.arrow.codec import ArrowData
from laminar.cluster.kv import ClusterKv
from laminar.config.arguments import checks_arguments
from laminar.errors import ClosedError
from laminar.model import NodeId
from laminar.node.dead_holders import publish_dead
from laminar.partition.partitioner import Partitioner
from laminar.shuffle.exchange.exchange import PARTITIONER_REMEDY, Exchange
from laminar.shuffle.keywords import OutputKeywords, ShuffleKeywords, WriteKeywords, takes_keywords
from laminar.shuffle.partitioned.bounded_input import Rows
from laminar.shuffle.partitioned.shuffle import PartitionedShuffle
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.retained.handle import Partitions, ShuffleOutput, as_handle_list
from laminar.shuffle.retained.options import WriteOptions
from laminar.shuffle.retained.read_options import ReadOptions
from laminar.shuffle.retained.reader import ShuffleReader
from laminar.shuffle.retained.service import RetainedOutputs
from laminar.shuffle.sender import ShuffleSender
from laminar.shuffle.stored.client import with_credentials
from laminar.storage.store_paths import StorePath
from laminar.support.async_only import AsyncOnly

_T = TypeVar("_T")


class DataPlane(AsyncOnly):
    """The base of :class:`~laminar.Node` that moves rows; the node opens its parts."""

    def __init__(self, node: NodeId) -> None:
        self.id = node
        self._sender: ShuffleSender | None = None
        self._receiver: ShuffleReceiver | None = None
        self._retained: RetainedOutputs | None = None

    @property
    def sender(self) -> ShuffleSender:
        """The data plane's sender, which addresses peers by node id."""
        return self._require(self._sender)

    @property
    def receiver(self) -> ShuffleReceiver:
        """The data plane's receiver."""
        return self._require(self._receiver)

    @checks_arguments(partitioner=PARTITIONER_REMEDY)
    def exchange(
        self,
        name: str,
        partitioner: Partitioner,
        *,
        inputs: Iterable[str] | None = None,
        epoch: int = 0,
    ) -> Exchange:
        """Open an :class:`~laminar.Exchange` over ``partitioner.nodes``, in ``epoch``."""
        return Exchange(
            name,
            sender=self.sender,
            receiver=self.receiver,
            partitioner=partitioner,
            inputs=inputs,
            epoch=epoch,
        )

    @takes_keywords(ShuffleKeywords)
    def shuffle(
        self,
        name: str,
        *,
        nodes: Sequence[str],
        epoch: int = 0,
        **options: Unpack[ShuffleKeywords],
    ) -> PartitionedShuffle:
        """Distribute a bounded input into ``partitions``, which are spread evenly over ``nodes``.

        Rows are hashed ``by`` key, into 64 partitions by default, or with ``boundaries`` divided
        into ranges of the key. With ``spread``, they go to the partitions in turn. Otherwise
        ``insert`` names the partitions. With ``broadcast``, every node has all rows in partition 0.
        With ``gather``, that node has all partitions: by default one for each sender. A partition
        keeps the order of each sender's rows.

        Every node calls this with the same ``name``; reuse a name with a higher ``epoch``. Rows
        beyond this node's ``memory_limit`` spill to ``spill_dir``: one folder or several, by
        default the temporary one. ``compress_spills`` saves space there. ``schema`` converts the
        rows, if no value changes; it is required only if no node may insert anything.
        """
        exchange = partial(self.exchange, name, epoch=epoch)
        stall_s = self.sender.config.stall_warning_s
        return PartitionedShuffle(self.id, exchange, stall_s, nodes=nodes, **options)

    @takes_keywords(WriteKeywords)
    async def write_shuffle(
        self,
        name: str,
        rows: Rows | AsyncIterable[ArrowData],
        **options: Unpack[WriteKeywords],
    ) -> ShuffleOutput:
        """Partition one task's ``rows``, keep them on this node, and return their handle.

        Rows are placed as by :meth:`shuffle`: ``by`` key, by ranges, ``spread``, or in the given
        ``partition``, which is one integer, one per row, or a function that returns either for each
        batch. With none of these there is a single partition. A read refuses two outputs with the
        same ``name`` and ``task``, which are attempts of one task. A retry repeats a ``spread``
        only if its rows come in the same order; otherwise, run all readers of the task again.

        Each call makes a new output; ``name`` groups them for :meth:`drop_shuffle`. With the id of
        a node as ``owner``, the output is freed when that node leaves or restarts, or has been dead
        for ``ShuffleConfig.owner_grace_s``. With a shared folder or a bucket's URI as ``store``,
        the rows are written there instead, and outlive this node.

        All outputs with the same ``memory_limit`` and ``spill_dir`` share that limit. Streams are
        read in a worker thread. A write that fails or is cancelled leaves nothing; it raises
        :class:`~laminar.errors.SpillError` if all spill folders are full.
        """
        return await self._require(self._retained).write(name, rows, WriteOptions(**options))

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
    ) -> ShuffleReader:
        """Read ``partitions``, by default all, of ``outputs`` on any nodes and in any stores.

        Rows come in the order of the handles, then of ``partitions``, then of writing. With
        ``part=(i, n)``, the read has only the ``i``-th of ``n`` equal ranges of these rows. All
        parts need the rows in one order: if an output is rewritten in another, read them all again.

        ``outputs`` may include copies of an output, which are read if its holder is gone. Reads
        with ``broadcast`` and equal arguments share one fetch of all rows, and their memory.

        ``schema`` converts the rows, if no value changes. It is required only if there may be no
        outputs, and ``store`` only if its URI has credentials, which handles do not contain. Raises
        :class:`~laminar.errors.PartitionerMismatchError` or :class:`~laminar.errors.SchemaError`
        if the outputs disagree. The reader raises :class:`~laminar.errors.OutputLostError`.
        """
        options = ReadOptions.of(outputs, partitions, schema, store, part, broadcast)
        return self._require(self._retained).read(options)

    @checks_arguments(outputs="pass handles that the dead worker holds")
    async def declare_dead(self, outputs: ShuffleOutput | Iterable[ShuffleOutput]) -> None:
        """Tell all nodes that the processes which hold ``outputs`` are dead.

        Running and later reads of any of their outputs then use a copy, or raise
        :class:`~laminar.errors.OutputLostError`, without waiting. A new process with the same node
        id is not affected. Stored outputs are ignored. This cannot be undone.
        """
        fetcher = self._require(self._retained).fetcher
        if processes := [output._process for output in as_handle_list(outputs) if output.node]:
            fetcher.declare_dead(processes)
            await publish_dead(self.kv, cast("Iterable[bytes]", fetcher.reads.dead))

    @takes_keywords(OutputKeywords)
    async def copy_output(
        self, output: ShuffleOutput, **options: Unpack[OutputKeywords]
    ) -> ShuffleOutput:
        """Fetch ``output``, keep a copy on this node or in ``store``, and return its handle.

        The copy has the same name, the same rows in the same order, and by default the same owner.
        Raises as a read and a write do.
        """
        return await self._require(self._retained).copy(output, WriteOptions(**options))

    @takes_keywords(OutputKeywords)
    async def merge_outputs(
        self, outputs: Iterable[ShuffleOutput], **options: Unpack[OutputKeywords]
    ) -> ShuffleOutput:
        """Combine ``outputs`` into one with contiguous partitions, on this node or in ``store``.

        A partition has its rows in the order of ``outputs``. The result has the name of the first
        output, and by default the owner of all. Outputs of other nodes are fetched first. All stay
        until they are dropped, but cannot be read together with the result; if that is lost, write
        its :attr:`~laminar.ShuffleOutput.sources` again. Raises as a read and a write do.
        """
        return await self._require(self._retained).merge(outputs, WriteOptions(**options))

    @checks_arguments()
    async def list_outputs(self, name: str | None = None) -> list[ShuffleOutput]:
        """The handles of this node's complete outputs, or of those with ``name``, oldest first."""
        return await self._require(self._retained).outputs(name)

    @checks_arguments(name="to drop one output, call drop_output")
    async def drop_shuffle(
        self, name: str, *, everywhere: bool = False, store: StorePath | None = None
    ) -> None:
        """Free this node's outputs of that ``name``, and fail those being written. Idempotent.

        With ``everywhere``, all current members free theirs too, as in :meth:`drop_outputs`. With
        ``store``, the shuffle's objects there are deleted too, also those of killed writers.
        """
        nodes = self._current_members() if everywhere else ()
        await self._require(self._retained).drop_shuffle(name, nodes, store)

    @checks_arguments()
    async def drop_output(self, output: ShuffleOutput) -> None:
        """Free one of this node's outputs, or a stored output. Idempotent."""
        await self._require(self._retained).drop_output(output)

    @checks_arguments()
    async def drop_outputs(
        self, outputs: ShuffleOutput | Iterable[ShuffleOutput], *, store: StorePath | None = None
    ) -> None:
        """Free ``outputs`` on their holders and in their stores, and wait for that. Idempotent.

        A holder that has left or died is skipped. If another holder cannot be reached, this raises
        :class:`~laminar.errors.RemoteError` after the others have freed their outputs. ``store`` is
        as in :meth:`read_shuffle`.
        """
        handles = with_credentials(as_handle_list(outputs), store)
        await self._require(self._retained).drop_outputs(handles)

    @property
    def kv(self) -> ClusterKv:
        """The keys of all nodes."""
        raise NotImplementedError("only a Node has a KV")

    def _current_members(self) -> list[NodeId]:
        raise NotImplementedError("only a Node knows the members of its cluster")

    def _require(self, part: _T | None) -> _T:
        if part is None:
            raise ClosedError("a Node must be used inside its `async with` block")
        return part
