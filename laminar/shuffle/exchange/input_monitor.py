"""Input monitor: finds the inputs of an exchange that will never open their channel.

An open channel reports its own failure. An input without a channel is *silent*: it may be late, it
may have closed the exchange before this process started, or it may have left. The monitor opens an
empty channel to each silent input, the *probe*. A node that has closed the exchange answers with
STOP, and a node that is not running does not connect.
"""

from __future__ import annotations

import logging
from contextlib import suppress

import anyio

from laminar.errors import ClosedError, PeerUnreachableError, UnknownPeerError
from laminar.model import NodeId
from laminar.shuffle.exchange.absence import Absences, Presence
from laminar.shuffle.exchange.output import ExchangeOutput
from laminar.shuffle.inbound.inbox import Inbox
from laminar.shuffle.inbound.inbox_registry import dropped_error
from laminar.shuffle.inbound.items import label
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender

_log = logging.getLogger("laminar.shuffle.exchange")


class InputMonitor:
    """Watches the inputs that ``inbox`` expects, from the time that its consumer first waits."""

    def __init__(
        self, sender: ShuffleSender, receiver: ShuffleReceiver, inbox: Inbox, output: ExchangeOutput
    ) -> None:
        self._sender, self._receiver = sender, receiver
        self._inbox, self._output, self._channel = inbox, output, output.channel
        self._absences = Absences(receiver.config)
        self._ignored: set[NodeId] = set()
        self._probed: set[NodeId] = set()
        self._scope: anyio.CancelScope | None = None

    def start(self) -> None:
        """Begin to watch, in the task group of the receiver. Idempotent."""
        if self._scope is None:
            self._scope = anyio.CancelScope()
            self._receiver._start_task(self._run, self._scope)

    def ignore(self, peer: NodeId) -> None:
        """Stop watching ``peer``, which has closed the exchange or is supervised by the caller."""
        self._ignored.add(peer)
        self._close_probe(peer)

    def postpone(self, peer: NodeId) -> None:
        """Restart the timeout of ``peer``: a send will raise its failure, with the unsent rows."""
        self._absences.restart(peer)

    def close(self) -> None:
        """Stop watching, and close all probes."""
        if self._scope is not None:
            self._scope.cancel()
        for peer in sorted(self._probed):
            self._close_probe(peer)

    def _close_probe(self, peer: NodeId) -> None:
        if peer in self._probed:
            self._probed.remove(peer)
            self._sender.close_channel(peer, self._channel)

    async def _run(self, scope: anyio.CancelScope) -> None:
        with scope:
            while self._inbox.expected:
                await anyio.sleep(self._absences.interval_s)
                self._report_drops()
                async with anyio.create_task_group() as tasks:
                    for peer in self._silent_inputs():
                        tasks.start_soon(self._probe, peer)
                self._report_absences()

    def _silent_inputs(self) -> list[NodeId]:
        silent = {
            peer
            for peer in self._inbox.expected.keys() - self._ignored
            if not self._receiver._peers.has_channel(peer, self._channel)
        }
        if silent:  # an input may have left after its end, which the consumer has yet to reach
            silent -= {label(item).peer for item in self._inbox._items()}
        return sorted(silent)

    async def _probe(self, peer: NodeId) -> None:
        """Keep a channel open to ``peer``. If it has no address, the next check tries again."""
        with (
            anyio.move_on_after(self._absences.interval_s),
            suppress(UnknownPeerError, ClosedError),
        ):
            link = await self._sender._open(peer)
            if self._output.closed or peer in self._ignored:
                return
            if link.session.table.can_open(self._channel):
                if self._output.may_send_to(peer):
                    await self._output.open_channel(peer)
                else:
                    link.session.open_probe(self._channel)
                    self._probed.add(peer)
            link.session.announce_again(self._channel)
            link.wake_writer()

    def _report_drops(self) -> None:
        """Fail the inputs whose rows were dropped so long ago that no notice is left."""
        for peer in self._silent_inputs():
            if self._receiver._inboxes.dropped.may_contain(self._channel, peer):
                self._inbox.put_gone([self._channel], peer, dropped_error(self._channel, peer))
                self._close_probe(peer)

    def _report_absences(self) -> None:
        silent = self._silent_inputs()
        members = self._receiver._members_alive() if silent else {}
        presences = {peer: self._presence(peer, members.get(peer)) for peer in silent}
        expired, unknown = self._absences.check(presences)
        for peer in unknown:
            _log.warning(
                "exchange %r waits for input %s, which has not connected and has no known address: "
                "check its id, or set input_timeout_s to limit the wait",
                self._channel,
                peer,
            )
        for peer in expired:
            link = self._sender._links.get(peer)
            detail = f" ({link.last_error})" if link and link.last_error else ""
            error = PeerUnreachableError(
                f"peer {peer} has not opened {self._channel!r}, and was unreachable for "
                f"{self._absences.timeout_s:g} s{detail}: it has left or has not started. Raise "
                "input_timeout_s to wait longer",
                peer=peer,
            )
            self._inbox.put_gone([self._channel], peer, error)
            self._close_probe(peer)

    def _presence(self, peer: NodeId, member_alive: bool | None) -> Presence:
        link = self._sender._links.get(peer)
        if member_alive or self._receiver.is_alive(peer) or (link and link.busy):
            return Presence.RUNNING
        has_own_timeout = self._receiver.config.input_timeout_s is not None
        if not has_own_timeout and self._receiver._is_suspect(peer, self._channel):
            return Presence.RUNNING  # until the node confirms its death, with a clearer error
        if link or member_alive is not None or peer in self._receiver._peer_states:
            return Presence.ABSENT
        return Presence.UNKNOWN
