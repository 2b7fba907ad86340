"""Suspicions: when the death of a member fails the exchanges that wait for it.

Invariant: an outage shorter than ``reconnect_timeout_s`` fails nothing. The membership calls a node
dead after a few seconds of silence, which the network causes too. So a death counts at once only
with proof: the node has left, its host refuses connections, or another process has its id.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from math import ceil

import anyio
from anyio.abc import TaskGroup

from laminar.bus.bus import Bus
from laminar.cluster.gossip.member import Member, MemberState
from laminar.model import Incarnation, NodeId, is_restart
from laminar.node.membership.member_table import UNKNOWN
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender


@dataclass(slots=True)
class _Suspect:
    """A member that was called dead."""

    incarnation: Incarnation
    channels: frozenset[str]
    """The exchanges that waited for it then. Later ones may wait for its successor."""
    lent_addr: str | None
    """The address that the sender was given, in case discovery forgets the member meanwhile."""
    has_returned: bool = False
    scope: anyio.CancelScope = field(default_factory=anyio.CancelScope)


class Suspicions:
    """Reports the end of a member's process to ``receiver``, with its timers in ``tasks``."""

    def __init__(
        self, bus: Bus, sender: ShuffleSender, receiver: ShuffleReceiver, tasks: TaskGroup
    ) -> None:
        self._bus, self._sender, self._receiver, self._tasks = bus, sender, receiver, tasks
        self._running: dict[NodeId, Incarnation] = {}
        """The members that are not gone."""
        self._suspects: dict[NodeId, _Suspect] = {}
        receiver._is_suspect = self._is_suspect

    def _is_suspect(self, node: NodeId, channel: str) -> bool:
        suspect = self._suspects.get(node)
        return suspect is not None and not suspect.has_returned and channel in suspect.channels

    def member_changed(self, member: Member) -> None:
        """Handle the new state of another node."""
        node, incarnation = member.node, member.incarnation
        before = self._running.pop(node, None)
        if not member.state.gone:
            self._running[node] = incarnation
            self._note_running(node, incarnation, before)
        elif incarnation == UNKNOWN:
            return  # it may yet start: see input_timeout_s
        elif member.state is MemberState.LEFT:
            self._clear(node)
            self._receiver.peer_died(node, incarnation)
        elif before is not None or node not in self._suspects:
            self._suspect(node, incarnation)

    def close(self) -> None:
        """Give the sender all addresses: it may deliver its last rows through an outage."""
        for node in self._running:
            self._lend_address(node)

    def _lend_address(self, node: NodeId) -> str | None:
        """Register the address of ``node`` with the sender, unless the caller has one there."""
        addr = self._bus.address_of(node)
        if addr is None or node in self._sender._addresses:
            return None
        self._sender._addresses[node] = addr
        return addr

    def _note_running(self, node: NodeId, incarnation: Incarnation, before: int | None) -> None:
        suspect = self._suspects.get(node)
        if before and is_restart(before, incarnation):
            self._receiver.peer_died(node, before, restarted=True)
        elif suspect is not None and not suspect.has_returned:
            if is_restart(suspect.incarnation, incarnation):
                self._report(node, suspect, restarted=True)
            suspect.has_returned = True

    def _suspect(self, node: NodeId, incarnation: Incarnation) -> None:
        self._clear(node)
        channels = self._receiver._inboxes.awaiting(node, incarnation)
        self._suspects[node] = suspect = _Suspect(incarnation, channels, self._lend_address(node))
        self._tasks.start_soon(self._confirm, node, suspect)

    async def _confirm(self, node: NodeId, suspect: _Suspect) -> None:
        """Wait for proof, or as long as a node may need to return after the longest outage."""
        config, addr = self._sender.config, self._bus.address_of(node)
        pause_s = config.backoff_max_s
        with suspect.scope:
            # Counted in steps, so that a stall of this process does not count against the member.
            for _ in range(ceil(min(config.reconnect_timeout_s / pause_s, 2**62)) + 2):
                next_at = anyio.current_time() + pause_s
                is_awaited = suspect.channels and not suspect.has_returned
                with anyio.CancelScope(deadline=next_at):
                    if is_awaited and addr is not None and await self._bus.is_refused(node, addr):
                        break
                await anyio.sleep_until(next_at)
            if not suspect.has_returned:
                self._report(node, suspect, restarted=False)
            self._clear(node)

    def _report(self, node: NodeId, suspect: _Suspect, *, restarted: bool) -> None:
        self._receiver._report_death(node, suspect.incarnation, restarted, suspect.channels)

    def _clear(self, node: NodeId) -> None:
        if (suspect := self._suspects.pop(node, None)) is not None:
            suspect.scope.cancel()
            if suspect.lent_addr and self._sender._addresses.get(node) == suspect.lent_addr:
                del self._sender._addresses[node]
