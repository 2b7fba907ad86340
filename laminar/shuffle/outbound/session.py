"""The sending half of a session with one peer: channels, their order on the wire, resume.

A session outlives its connections, so that a broken one loses nothing. Its states are::

    DETACHED ──hello()──▶ GREETING ──on_frame(Welcome)──▶ OPEN      (with keys: Challenge first)
        ▲                    │                             │
        └────────────────────┴─────detach(), abandon()─────┘

Callers may queue in any state, but channels are sent only when OPEN: the Welcome says where each
resumes. If it shows that the peer has lost its half of the session, the *exposed* channels fail:
those with unconsumed frames that may have reached the old half. Sending them again could duplicate
rows. "Sessions" in ``docs/design/window.md`` has all cases and their reasons.

Pure: takes messages and frames, and returns buffers. The I/O driver is :mod:`.connection`.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum

from laminar.arrow.codec import Piece
from laminar.config import ShuffleConfig
from laminar.errors import (
    HandshakeRefusedError,
    PeerLostError,
    PeerRestartedError,
    ProtocolError,
    RemoteError,
)
from laminar.model import Incarnation, NodeId
from laminar.security.keyring import Keyring
from laminar.shuffle.network_memory import UNLIMITED
from laminar.shuffle.outbound.broadcast import Sendable, SharedData, SharedPiece, check_message
from laminar.shuffle.outbound.budget import SendBudget
from laminar.shuffle.outbound.channel import OutboundChannel
from laminar.shuffle.outbound.channel_scheduler import ChannelScheduler, Outgoing, join_small
from laminar.shuffle.outbound.channel_table import ChannelTable
from laminar.wire import control
from laminar.wire.frames import KIND_NAMES, Frame, Kind, encode_frame, negotiate
from laminar.wire.handshake import ClientHandshake
from laminar.wire.messages import Close, Data, Hello, Welcome


class State(Enum):
    """The state of a session; see the diagram in the module docstring."""

    DETACHED = "detached"
    GREETING = "greeting"
    OPEN = "open"


class OutboundSession:
    """The send state for one peer, across reconnections."""

    def __init__(
        self,
        local: NodeId,
        peer: NodeId,
        incarnation: Incarnation,
        config: ShuffleConfig,
        keyring: Keyring | None,
        budget: SendBudget | None = None,
    ) -> None:
        self.peer = peer
        self.incarnation = incarnation
        self.state = State.DETACHED
        self.round = 0
        self._number = 0
        """The round that began this session."""
        self.table = ChannelTable(peer, config, budget or SendBudget(config))
        self.channels = self.table.by_name
        self.losses = self.table.losses
        self.stopped = self.table.stopped
        self.scheduler = ChannelScheduler(adaptive=config.compression == "auto")
        self.flushed = 0
        """The newest flush token that the peer has confirmed."""
        self.advanced = False
        """Whether the latest Welcome reported more frames received than the previous one."""
        self.end_cause: RemoteError | None = None
        """Why the peer's previous session ended, if the latest Welcome revealed that."""
        self.lost: RemoteError | None = None
        """The latest loss, for calls that were waiting when it happened."""
        self._received: dict[str, int] = {}
        self._local = local
        self._config = config
        self._keyring = keyring
        self._by_number = self.table.by_number
        self._pong: int | None = None
        self._ping = False
        self._peer_session: tuple[Incarnation, int] | None = None
        """The peer's incarnation, and the round in which its side of this session began."""
        self._flush_wanted = 0
        self._flush_sent = 0
        self._flush_covers = 0
        self._close_frame = b""
        self._handshake: ClientHandshake | None = None
        self._proof = b""
        self.close_sent = False
        """Whether ``Close`` was handed to the connection: nothing follows."""

    # -- what the user sends -------------------------------------------------------------

    def channel(self, name: str) -> OutboundChannel:
        """The channel of that name, opened when it is new.

        Raises what :meth:`ChannelTable.open` does.
        """
        channel = self.channels.get(name)
        if channel is None:
            channel = self.table.open(name)
            self.scheduler.add(channel)
        return channel

    def open_probe(self, name: str) -> None:
        """Open an empty channel that flushes and barriers skip, to see if the peer stops it."""
        channel = self.channel(name)
        channel.is_probe = channel.kept = True

    def announce_again(self, name: str) -> None:
        """Make the channel ``name`` a reason to reconnect, even if it has nothing to deliver."""
        if self.state is not State.OPEN and name in self.channels:
            self.channels[name].announced = False

    def hand_over(self, name: str) -> None:
        """Release an ended channel; see :meth:`ChannelTable.hand_over`."""
        self.table.hand_over(name)
        self._free_released()

    def set_fingerprint(self, name: str, fingerprint: Mapping[str, str]) -> None:
        """Send ``fingerprint`` ahead of whatever is queued on the channel from now on."""
        self.table.fingerprints[name] = fingerprint
        if (channel := self.channels.get(name)) is not None:
            channel.fingerprint, channel.fingerprint_due = fingerprint, True
            self.scheduler.add(channel)

    def release(self, name: str, *, drop: bool = False, failure: str = "") -> None:
        """Release a channel that has no users left; see :meth:`ChannelTable.release`."""
        self.table.release(name, drop=drop, failure=failure)
        self._confirm_consumed()
        self._free_released()

    def _free_released(self) -> None:
        """Free the released channels once the peer has them: it may never consume them.

        A pending flush comes first, because another would make it wait for later frames.
        """
        if self.flushed >= self._flush_wanted and not self.table.free_flushed():
            self.request_flush()

    def offer(self, message: Sendable, *, in_turn: bool = False) -> bool:
        """Queue ``message`` if its channel has room for all of it now.

        A batch that needs several frames is queued whole or not at all; one larger than the
        window never is: :meth:`offer_piece` takes its slices one by one. While senders are waiting
        for credit, only the first of them (``in_turn``) is accepted.
        """
        try:
            channel = self.channels.get(message.channel)
        except AttributeError:
            check_message(message)
            raise
        if channel is None:
            check_message(message)
            channel = self.channel(message.channel)
        if channel.waiting and not in_turn:
            return False
        if isinstance(message, Data):
            queued = channel.join(message.batch) or channel.offer_batch(message.batch)
        elif isinstance(message, SharedData):
            queued = channel.offer_shared(message.pieces)
        else:
            queued = channel.window.has_control_capacity()
            if queued:
                channel.push_message(message)
        if queued and not channel.scheduled:
            self.scheduler.add(channel)
        return queued

    def offer_piece(self, channel: OutboundChannel, piece: Piece) -> bool:
        """Queue one of the :meth:`OutboundChannel.pieces` of a batch, if there is room."""
        if not channel.has_capacity(piece.size):
            return False
        channel.push_batch(*piece)
        self.scheduler.add(channel)
        return True

    def offer_shared_piece(self, channel: OutboundChannel, piece: SharedPiece) -> bool:
        """Queue one piece of a shared batch, if there is room."""
        if not channel.has_window(channel.shared_size(piece)):
            return False
        channel.push_shared(piece)
        self.scheduler.add(channel)
        return True

    def request_flush(self) -> int:
        """Ask the peer to confirm all that was queued until now; the token to wait for."""
        queued = self.table.queued
        if not any(channel.used or not channel.announced for channel in self.table.public):
            self._flush_covers = queued  # all of it was consumed, hence received
        elif queued > self._flush_covers:
            self._flush_covers = queued
            self._flush_wanted += 1
            for channel in self._by_number.values():
                channel.mark_flush()
        return self._flush_wanted

    def request_close(self, reason: str) -> None:
        """Send CLOSE once everything queued is sent."""
        self._close_frame = encode_frame(Kind.CLOSE, control.encode_close(Close(reason)))

    def ping(self) -> None:
        """Request a keepalive PING; its PONG confirms no new flush."""
        if self.state is State.OPEN:
            self._ping = True

    @property
    def outstanding(self) -> bool:
        """Whether the peer may lack something that was sent to it."""
        return self.flushed < self._flush_wanted or self.table.used

    @property
    def unconsumed(self) -> str:
        """A human-readable summary of the data that the peer has not consumed."""
        used = {name: c.used_bytes for name, c in self.channels.items() if c.used}
        return ", ".join(f"{size:,} bytes of {name!r}" for name, size in used.items())

    @property
    def waits_for_peer(self) -> bool:
        """Whether anything is outstanding, including an unannounced channel."""
        return self.outstanding or any(not c.announced for c in self.channels.values())

    @property
    def unused(self) -> bool:
        """Whether this session could be replaced by a new one without losing any state."""
        channels = self.channels.values()
        return not (self.losses or any(c.used or c.waiting or c.kept for c in channels))

    # -- the connection ------------------------------------------------------------------

    def hello(self, nonce: bytes = b"") -> bytes:
        """Start a new connection, and return its HELLO frame.

        This starts a new session unless this one :attr:`is_established`, so that a session that
        lost data is never mistaken for a resumed one.

        ``nonce`` must be random and never reused; it is not needed without keys.
        """
        self.round += 1
        if not self.is_established:
            self._number = self.round
        self.state = State.GREETING
        hello = Hello(
            self._config.cluster, self._local, self.incarnation, self.round, session=self._number
        )
        keys = () if self._keyring is None else self._keyring.keys
        self._handshake = ClientHandshake(hello, keys, nonce)
        return self._handshake.frame

    def on_preface(self, preface: bytes) -> None:
        """Process the peer's preface.

        Raises :class:`~laminar.errors.ProtocolError` if it is invalid or incompatible.
        """
        negotiate(preface)
        if self._handshake is not None:
            self._handshake.peer_preface = preface

    def take_proof(self) -> bytes:
        """The answer to the peer's challenge, once; empty when there is none to give."""
        proof, self._proof = self._proof, b""
        return proof

    @property
    def is_established(self) -> bool:
        """Whether the peer has completed a handshake since the session began or was abandoned."""
        return self._peer_session is not None

    @property
    def peer_incarnation(self) -> int:
        """The peer's incarnation at the last handshake; 0 if there was none."""
        return 0 if self._peer_session is None else self._peer_session[0]

    def detach(self) -> None:
        """The connection is gone; what it did not deliver waits for the next one."""
        if self.state is State.OPEN:
            for channel in self.channels.values():
                channel.disconnected()
        self.state = State.DETACHED
        self.close_sent = False
        self._pong, self._ping, self._proof = None, False, b""

    def on_frame(self, frame: Frame) -> None:
        """Process a frame from the peer, which may free credit on some channels.

        Raises :class:`~laminar.errors.RemoteError`; the session is then over.
        """
        body = frame.body_bytes()
        if frame.kind == Kind.CLOSE:
            self._on_close(control.decode_close(body))
        if self.state is State.GREETING and self._handshake is not None:
            if frame.kind == Kind.CHALLENGE:
                challenge = control.decode_challenge(body)
                self._check_identity(challenge.node)
                self._proof = self._handshake.answer(challenge)
            elif frame.kind == Kind.WELCOME:
                self._handshake.check_proven()
                self._on_welcome(control.decode_welcome(body))
            else:
                raise ProtocolError("order", f"{KIND_NAMES[frame.kind]} instead of Welcome")
        elif frame.kind in (Kind.CREDIT, Kind.GRANT):
            self._on_credit(frame)
        elif frame.kind == Kind.STOP:
            if not self.table.stop(frame.channel, control.decode_close(body).reason):
                raise ProtocolError("channel", f"a Stop for unknown channel {frame.channel}")
            self._confirm_consumed()
        elif frame.kind == Kind.PONG:
            if frame.sequence > self._flush_sent:
                raise ProtocolError("order", f"a Pong for Ping {frame.sequence}, never sent")
            self.flushed = max(self.flushed, frame.sequence)
            self._free_released()
        elif frame.kind == Kind.PING:
            self._pong = frame.sequence
        elif frame.kind == Kind.RATE:
            self.scheduler.on_rate(frame.sequence)
        else:
            raise ProtocolError(
                "order", f"unexpected {KIND_NAMES[frame.kind]} frame from a receiver"
            )

    def _on_close(self, close: Close) -> None:
        if self.state is State.GREETING:
            raise HandshakeRefusedError(f"peer {self.peer} refused the connection: {close.reason}")
        raise PeerLostError(f"peer {self.peer} closed the connection: {close.reason}")

    def _check_identity(self, found: NodeId) -> None:
        if found != self.peer:
            raise ProtocolError("identity", f"expected peer {self.peer}, found {found}")

    def _on_welcome(self, welcome: Welcome) -> None:
        self._check_identity(welcome.node)
        self._check_peer_session(welcome.incarnation, welcome.since)
        received = {name: sequence for name, (sequence, _) in welcome.channels.items()}
        self.advanced = any(now > self._received.get(name, 0) for name, now in received.items())
        self._received = received
        window_bytes = min(self._config.window_bytes, welcome.window_bytes)
        control_frames = min(self._config.control_frames_max, welcome.control_frames)
        self.table.window_bytes, self.table.control_frames = window_bytes, control_frames
        self.table.exclusive_bytes = welcome.exclusive_bytes or UNLIMITED
        self.scheduler.clear()
        known = self.table.connected(welcome.channels)
        for channel in self._by_number.values():
            channel.announced = channel.scheduled = False
            window = channel.window
            window.window_bytes, window.control_frames = window_bytes, control_frames
            window.exclusive_bytes = self.table.exclusive_bytes
            nothing_new = window.consumed, window.consumed
            window.rewind(*known.get(channel.name, nothing_new))
            channel.settle()
            self.scheduler.add(channel)
        # A flush waits for announcements.
        if all(candidate.name in known for candidate in self.table.public):
            self._confirm_consumed()
        self._flush_sent = self.flushed
        self.state = State.OPEN

    def _check_peer_session(self, incarnation: Incarnation, since: int) -> None:
        """Detect whether the peer restarted or lost the session, and fail the exposed channels."""
        before, self._peer_session = self._peer_session, (incarnation, since)
        self.end_cause = None
        if before is None or before == self._peer_session:
            return
        if before[0] == incarnation:
            self.end_cause = PeerLostError(
                f"peer {self.peer} abandoned the session: unconsumed data is lost", peer=self.peer
            )
        else:
            self.end_cause = PeerRestartedError(
                f"peer {self.peer} restarted: unconsumed data is lost", peer=self.peer
            )
        if any(channel.exposed for channel in self.table.public):
            self.lost = self.end_cause
        self.table.reset(self.end_cause, lambda channel: channel.exposed)

    def abandon(self, error: RemoteError) -> bool:
        """Abandon the peer, failing unconsumed data with ``error``; return whether there was any.

        A later handshake starts a new session.
        """
        self.detach()
        outstanding = self.outstanding
        if outstanding:
            self.lost = error
            self.flushed = self._flush_wanted
        self.table.reset(error, lambda channel: channel.used)
        self._peer_session = None
        return outstanding

    def confirms_delivery(self, credit: Frame) -> bool:
        """Whether ``credit`` is for a frame that arrived after the latest Welcome."""
        channel = self._by_number.get(credit.channel)
        return channel is not None and credit.sequence > self._received.get(channel.name, 0)

    def _on_credit(self, frame: Frame) -> None:
        channel = self._by_number.get(frame.channel)
        if channel is not None:
            if not channel.idle:  # or the writer would wake for nothing, once per peer and batch
                self.scheduler.add(channel)
            if frame.kind == Kind.GRANT:
                channel.window.granted = frame.sequence
                return
            if frame.flags:
                channel.on_credit_flags(self.peer, frame.flags)
            channel.window.consume(frame.sequence)
            channel.settle()
            self.table.consumed(channel)
            self._confirm_consumed()
        elif frame.channel not in self.table.resetting:
            raise ProtocolError("channel", f"credit for unknown channel {frame.channel}")

    def _confirm_consumed(self) -> None:
        """Complete pending flushes once all is consumed, as the peer may close before its PONG."""
        if self.flushed < self._flush_wanted and not self.table.used:
            self.flushed = self._flush_wanted

    # -- what goes onto the wire ---------------------------------------------------------

    @property
    def has_work(self) -> bool:
        """Whether :meth:`take` may return something."""
        return bool(
            self.scheduler
            or self.table.to_reset
            or self.table.failures
            or self._ping
            or self._pong is not None
            or self._flush_sent < self._flush_wanted
            or (self._close_frame and not self.close_sent)
        )

    def take(self, bytes_max: int, now: float = 0.0) -> list[Outgoing]:
        """The next buffers to send, about ``bytes_max`` in all; empty when there is nothing."""
        if self.state is State.DETACHED:  # the writer of a cancelled connection may still run
            return []
        buffers: list[Outgoing] = []
        if self._pong is not None:
            buffers.append(encode_frame(Kind.PONG, sequence=self._pong))
        if self._ping:
            buffers.append(encode_frame(Kind.PING, sequence=self.flushed))
        self._pong, self._ping = None, False
        for name, failure in self.table.take_resets().items():
            buffers.append(encode_frame(Kind.RESET, control.encode_reset(name, failure)))
        self.scheduler.take(bytes_max, self.channels, buffers, now)
        self._take_requests(buffers)
        return join_small(buffers)

    def _take_requests(self, buffers: list[Outgoing]) -> None:
        """Append a flush PING after the frames that it covers, and CLOSE after all frames."""
        if self._flush_sent < self._flush_wanted and all(
            channel.past_flush_mark for channel in self.table.public
        ):
            self._flush_sent = self._flush_wanted
            buffers.append(encode_frame(Kind.PING, sequence=self._flush_sent))
        if self._close_frame and not self.close_sent and self._all_sent():
            self.close_sent = True
            buffers.append(self._close_frame)

    def _all_sent(self) -> bool:
        return all(channel.idle for channel in self.table.public)
