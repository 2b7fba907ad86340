"""Configurations and helpers for tests of senders, receivers and exchanges over real sockets."""

from dataclasses import dataclass, replace

from laminar.errors import Backpressure
from laminar.model import CheckpointBarrier, CheckpointId
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.partition.keyless_partitioners import CustomPartitioner
from laminar.shuffle.exchange.exchange import Exchange
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.wire.messages import Data
from tests.wiring import KIB, QUICK, NetworkSpy, numbered, rows_of

NODES = ("a", "b", "c")
BARRIER = CheckpointBarrier(CheckpointId(7))
SMALL = replace(QUICK, window_bytes=64 * KIB, target_frame_bytes=8 * KIB, coalesce_bytes=1)
SHORT_RECONNECT = replace(QUICK, reconnect_timeout_s=0.1)


@dataclass
class Node:
    sender: ShuffleSender | None
    receiver: ShuffleReceiver
    spy: NetworkSpy | None

    def exchange(self, nodes=NODES, name="orders", partitioner=None, **how):
        partitioner = partitioner or HashPartitioner(["row"], nodes)
        how.setdefault("sender", self.sender)
        return Exchange(name, receiver=self.receiver, partitioner=partitioner, **how)


def by_row(nodes):
    """Row n goes to node n modulo the number of nodes."""
    return CustomPartitioner(lambda batch: [n % len(nodes) for n in rows_of(batch)], nodes)


async def cluster(stack, names=NODES, config=QUICK):
    """Nodes that know one another, in one process, over real sockets."""
    nodes = {}
    for name in names:
        receiver = ShuffleReceiver.bind(name, config=config)
        nodes[name] = Node(None, await stack.enter_async_context(receiver), NetworkSpy())
    for name, node in nodes.items():
        sender = ShuffleSender(name, config=config, network=node.spy)
        node.sender = await stack.enter_async_context(sender)
        for other in nodes.values():
            sender.register_peer(other.receiver.local_id, other.receiver.local_addr)
    return nodes


def summarize(event):
    """An event as ``(peer, sorted rows or message)``."""
    peer, message = event
    return peer, sorted(rows_of(message.batch)) if isinstance(message, Data) else message


async def receive_rows(inbox, count):
    """The next ``count`` rows that arrive."""
    rows = []
    while len(rows) < count:
        _, message = await inbox.recv()
        rows += rows_of(message.batch)
    return rows


def fill(sender, peer, channel="default", row_bytes=KIB):
    """Send rows until there is no credit left; how many."""
    sent = 0
    while True:
        try:
            sender.try_send(peer, Data(numbered(sent, 1, row_bytes), channel))
        except Backpressure:
            return sent
        sent += 1
