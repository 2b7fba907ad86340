"""The worker's side of the exchange: sends deliveries to the other workers, and receives theirs.

This module holds all of the job's use of :mod:`laminar.shuffle` on the data path.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

import pyarrow as pa

from laminar.errors import FanOutError, PeerRestartedError, RemoteError
from laminar.model import NodeId
from laminar.partition.partitioner import Parts
from laminar.repartition.scheduler import Read
from laminar.repartition.worker.deliveries import Delivery, decode
from laminar.shuffle.exchange.exchange import Exchange
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.wire.messages import Data

CHANNEL: Final = "rows"


class _Addressed:
    """A partitioner for batches that are already split: the sending task names the node."""

    destination: Final = ContextVar[int]("destination")

    def __init__(self, nodes: Sequence[NodeId]) -> None:
        self.nodes = tuple(nodes)

    def check(self, schema: pa.Schema) -> None:
        """Accept any schema."""

    def split(self, batch: pa.RecordBatch) -> Parts:
        return [(self.destination.get(), batch)]


class Fabric:
    """This worker's endpoint of the exchange among all workers.

    ``peers`` has each worker's address (empty while it is being replaced) and incarnation, which
    keeps the messages of successive processes in a slot apart. ``unreachable`` is called with a
    worker and its incarnation when data to or from it is lost before its exit is reported.
    """

    def __init__(
        self,
        sender: ShuffleSender,
        receiver: ShuffleReceiver,
        peers: Sequence[tuple[str, int]],
        unreachable: Callable[[int, int, str], None],
    ) -> None:
        self._nodes = [node_name(worker) for worker in range(len(peers))]
        self._numbers = {node: worker for worker, node in enumerate(self._nodes)}
        self._incarnations = [incarnation for _, incarnation in peers]
        self._sender = sender
        self._unreachable = unreachable
        self._exchange = Exchange(
            CHANNEL, sender=sender, receiver=receiver, partitioner=_Addressed(self._nodes)
        )
        self._receivers: dict[int, set[int]] = {}
        """By read in progress: the workers that still get its rows."""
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
        self._drop(worker)
        self._exchange.dismiss(self._nodes[worker])

    def readmit(self, worker: int, incarnation: int, address: str) -> None:
        """Resume the exchange with the new incarnation of ``worker``."""
        self._incarnations[worker] = incarnation
        self._sender.register_peer(self._nodes[worker], address)
        self._exchange.readmit(self._nodes[worker], incarnation)

    @contextmanager
    def receivers(self, read: Read) -> Iterator[set[int]]:
        """The receivers of ``read`` while it is in progress; a lost one is removed from the set."""
        receivers = {to for to in read.to if read.number >= self._forgotten.get(to, 0)}
        self._receivers[read.number] = receivers
        try:
            yield receivers
        finally:
            del self._receivers[read.number]

    async def send(self, worker: int, batch: pa.RecordBatch) -> None:
        """Send an encoded delivery to another worker; blocks under backpressure."""
        incarnation = self._incarnations[worker]  # it may be replaced before the send fails
        _Addressed.destination.set(worker)
        try:
            await self._exchange.send(batch)
        except FanOutError as error:
            (failure,) = error.failures.values()
            if not isinstance(failure, RemoteError):
                raise failure from None
            self._lose(worker, incarnation, failure)
        except RemoteError as error:
            self._lose(worker, incarnation, error)

    def _lose(self, worker: int, incarnation: int, error: RemoteError) -> None:
        # A replacement's reads have lost nothing, and would never be repeated.
        if incarnation == self._incarnations[worker]:
            self._drop(worker)
        self._unreachable(worker, incarnation, str(error))

    def _drop(self, worker: int) -> None:
        """Remove ``worker`` from all reads in progress, so that it never sees them complete."""
        for receivers in self._receivers.values():
            receivers.discard(worker)

    async def __aiter__(self) -> AsyncIterator[tuple[int, Delivery]]:
        """Yield each delivery with its sender, indefinitely. Iterate in a dedicated task."""
        while True:
            try:
                async for node, message in self._exchange:
                    if node is not None and isinstance(message, Data):
                        for delivery in decode(message.batch):
                            yield self._numbers[node], delivery
            except PeerRestartedError:
                pass  # the coordinator knows, and orders the readmission
            except RemoteError as error:
                if not error.peer:
                    raise
                worker = self._numbers[NodeId(error.peer)]
                self._unreachable(worker, self._incarnations[worker], str(error))

    def traffic(self) -> tuple[int, int, dict[int, float]]:
        """Bytes sent as on the wire and before encoding, and seconds of backpressure by peer."""
        peers = self._sender.statistics().peers
        waited_s = {
            self._numbers[node]: round(
                sum(channel.blocked_s for channel in link.channels.values()), 2
            )
            for node, link in peers.items()
        }
        sent = sum(link.bytes_sent for link in peers.values())
        return sent, sum(link.bytes_unencoded for link in peers.values()), waited_s


def node_name(worker: int) -> NodeId:
    """The node id of a worker."""
    return NodeId(f"worker-{worker}")


def worker_number(node: NodeId) -> int:
    """The inverse of :func:`node_name`."""
    return int(node.removeprefix("worker-"))
