"""The worker's side of the exchange: sends rows by key, and receives those of its partitions.

This module holds all of the job's use of :mod:`laminar.shuffle` on the data path. In-band markers,
which are batches without columns, identify the read that the following rows belong to.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from itertools import accumulate, pairwise
from typing import Final, TypeAlias

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from laminar.errors import (
    FanOutError,
    PeerRestartedError,
    RemoteError,
)
from laminar.model import NodeId
from laminar.partition.gather import Positions, gather_rows
from laminar.partition.hash_names import HashName
from laminar.partition.hash_partitioner import HashPartitioner, runs
from laminar.partition.hashing import VNodes
from laminar.partition.partitioner import Parts
from laminar.repartition.placement import owners, shares
from laminar.repartition.scheduler import Counts, Read
from laminar.shuffle.arrow.codec import concat
from laminar.shuffle.buffer.row_buffer import is_flat
from laminar.shuffle.exchange import Exchange
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.wire.messages import Data

CHANNEL: Final = "rows"

BEGINS: Final = b"begins"
ENDS: Final = b"ends"
SOURCE: Final = b"source"
"""Follows ``BEGINS`` if the read is not of the first input."""

TURN_ROWS: Final = 4096
"""A spread partition is distributed round-robin in chunks of this many rows."""

GATHER_ROWS: Final = 16_384
GATHER_PARTS_MIN: Final = 8
"""Small parts are gathered together and then copied apart: a copy has a far lower fixed cost."""

Arrival: TypeAlias = tuple[int, pa.RecordBatch]
"""The sending worker, and rows or a marker."""


def mark(kind: bytes, number: int) -> pa.RecordBatch:
    """A marker; ``number`` is the read (``BEGINS``), input (``SOURCE``) or row count (``ENDS``)."""
    schema = pa.schema([], metadata={kind: str(number).encode()})
    return pa.RecordBatch.from_arrays([], schema=schema)


def marked(batch: pa.RecordBatch) -> tuple[bytes, int] | None:
    """The kind and number of a marker; None for rows, which have columns."""
    if batch.num_columns or not batch.schema.metadata:
        return None
    ((kind, number),) = batch.schema.metadata.items()
    return kind, int(number)


class Router:
    """Splits batches by owner like its partitioner, but copies each part into its own buffers.

    Workers buffer the parts that they receive, and a slice would keep the rows of all other workers
    alive too.
    """

    def __init__(self, partitioner: HashPartitioner, spread: Sequence[int] = ()) -> None:
        self.nodes = partitioner.nodes
        self.partitioner = partitioner
        workers = len(self.nodes)
        everybody = np.tile(np.arange(workers), len(spread))
        self._owners = np.concatenate([partitioner.placement, everybody])
        self._shares = shares(0, partitioner.vnode_count, workers, spread)
        """For each spread partition, the number of its first share."""
        self._turns: dict[int, int] = {}
        """The row offset in each spread partition, which selects the next worker."""
        by_owner = np.argsort(self._owners, kind="stable")
        self._ranks = np.empty(len(self._owners), np.min_scalar_type(len(self._owners) - 1))
        self._ranks[by_owner] = np.arange(len(self._owners))
        self.to: set[int] = set()
        """The current receivers of rows and markers."""
        self._skip: npt.NDArray[np.int64] | None = None
        """By partition: the rows that remain to be skipped."""

    def begin(self, split: int, counts: Counts) -> None:
        """Start ``split``, skipping the first ``counts`` rows of each partition."""
        self._turns = dict.fromkeys(self._shares, split * TURN_ROWS)
        self._skip = None
        if counts:
            self._skip = np.zeros(len(self._owners), np.int64)
            self._skip[list(counts)] = list(counts.values())

    def check(self, schema: pa.Schema) -> None:
        """See :class:`~laminar.partition.partitioner.Partitioner`."""
        self.partitioner.check(schema)

    def split(self, batch: pa.RecordBatch) -> Parts:
        """The part of every owner that gets rows, in order of partition."""
        if not batch.num_columns:
            return [(owner, batch) for owner in sorted(self.to)]
        partitions = self.partitioner.vnodes(batch)
        for partition in self._shares:
            self._share_out(partition, partitions)
        order = np.argsort(self._ranks.take(partitions), kind="stable")
        if self._skip is not None:
            order = self._fresh(partitions, order, self._skip)
            partitions = partitions[order]
        rows = np.bincount(partitions, minlength=len(self._owners))
        counts = np.bincount(self._owners, rows, len(self.nodes)).astype(np.int64)
        wanted = {
            owner: order[start:stop]
            for owner, (start, stop) in enumerate(pairwise([0, *np.cumsum(counts).tolist()]))
            if stop > start and owner in self.to
        }
        return list(zip(wanted, _gathered(batch, list(wanted.values())), strict=True))

    def _share_out(self, partition: int, partitions: VNodes) -> None:
        """Distribute a partition's rows round-robin, independently of batch boundaries."""
        places = np.flatnonzero(partitions == partition)
        turns = (self._turns[partition] + np.arange(len(places))) // TURN_ROWS
        partitions[places] = self._shares[partition] + turns % len(self.nodes)
        self._turns[partition] += len(places)

    def _fresh(
        self, partitions: VNodes, order: Positions, skip: npt.NDArray[np.int64]
    ) -> Positions:
        """``order``, which is grouped by partition, without the skipped rows."""
        counts = np.bincount(partitions, minlength=len(skip))
        by_rank = np.argsort(self._ranks)
        starts = np.empty(len(skip), np.int64)
        starts[by_rank] = np.cumsum(counts[by_rank]) - counts[by_rank]
        ordered = partitions[order]
        fresh = np.arange(len(order)) - starts[ordered] >= skip[ordered]
        skip -= np.minimum(skip, counts)
        return order[fresh]


def _gathered(batch: pa.RecordBatch, parts: Sequence[Positions]) -> Iterator[pa.RecordBatch]:
    """The rows at each list of positions, copied into separate buffers."""
    together = GATHER_ROWS * len(parts) // max(1, sum(map(len, parts)))
    if min(together, len(parts)) < GATHER_PARTS_MIN or not is_flat(batch.schema):
        yield from (gather_rows(batch, positions) for positions in parts)
        return
    together = min(together, len(parts) // 4)  # bounds the temporary copy
    for first in range(0, len(parts), together):
        group = parts[first : first + together]
        rows = gather_rows(batch, np.concatenate(group))
        for start, stop in pairwise(accumulate(map(len, group), initial=0)):
            yield concat([rows.slice(start, stop - start)])


class Fabric:
    """This worker's endpoint of the exchange among all workers.

    ``peers`` has each worker's address (empty while it is being replaced) and incarnation, which
    keeps the messages of successive processes in a slot apart. ``unreachable`` is called with a
    worker and its incarnation when data to or from it is lost before its exit is reported. ``keys``
    has the key columns of each input, or none for a broadcast input.
    """

    def __init__(
        self,
        sender: ShuffleSender,
        receiver: ShuffleReceiver,
        peers: Sequence[tuple[str, int]],
        keys: Sequence[Sequence[str]],
        partitions: int,
        unreachable: Callable[[int, int, str], None],
        spread: Sequence[int] = (),
        hash_name: HashName = "laminar",
    ) -> None:
        self._nodes = [node_name(worker) for worker in range(len(peers))]
        self._lives = [life for _, life in peers]
        placement = owners(partitions, len(peers))
        self._sender = sender
        self._unreachable = unreachable
        self._partitioners = {
            source: HashPartitioner(
                by, self._nodes, partitions, placement=placement, hash=hash_name
            )
            for source, by in enumerate(keys)
            if by
        }
        self._router = Router(next(iter(self._partitioners.values())), spread)
        self._shares = shares(self._nodes.index(sender.local_id), partitions, len(peers), spread)
        self._exchange = Exchange(
            CHANNEL, sender=sender, receiver=receiver, partitioner=self._router
        )
        self._read = -1
        self._forgotten: dict[int, int] = {}
        """By lost worker: the first read that may be sent to its replacement."""
        for node, (address, _) in zip(self._nodes, peers, strict=True):
            if node == sender.local_id:
                continue
            if address:
                sender.register_peer(node, address)
            else:
                self._exchange.dismiss(node)

    def forget(self, worker: int, reads: int) -> None:
        """Stop sending to and receiving from a worker that has exited.

        Reads numbered below ``reads`` are not sent to its replacement.
        """
        self._forgotten[worker] = reads
        if self._read < reads:
            self._router.to.discard(worker)
        self._exchange.dismiss(self._nodes[worker])

    def readmit(self, worker: int, life: int, address: str) -> None:
        """Resume the exchange with the new incarnation of ``worker``."""
        self._lives[worker] = life
        self._sender.register_peer(self._nodes[worker], address)
        self._exchange.readmit(self._nodes[worker], life)

    async def begin(self, read: Read, source: int = 0) -> None:
        """Start ``read``: the following rows belong to it and go only to its receivers."""
        self._read = read.number
        self._router.to = {to for to in read.to if read.number >= self._forgotten.get(to, 0)}
        self._router.begin(read.split, read.skip)
        self._router.partitioner = self._partitioners[source]
        await self.send(mark(BEGINS, read.number))
        if source:
            await self.send(mark(SOURCE, source))

    async def send(self, batch: pa.RecordBatch) -> None:
        """Send each row to the owner of its partition; blocks under backpressure."""
        lives = list(self._lives)  # a peer may be replaced before the send fails
        try:
            await self._exchange.send(batch)
        except FanOutError as error:
            for node, failure in error.failures.items():
                self._lose(node, failure, lives)
        except RemoteError as error:
            for node in error.unsent:
                self._lose(node, error, lives)

    async def end(self, rows: int) -> None:
        """End the current read; ``rows`` is its row count over all receivers."""
        await self.send(mark(ENDS, rows))

    def _lose(self, node: str, error: Exception, lives: Sequence[int]) -> None:
        """Drop ``node`` from the read after a failed send, so it never sees the read complete."""
        if not isinstance(error, RemoteError):
            raise error
        worker = self._nodes.index(NodeId(node))
        self._router.to.discard(worker)
        self._unreachable(worker, lives[worker], str(error))

    async def __aiter__(self) -> AsyncIterator[Arrival]:
        """Yield received batches indefinitely. Iterate in a dedicated task."""
        while True:
            try:
                async for node, message in self._exchange:
                    if node is not None and isinstance(message, Data):
                        yield self._nodes.index(node), message.batch
            except PeerRestartedError:
                pass  # the coordinator knows, and orders the readmission
            except RemoteError as error:
                if not error.peer:
                    raise
                worker = self._nodes.index(NodeId(error.peer))
                self._unreachable(worker, self._lives[worker], str(error))

    def runs(self, batch: pa.RecordBatch, source: int = 0) -> list[tuple[int, int, int]]:
        """The runs of one partition in a received batch: ``(partition, start, stop)``."""
        found = runs(self._partitioners[source].vnodes(batch))
        if self._shares:
            return [(self._shares.get(one, one), start, stop) for one, start, stop in found]
        return found

    @property
    def bytes_sent(self) -> int:
        """Bytes sent to other workers so far, as they are on the wire."""
        return sum(link.bytes_sent for link in self._sender.statistics().peers.values())

    @property
    def waited_s(self) -> dict[int, float]:
        """Total seconds of backpressure, by receiver."""
        peers = self._sender.statistics().peers
        return {
            worker: round(sum(channel.blocked_s for channel in peers[node].channels.values()), 2)
            for worker, node in enumerate(self._nodes)
            if node in peers
        }


def node_name(worker: int) -> NodeId:
    """The node id of a worker."""
    return NodeId(f"worker-{worker}")
