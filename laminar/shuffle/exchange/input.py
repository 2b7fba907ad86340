"""The receiving half of an exchange: turns the items of its inbox into aligned events."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf

import anyio

from laminar.config import ShuffleConfig
from laminar.errors import ConfigError, PeerLostError, ProtocolError, RemoteError
from laminar.model import CheckpointId, NodeId
from laminar.partition.fingerprint import Fingerprint
from laminar.shuffle.aligner import Aligned, BarrierAligner
from laminar.shuffle.exchange.completeness import Completeness
from laminar.shuffle.exchange.outbound_losses import OutboundLosses
from laminar.shuffle.exchange.overtaking import Overtaken, overtake
from laminar.shuffle.exchange.roles import Roles
from laminar.shuffle.inbound.inbox import Inbox
from laminar.shuffle.inbound.items import Gone, Item, label, origin_of
from laminar.shuffle.network_memory import UNLIMITED
from laminar.wire.messages import Close, Data, End

_log = logging.getLogger("laminar.shuffle.exchange")


@dataclass(eq=False)
class ExchangeInput:
    """Feeds the aligner from the inbox."""

    channel: str
    _inbox: Inbox
    _aligner: BarrierAligner[Item]
    _roles: Roles
    _completeness: Completeness
    _losses: OutboundLosses
    _check_fingerprint: Callable[[NodeId, Fingerprint], None]
    _config: ShuffleConfig
    events: deque[Aligned] = field(default_factory=deque)
    """Events that the aligner has emitted and that are not yet delivered."""
    _stranger_reported: bool = False
    _logged_stall: float | None = None
    """The start of the last alignment that was logged."""

    def check_stall(self) -> float:
        """Log a stalled alignment once; return the time of the next check."""
        since, after_s = self._aligner.aligning_since, self._config.stall_warning_s
        if since is None or since == self._logged_stall:
            return inf
        if anyio.current_time() < since + after_s:
            return since + after_s
        self._logged_stall, state = since, self._aligner.statistics()
        _log.warning(
            "exchange %r on %s has waited %g s for barrier %s from %s: that input has not sent "
            "it, or it is queued behind rows for a slow consumer. Every input must send every "
            "barrier; abort() abandons the checkpoint",
            self.channel,
            self._completeness.local,
            after_s,
            state.aligning,
            ", ".join(sorted(state.missing)),
        )
        return inf

    def check_reruns(self) -> None:
        """Raise if an input that waits for nothing from here has restarted and sends again."""
        nodes, inputs = self._roles.destinations, self._aligner.inputs
        if len(nodes) == 1:
            return  # no other node can have the rows of another run
        queued = self._queued_incarnations()
        for peer in sorted(inputs - nodes if self._roles.is_input else inputs):
            newest = max(queued.get(peer, 0), self._completeness.input_incarnation(peer))
            self._completeness.check_rerun(peer, newest)

    def _queued_incarnations(self) -> dict[NodeId, int]:
        """The newest incarnation of each peer that has unconsumed frames here."""
        newest: dict[NodeId, int] = {}
        for origin in filter(None, map(origin_of, self._inbox._items())):
            session = origin.session
            newest[session.peer] = max(session.incarnation, newest.get(session.peer, 0))
        return newest

    def next_event(self) -> Aligned | None:
        """The next aligned message, or ``None`` if there is none yet."""
        while not self.events:
            turn = self._aligner.take()
            if turn is not None:
                event = self._consume(*turn)
                if event is not None:
                    return event
            elif self._aligner.done or self._inbox.empty:
                return None
            else:
                self.fetch()
        return self.events.popleft()

    def fetch(self) -> None:
        """Move the next item from the inbox to the aligner."""
        item = self._inbox.fetch()
        if item is None:
            return
        about = label(item)
        if self._aligner.put(about.peer, item, about.size, last=about.last):
            return
        sent = self.refuse(item) or (isinstance(item, Gone) and item.dropped)
        if sent and about.peer not in self._aligner.inputs and not self._stranger_reported:
            raise self._stranger_error(about.peer)

    def overtake(self, checkpoint: CheckpointId) -> Overtaken | None:
        """Queue the barrier of ``checkpoint`` as an event; ``None`` until all inputs sent it."""
        config = self._config
        share = (config.network_budget_bytes or UNLIMITED) // max(1, len(self._aligner.inputs))
        early_bytes = min(config.window_bytes, share)
        while not self._inbox.empty:
            self.fetch()
        now = anyio.current_time()
        overtaken = overtake(self._aligner, checkpoint, config.piece_bytes, early_bytes, now)
        if overtaken is not None:
            self.events += overtaken[0]
            self._inbox.wake()
        return overtaken

    def dismiss(self, peer: NodeId) -> None:
        """Stop waiting for the input ``peer``, and discard its queued items."""
        events, refused = self._aligner.dismiss(peer, anyio.current_time())
        self.events += events
        for item in refused:
            self.refuse(item)
        self._inbox.expected.pop(peer, None)
        self._inbox.wake()

    def check_strangers(self) -> None:
        """Raise, once, if rows are queued from a node that this one does not receive from."""
        if self._stranger_reported:
            return
        for item in self._inbox.take_refused():
            peer, origin = label(item).peer, origin_of(item)
            if self._has_rows(item) and peer not in self._completeness.waived:
                if origin and origin.fingerprint:
                    self._check_fingerprint(peer, origin.fingerprint)  # names the difference
                raise self._stranger_error(peer)

    def _has_rows(self, item: Item) -> bool:
        """Consume ``item``, and return whether it has rows, or stands for any."""
        if isinstance(item, Gone):
            return item.dropped
        try:
            _, message = self._inbox.open(item) or (None, None)
        except ProtocolError:
            return True
        return isinstance(message, Data) and message.batch.num_rows > 0

    def _stranger_error(self, peer: NodeId) -> ConfigError:
        self._stranger_reported = True
        if peer in self._roles.listed:
            return ConfigError(
                f"peer {peer} sends on {self.channel!r} to this node, which only sends because it "
                "is not among the nodes of its own partitioner: use the same nodes on every node "
                "of the exchange, or list only the other senders in its `inputs` and iterate"
            )
        return ConfigError(
            f"peer {peer} sends on {self.channel!r} but is not among the inputs: use "
            "the same nodes on every node of the exchange, or list it in `inputs`"
        )

    def refuse(self, item: Item) -> bool:
        """Consume and discard ``item``; return whether it was a channel message."""
        with suppress(RemoteError):  # from a peer that is not, or no longer, an input
            envelope = self._inbox.open(item)
            return envelope is not None and not isinstance(envelope[1], Close)
        return False

    def _consume(self, peer: NodeId, item: Item) -> Aligned | None:
        """Consume ``item`` and return its event, if any; more may be queued in :attr:`events`."""
        origin = origin_of(item)
        if origin and origin.fingerprint:  # even if the peer left before this opened
            self._check_fingerprint(peer, origin.fingerprint)
        try:
            envelope = self._inbox.open(item)
            if envelope is None:
                return None
            message = envelope[1]
            if isinstance(message, Close):
                raise PeerLostError(
                    f"peer {peer} left before the end of {self.channel!r}: {message.reason}",
                    peer=peer,
                )
            if origin and type(message) is End:
                self._roles.observe(peer, origin.fingerprint or {})
                self._completeness.check_end(origin, is_stopped=self._inbox.is_stopped)
        except RemoteError:
            self._completeness.reported.add(peer)
            self._losses.input_failed(peer)
            self._inbox.expected.pop(peer, None)
            self.events += self._aligner.leave(peer, anyio.current_time())
            self._wake_when_done()
            raise
        if isinstance(message, Data):
            return peer, message
        self.events += self._aligner.process(peer, message, anyio.current_time())
        if isinstance(message, End):
            self._inbox.expected.pop(peer, None)
            self._wake_when_done()
        return None

    def _wake_when_done(self) -> None:
        if self._aligner.done:
            self._inbox.wake()  # other iterating tasks must stop too
