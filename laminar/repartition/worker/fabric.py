"""The worker's side of the fabric: rows go in by key, rows of the own partitions come out.

All that the job uses of :mod:`laminar.shuffle` while rows flow is in this module. Between the rows
travel marks, batches without columns: they say of which read the rows behind them are.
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
"""Of a partition that is shared out, so many rows go to one worker, and then to the next."""

GATHER_ROWS: Final = 16_384
GATHER_PARTS_MIN: Final = 8
"""Small parts are gathered together and then copied apart: a copy has a far lower fixed cost."""

Arrival: TypeAlias = tuple[int, pa.RecordBatch]
"""The worker it comes from, and rows or a mark."""


def mark(kind: bytes, number: int) -> pa.RecordBatch:
    """What stands before the rows of read ``number``, or behind them: there are so many."""
    schema = pa.schema([], metadata={kind: str(number).encode()})
    return pa.RecordBatch.from_arrays([], schema=schema)


def marked(batch: pa.RecordBatch) -> tuple[bytes, int] | None:
    """The kind and the number of a mark; None for rows, which have columns."""
    if batch.num_columns or not batch.schema.metadata:
        return None
    ((kind, number),) = batch.schema.metadata.items()
    return kind, int(number)


class Router:
    """Splits batches by owner like its partitioner, but gives every part memory of its own.

    Workers hold on to what arrives; a part that is a slice of all the rows would hold on to
    the rows of all other workers too.
    """

    def __init__(self, partitioner: HashPartitioner, spread: Sequence[int] = ()) -> None:
        self.nodes = partitioner.nodes
        self.partitioner = partitioner
        workers = len(self.nodes)
        everybody = np.tile(np.arange(workers), len(spread))
        self._owners = np.concatenate([partitioner.placement, everybody])
        self._shares = shares(0, partitioner.vnode_count, workers, spread)
        """For each partition that all workers have a share of, the number of the first one."""
        self._turns: dict[int, int] = {}
        """Rows of each of those so far, which decide whose turn it is."""
        by_owner = np.argsort(self._owners, kind="stable")
        self._ranks = np.empty(len(self._owners), np.min_scalar_type(len(self._owners) - 1))
        self._ranks[by_owner] = np.arange(len(self._owners))
        self.to: set[int] = set()
        """Who gets anything, marks included."""
        self._skip: npt.NDArray[np.int64] | None = None
        """How many rows of each partition are yet to be left out."""

    def begin(self, split: int, counts: Counts) -> None:
        """The next rows are of that split; leave out the first ones, so many of each partition."""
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
        """Deal the rows of a partition out to all workers, however batches are cut."""
        places = np.flatnonzero(partitions == partition)
        turns = (self._turns[partition] + np.arange(len(places))) // TURN_ROWS
        partitions[places] = self._shares[partition] + turns % len(self.nodes)
        self._turns[partition] += len(places)

    def _fresh(
        self, partitions: VNodes, order: Positions, skip: npt.NDArray[np.int64]
    ) -> Positions:
        """``order``, by partition, without the rows that are left out."""
        counts = np.bincount(partitions, minlength=len(skip))
        by_rank = np.argsort(self._ranks)
        starts = np.empty(len(skip), np.int64)
        starts[by_rank] = np.cumsum(counts[by_rank]) - counts[by_rank]
        ordered = partitions[order]
        fresh = np.arange(len(order)) - starts[ordered] >= skip[ordered]
        skip -= np.minimum(skip, counts)
        return order[fresh]


def _gathered(batch: pa.RecordBatch, parts: Sequence[Positions]) -> Iterator[pa.RecordBatch]:
    """The rows at each list of positions, in memory of their own."""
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
    """One exchange among all workers, of which this process is one.

    ``peers`` has for each worker where it listens, or nothing if it is being replaced, and its
    life: which process of its place it is. That is its incarnation, too, so nothing of one life is
    taken for that of another. ``unreachable`` is told of a worker and its life when something sent
    to it, or by it, is lost though nobody has said that its process ended. ``keys`` has the key
    columns of each input, or none for an input that is broadcast.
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
        """Workers that were lost, and the first read that may go to the next process there."""
        for node, (address, _) in zip(self._nodes, peers, strict=True):
            if node == sender.local_id:
                continue
            if address:
                sender.register_peer(node, address)
            else:
                self._exchange.dismiss(node)

    def forget(self, worker: int, reads: int) -> None:
        """Send nothing more to a worker, and take nothing more of it; it has ended.

        Reads with numbers below ``reads`` are not for the next process in its place.
        """
        self._forgotten[worker] = reads
        if self._read < reads:
            self._router.to.discard(worker)
        self._exchange.dismiss(self._nodes[worker])

    def readmit(self, worker: int, life: int, address: str) -> None:
        """There is a new process in that place: send to it, and take what it sends."""
        self._lives[worker] = life
        self._sender.register_peer(self._nodes[worker], address)
        self._exchange.readmit(self._nodes[worker], life)

    async def begin(self, read: Read, source: int = 0) -> None:
        """What is sent from now on is of this read, and for those whom it names."""
        self._read = read.number
        self._router.to = {to for to in read.to if read.number >= self._forgotten.get(to, 0)}
        self._router.begin(read.split, read.skip)
        self._router.partitioner = self._partitioners[source]
        await self.send(mark(BEGINS, read.number))
        if source:
            await self.send(mark(SOURCE, source))

    async def send(self, batch: pa.RecordBatch) -> None:
        """Ship every row to the worker that owns its partition; waits for room."""
        lives = list(self._lives)  # to which it goes, whoever is there when it has failed
        try:
            await self._exchange.send(batch)
        except FanOutError as error:
            for node, failure in error.failures.items():
                self._lose(node, failure, lives)
        except RemoteError as error:
            for node in error.unsent:
                self._lose(node, error, lives)

    async def end(self, rows: int) -> None:
        """That was all of the read: ``rows``, for all workers together."""
        await self.send(mark(ENDS, rows))

    def _lose(self, node: str, error: Exception, lives: Sequence[int]) -> None:
        """Some rows did not get to ``node``: it must not take the others for all of the split."""
        if not isinstance(error, RemoteError):
            raise error
        worker = self._nodes.index(NodeId(node))
        self._router.to.discard(worker)
        self._unreachable(worker, lives[worker], str(error))

    async def __aiter__(self) -> AsyncIterator[Arrival]:
        """What arrives, without end. To be iterated in a task of its own."""
        while True:
            try:
                async for node, message in self._exchange:
                    if node is not None and isinstance(message, Data):
                        yield self._nodes.index(node), message.batch
            except PeerRestartedError:
                pass  # the job's process knows, and says when to readmit it
            except RemoteError as error:
                if not error.peer:
                    raise
                worker = self._nodes.index(NodeId(error.peer))
                self._unreachable(worker, self._lives[worker], str(error))

    def runs(self, batch: pa.RecordBatch, source: int = 0) -> list[tuple[int, int, int]]:
        """The stretches of one partition in an arrived batch: ``(partition, start, stop)``."""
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
        """For how long rows have waited for room at other workers, in sum."""
        peers = self._sender.statistics().peers
        return {
            worker: round(sum(channel.blocked_s for channel in peers[node].channels.values()), 2)
            for worker, node in enumerate(self._nodes)
            if node in peers
        }


def node_name(worker: int) -> NodeId:
    """The node id of a worker."""
    return NodeId(f"worker-{worker}")
