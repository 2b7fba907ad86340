"""Peer tracker: exchanges liveness information between the connections and the membership.

Direct evidence makes failure detection fast and accurate: a peer that responds is alive, whatever
other nodes report. Conversely, only the membership knows that a peer died without ever connecting,
or has changed its address.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, closing

import anyio

from laminar.bus.bus import Bus
from laminar.cluster.gossip.member import MemberState
from laminar.cluster.kv import SHUFFLE_ADDR_KEY
from laminar.errors import NodeIdTakenError
from laminar.model import NodeId
from laminar.node.membership.evidence import Evidence, Silent
from laminar.node.membership.interface import Membership
from laminar.node.membership.suspicions import Suspicions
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
        receiver._members_alive = self._members_alive

    def _members_alive(self) -> dict[NodeId, bool]:
        running = MemberState.ALIVE, MemberState.SUSPECT
        return {
            node: member.state in running for node, member in self._membership.members().items()
        }

    async def run(self, interval_s: float, stop: Callable[[NodeIdTakenError], None]) -> None:
        """Run until cancelled; call ``stop`` when another process has this node's id."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._follow_connections, self._sender.watch_peers())
            tasks.start_soon(self._follow_connections, self._receiver.watch_peers())
            tasks.start_soon(self._listen, interval_s)
            tasks.start_soon(self._follow_addresses, stop)
            tasks.start_soon(self._follow_incarnations)

    async def _follow_connections(
        self, watch: AbstractAsyncContextManager[AsyncIterator[PeerEvent]]
    ) -> None:
        """Report the data plane's successful and failed connections to the membership."""
        membership = self._membership
        connected: set[NodeId] = set()
        async with watch as events:
            async for event in events:
                peer, state = event.peer, event.state
                # LOST directly after CONNECTED is a deliberate close, not a network failure.
                by_word = state is PeerState.LOST and peer in connected
                connected.discard(peer)
                if state is PeerState.CONNECTED:
                    connected.add(peer)
                    membership.reachable(peer, event.incarnation)
                elif state in (PeerState.DISCONNECTED, PeerState.LOST) and not by_word:
                    membership.unreachable(peer, event.incarnation)

    async def _listen(self, interval_s: float) -> None:
        """Periodically report the data plane's traffic and failed dials to the membership."""
        membership = self._membership
        while True:
            await anyio.sleep(interval_s)
            called = self._receiver.heard()
            for peer in self._evidence.active_peers(self._sender.heard(), called):
                membership.reachable(peer)
            undialable = [peer for peer in self._sender.dialled_in_vain() if peer not in called]
            for peer in undialable:
                membership.unreachable(peer)
            silent = self._silent.peers_to_probe(
                membership.members().values(), anyio.current_time()
            )
            for peer in self._bus.ask(peer for peer in silent if peer not in undialable):
                membership.reachable(peer)  # its host responds, even if all its threads are stalled

    async def _follow_addresses(self, stop: Callable[[NodeIdTakenError], None]) -> None:
        """Pass published addresses to the bus, and address changes to the sender."""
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
                    # Ignore an address left over from the previous incarnation.
                    published = published or event.value == self._addr
                    if published and event.value != self._addr:
                        stop(_taken(self._own, event.value))

    async def _follow_incarnations(self) -> None:
        """Notify the sender and receiver when a peer's incarnation ends.

        Exchanges wait for inputs that never connected: only the membership knows that they died.
        """
        async with anyio.create_task_group() as tasks, self._membership.watch_members() as members:
            with closing(Suspicions(self._bus, self._sender, self._receiver, tasks)) as suspicions:
                async for member in members:
                    if not member.state.gone:
                        self._sender.peer_restarted(member.node, member.incarnation)
                    if member.node != self._own:
                        suspicions.member_changed(member)


def _taken(node: NodeId, addr: str) -> NodeIdTakenError:
    return NodeIdTakenError(
        f"another live node has the id {node!r} and started later, at {addr}; this node is "
        "stopping. Node ids must be unique"
    )
