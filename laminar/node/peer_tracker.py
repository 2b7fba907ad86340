"""Peer tracker: what the connections see of other nodes, for the membership, and the reverse.

Direct evidence makes the membership quick and sure: who answers lives, whatever others say. And
only the membership knows who died without ever having connected, or lives elsewhere now.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager

import anyio

from laminar.bus.bus import Bus
from laminar.cluster.gossip.member import Member
from laminar.cluster.kv import SHUFFLE_ADDR_KEY
from laminar.errors import NodeIdTakenError
from laminar.model import Incarnation, NodeId
from laminar.node.evidence import Evidence, Silent
from laminar.node.membership import Membership
from laminar.shuffle.peer_events import PeerEvent, PeerState
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender


class PeerTracker:
    """Connects the parts of the node ``own``, which others reach at ``addr``."""

    def __init__(
        self,
        own: NodeId,
        addr: str,
        membership: Membership,
        bus: Bus,
        sender: ShuffleSender,
        receiver: ShuffleReceiver,
    ) -> None:
        self._own = own
        self._addr = addr
        self._membership = membership
        self._bus = bus
        self._sender = sender
        self._receiver = receiver
        self._evidence = Evidence()
        self._silent = Silent()

    async def run(self, interval_s: float, stop: Callable[[NodeIdTakenError], None]) -> None:
        """Go on until cancelled; call ``stop`` when another process has this node's id."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._follow_connections, self._sender.watch_peers())
            tasks.start_soon(self._follow_connections, self._receiver.watch_peers())
            tasks.start_soon(self._listen, interval_s)
            tasks.start_soon(self._follow_addresses, stop)
            tasks.start_soon(self._follow_lives)

    async def _follow_connections(
        self, watch: AbstractAsyncContextManager[AsyncIterator[PeerEvent]]
    ) -> None:
        """Tell the membership whom the data plane reached, and whom it could not."""
        membership = self._membership
        connected: set[NodeId] = set()
        async with watch as events:
            async for event in events:
                peer, state = event.peer, event.state
                # Who is lost out of a connection that worked was sent away, or went, by a word.
                by_word = state is PeerState.LOST and peer in connected
                connected.discard(peer)
                if state is PeerState.CONNECTED:
                    connected.add(peer)
                    membership.reachable(peer, event.incarnation)
                elif state in (PeerState.DISCONNECTED, PeerState.LOST) and not by_word:
                    membership.unreachable(peer, event.incarnation)

    async def _listen(self, interval_s: float) -> None:
        """Tell the membership of whom the data plane hears, and whom it calls in vain."""
        membership = self._membership
        while True:
            await anyio.sleep(interval_s)
            called = self._receiver.heard()
            for peer in self._evidence.look(self._sender.heard(), called):
                membership.reachable(peer)
            in_vain = [peer for peer in self._sender.dialled_in_vain() if peer not in called]
            for peer in in_vain:
                membership.unreachable(peer)
            silent = self._silent.look(membership.members().values(), anyio.current_time())
            for peer in self._bus.ask(peer for peer in silent if peer not in in_vain):
                membership.reachable(peer)  # busy, to the point that not even a thread gets on

    async def _follow_addresses(self, stop: Callable[[NodeIdTakenError], None]) -> None:
        """Tell the bus who is there, and the sender who is elsewhere than it was."""
        published = False
        async with self._membership.kv.watch(SHUFFLE_ADDR_KEY) as events:
            async for event in events:
                if event.key != SHUFFLE_ADDR_KEY:
                    continue
                if event.value is None:
                    self._bus.leave(event.node)
                    continue
                self._bus.join(event.node, event.value)
                self._sender.peer_moved(event.node, event.value)
                if event.node == self._own:
                    # What the last life left does not count.
                    published = published or event.value == self._addr
                    if published and event.value != self._addr:
                        stop(_taken(self._own, event.value))

    async def _follow_lives(self) -> None:
        """Tell both ends of the fabric whose last life is over.

        Exchanges wait for inputs that never connected: only the membership knows that they died.
        """
        lives: dict[NodeId, Incarnation] = {}
        async with self._membership.watch_members() as members:
            async for member in members:
                self._tell_of_life(member, lives)

    def _tell_of_life(self, member: Member, lives: dict[NodeId, Incarnation]) -> None:
        """``lives`` are those of the members that were alive until now, 0 if not known."""
        before = lives.pop(member.node, None)
        if member.state.gone:
            self._receiver.peer_died(member.node, member.incarnation)
            return
        lives[member.node] = member.incarnation
        self._sender.peer_restarted(member.node, member.incarnation)
        if before and before < member.incarnation and member.node != self._own:
            self._receiver.peer_died(member.node, before, restarted=True)


def _taken(node: NodeId, addr: str) -> NodeIdTakenError:
    return NodeIdTakenError(
        f"another live node has the id {node!r} and started later, at {addr}; this node is "
        "stopping. Node ids must be unique"
    )
