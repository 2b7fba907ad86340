"""Checks the invariants of every credit window from outside."""

from collections import Counter
from collections.abc import Callable, Mapping

from laminar.shuffle.exchange.exchange import Exchange
from laminar.shuffle.inbound.items import Arrived
from laminar.shuffle.inbound.session import InboundSession
from laminar.shuffle.outbound.session import OutboundSession, State
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender

HARMLESS_DROPS = {"handshake", "timeout", "silent", "round", "incarnation"}
"""Drop reasons that network faults alone can cause."""

METADATA_BYTES_MAX = 1600
"""What a frame of the ledger's schemas has beside its rows, with the schema itself."""


class WindowMonitor:
    """Compares the windows of both ends with what is really held."""

    def __init__(
        self,
        senders: Mapping[str, ShuffleSender],
        receivers: Mapping[str, ShuffleReceiver],
        fail: Callable[[str, str], None],
        fired: Counter[str],
    ) -> None:
        self._fired = fired
        self._senders = senders
        self._receivers = receivers
        self._fail = fail
        self.exchanges: dict[str, Exchange] = {}
        """By node; what they hold back counts too."""
        self._events = 0
        self.sessions: dict[tuple[str, str], set[tuple[int, int, int]]] = {}
        """By receiver and sender: the incarnations of every session seen."""

    def check_next(self) -> None:
        """Check one node per event, round-robin."""
        self._events += 1
        names = tuple(self._receivers)
        if names:
            self._check_node(names[self._events % len(names)])

    def check_all(self) -> None:
        for name in self._receivers:
            self._check_node(name)

    def _check_node(self, name: str) -> None:
        receiver, sender = self._receivers[name], self._senders.get(name)
        drops = set(receiver.drops) - HARMLESS_DROPS
        if drops:
            self._fail("honest peers", f"{name} disconnected a peer for {drops}")
        self._check_inboxes(name, receiver)
        for session in receiver._peers.sessions.values():
            incarnations = (receiver._incarnation, session.incarnation, session.since)
            self.sessions.setdefault((name, session.peer), set()).add(incarnations)
            for channel in session.channels.values():
                window = channel.window
                one = window.received - window.consumed - window.held_control <= 1
                where = f"{session.peer}->{name}/{channel.name}"
                self._check(where, "held", window.held_bytes, window.window_bytes, one)
                self._check(where, "held", window.held_control, window.control_frames, False)
        if sender is not None:
            for link in sender._links.values():
                self._check_session(name, link.session)

    def _check_session(self, name: str, session: OutboundSession) -> None:
        scheduler = session.scheduler
        if scheduler.bytes_sent < scheduler.bytes_unencoded:
            self._fired["compression"] = 1
        receiver = self._receivers.get(session.peer)
        inbound = receiver._peers.sessions.get(name) if receiver is not None else None
        established = inbound is not None and session.state is State.OPEN
        if not established or (inbound.incarnation, inbound.round) != (
            session.incarnation,
            session.round,
        ):
            inbound = None  # the handshake has not completed yet
        for channel in session._by_number.values():
            window = channel.window
            where = f"{name}->{session.peer}/{channel.name}"
            if window.granted:
                self._fired["grant"] = 1
            in_flight = len(window.retained) - len(window.unsent)
            one = in_flight - window.inflight_control <= 1
            self._check(where, "in flight", window.inflight_bytes, window.window_bytes, one)
            if window.inflight_control < 0 or window.retained_control < window.inflight_control:
                self._fail("credit", f"{where}: {window.inflight_control} controls in flight")
            if window.retained and window.retained[0].sequence != window.consumed + 1:
                self._fail("credit", f"{where}: does not hold what follows {window.consumed}")
            # Frames may have been queued before the peer announced its window, and a batch is
            # admitted by the size of its rows.
            rows = window.retained_bytes - METADATA_BYTES_MAX * len(window.retained)
            data_frames = len(window.retained) - window.retained_control
            if rows > session._config.window_bytes and data_frames > 1:
                self._fail("memory", f"{where}: {window.retained_bytes} bytes retained")
            if inbound is not None:
                self._compare(where, window.consumed, inbound, channel.name)

    def _compare(self, where: str, released: int, inbound: InboundSession, name: str) -> None:
        channel = inbound.channels.get(name)
        if channel is None:
            return  # all of it was consumed, or it has yet to be opened
        if released > channel.window.consumed:
            self._fail(
                "credit",
                f"{where}: {released} released, but {channel.window.consumed} were consumed",
            )

    def _check_inboxes(self, name: str, receiver: ShuffleReceiver) -> None:
        """The frames queued in the inboxes match the windows' accounting."""
        waiting: dict[object, list[int]] = {}
        items = [item for inbox in receiver._inboxes for item in inbox._queue]
        if name in self.exchanges:
            for source in self.exchanges[name]._aligner._live.values():
                items += [item for item, _ in source.held]
        for item in items:
            if isinstance(item, Arrived):
                channel, frame = item
                tally = waiting.setdefault(channel, [0, 0])
                tally[0] += 1
                tally[1] += len(frame.body) if frame.kind == 1 else 0
        for session in receiver._peers.sessions.values():
            for channel in session.channels.values():
                frames, held = waiting.get(channel, (0, 0))
                window = channel.window
                if (window.received - window.consumed, window.held_bytes) != (frames, held):
                    self._fail(
                        "memory",
                        f"{session.peer}->{name}/{channel.name}: {frames} frames of {held} bytes "
                        f"wait, not {window.received - window.consumed} of {window.held_bytes}",
                    )

    def _check(self, where: str, what: str, amount: int, limit: int, alone: bool) -> None:
        if amount < 0:
            self._fail("credit", f"{where}: {amount} bytes {what}")
        if amount > limit and not alone:
            self._fail("memory", f"{where}: {amount} {what}, the limit is {limit}")
