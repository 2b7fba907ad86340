"""The sending half of a session with one peer: channels, their order on the wire, resume.

Pure: messages and frames go in, buffers to send come out. Who dials, waits and writes is
:mod:`laminar.shuffle.sender`.

States of the session, by what has happened to its newest connection::

    DETACHED ──hello()──▶ GREETING ──on_frame(Welcome)──▶ OPEN      (with keys: Challenge first)
        ▲                    │                             │
        └────────────────────┴──────────detach()───────────┘

The session outlives the peer's. When a new life of the peer answers, everything goes on there, but
for channels of which the old life may have had something that it never confirmed: those are over,
and their users are told (:mod:`laminar.shuffle.outbound.loss_reports`).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from enum import Enum
from itertools import groupby

import pyarrow as pa

from laminar.config import ShuffleConfig
from laminar.errors import (
    HandshakeRefusedError,
    PeerLostError,
    PeerRestartedError,
    ProtocolError,
    RemoteError,
)
from laminar.model import Incarnation, NodeId, node_uri
from laminar.security.keyring import Keyring
from laminar.shuffle.arrow.codec import Piece, size_of, split_rows
from laminar.shuffle.outbound.broadcast import Sendable, SharedData, SharedPiece, check_message
from laminar.shuffle.outbound.channel import OutboundChannel
from laminar.shuffle.outbound.channel_scheduler import ChannelScheduler
from laminar.shuffle.outbound.channel_table import ChannelTable
from laminar.shuffle.window import SendBuffer
from laminar.wire import control
from laminar.wire.frames import KIND_NAMES, Frame, Kind, encode_frame, negotiate
from laminar.wire.handshake import ClientHandshake
from laminar.wire.messages import (
    Close,
    Data,
    Hello,
    Welcome,
)


class State(Enum):
    """Of a session: see the module's picture."""

    DETACHED = "detached"
    GREETING = "greeting"
    OPEN = "open"


class OutboundSession:
    """Everything that is on its way to one peer, across as many connections as it takes."""

    def __init__(
        self,
        local: NodeId,
        peer: NodeId,
        incarnation: Incarnation,
        config: ShuffleConfig,
        keyring: Keyring | None,
    ) -> None:
        self.peer = peer
        self.incarnation = incarnation
        self.state = State.DETACHED
        self.round = 0
        self._number = 0
        """The round that began this session."""
        self._table = ChannelTable(peer, config)
        self.channels = self._table.by_name
        self.losses = self._table.losses
        self.stopped = self._table.stopped
        self.scheduler = ChannelScheduler()
        self.flushed = 0
        """The newest flush token that the peer has confirmed."""
        self.advanced = False
        """Whether the newest Welcome told of more frames received than the one before."""
        self.over: RemoteError | None = None
        """Why the peer's last life is over, if the newest Welcome was the first to tell."""
        self.lost: RemoteError | None = None
        """The newest loss, for those who waited while it happened."""
        self._received: dict[str, int] = {}
        self._local = local
        self._config = config
        self._keyring = keyring
        self._piece_bytes = config.piece_bytes
        self._by_number = self._table.by_number
        self._pong: int | None = None
        self._ping = False
        self._life: tuple[Incarnation, int] | None = None
        """The peer's: its incarnation, and since which round it knows this session."""
        self._flush_wanted = 0
        self._flush_sent = 0
        self._flush_covers = 0
        self._goodbye = b""
        self._introduction: ClientHandshake | None = None
        self._proof = b""
        self.said_goodbye = False
        """Whether ``Close`` was handed to the connection: nothing follows."""

    # -- what the user sends -------------------------------------------------------------

    def channel(self, name: str) -> OutboundChannel:
        """The channel of that name, opened when it is new.

        Raises what :meth:`ChannelTable.open` does.
        """
        channel = self.channels.get(name)
        if channel is None:
            channel = self._table.open(name)
            self.scheduler.add(channel)
        return channel

    def set_fingerprint(self, name: str, fingerprint: Mapping[str, str]) -> None:
        """Send ``fingerprint`` ahead of whatever is queued on the channel from now on."""
        self._table.fingerprints[name] = fingerprint
        if (channel := self.channels.get(name)) is not None:
            channel.fingerprint, channel.fingerprint_due = fingerprint, True
            self.scheduler.add(channel)

    def release(self, name: str, *, drop: bool = False, failure: str = "") -> None:
        """The channel has no users any more: see :meth:`ChannelTable.release`."""
        self._table.release(name, drop=drop, failure=failure)
        self._confirm_consumed()

    def offer(self, message: Sendable, *, in_turn: bool = False) -> bool:
        """Queue ``message`` if its channel has room for all of it now.

        A batch that needs several frames is queued whole or not at all; one larger than the
        window never is: :meth:`offer_piece` takes its slices one by one. While others wait
        for room, only the one whose turn it is gets in (``in_turn``).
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
            joined = message.vnode is None and channel.join(message.batch)
            queued = joined or self._offer_batch(channel, message)
        elif isinstance(message, SharedData):
            queued = self._offer_shared(channel, message)
        else:
            queued = channel.window.has_control_room()
            if queued:
                channel.push_message(message)
        if queued and not channel.scheduled:
            self.scheduler.add(channel)
        return queued

    def _offer_batch(self, channel: OutboundChannel, message: Data) -> bool:
        if type(message.batch) is not pa.RecordBatch:
            return False  # of another library: the driver turns it into record batches
        size = size_of(message.batch)
        if size <= self._piece_bytes:
            if not channel.has_room(size):
                return False
            channel.push_batch(message.batch, size, message.vnode)
            return True
        if channel.used_bytes + size > channel.window.window_bytes:
            return False
        for piece in list(self.pieces(message.batch)):
            channel.push_batch(*piece, message.vnode)
        return True

    def _offer_shared(self, channel: OutboundChannel, message: SharedData) -> bool:
        first, *rest = message.pieces
        size = channel.shared_size(first) + sum(piece.size for piece in rest)
        if rest and channel.used_bytes + size > channel.window.window_bytes:
            return False
        if not channel.has_room(size):
            return False
        for piece in message.pieces:
            channel.push_shared(piece)
        return True

    def pieces(self, batch: pa.RecordBatch) -> Iterator[Piece]:
        """``batch`` cut by rows into slices that fit a frame each."""
        return split_rows(batch, self._piece_bytes, self._config.max_frame_bytes)

    def offer_piece(self, channel: OutboundChannel, piece: Piece, vnode: int | None = None) -> bool:
        """Queue one of the :meth:`pieces` of a batch, if there is room."""
        if not channel.has_room(piece.size):
            return False
        channel.push_batch(*piece, vnode)
        self.scheduler.add(channel)
        return True

    def offer_shared_piece(self, channel: OutboundChannel, piece: SharedPiece) -> bool:
        """Queue one piece of a shared batch, if there is room."""
        if not channel.has_room(channel.shared_size(piece)):
            return False
        channel.push_shared(piece)
        self.scheduler.add(channel)
        return True

    @property
    def queued(self) -> int:
        """Increases whenever something is queued."""
        return self._table.queued

    def request_flush(self) -> int:
        """Ask the peer to confirm all that was queued until now; the token to wait for."""
        queued = self._table.queued
        if not any(channel.used or not channel.announced for channel in self._by_number.values()):
            self._flush_covers = queued  # all of it was consumed, hence received
        elif queued > self._flush_covers:
            self._flush_covers = queued
            self._flush_wanted += 1
            for channel in self._by_number.values():
                channel.mark_flush()
        return self._flush_wanted

    def request_close(self, reason: str) -> None:
        """Say goodbye once everything queued is sent."""
        self._goodbye = encode_frame(Kind.CLOSE, control.encode_close(Close(reason)))

    def ping(self) -> None:
        """Ask the peer for a sign of life; confirms no flush but those confirmed before."""
        if self.state is State.OPEN:
            self._ping = True

    @property
    def outstanding(self) -> bool:
        """Whether the peer may lack something that was sent to it."""
        return self.flushed < self._flush_wanted or self._table.used

    @property
    def unconsumed(self) -> str:
        """What the peer has not consumed, in words."""
        used = {name: c.used_bytes for name, c in self.channels.items() if c.used}
        return ", ".join(f"{size:,} bytes of {name!r}" for name, size in used.items())

    @property
    def waits_for_peer(self) -> bool:
        """Whether there is something for the peer, be it only the name of a channel."""
        return self.outstanding or any(not c.announced for c in self.channels.values())

    @property
    def unused(self) -> bool:
        """Whether nobody would miss anything if this session was replaced by a new one."""
        channels = self.channels.values()
        return not (self.losses or any(c.used or c.waiting or c.kept for c in channels))

    # -- the connection ------------------------------------------------------------------

    def check_certificate(self, certified: Collection[str] | None) -> None:
        """Check that the certificate with these URIs is the peer's; None without TLS.

        Raises :class:`~laminar.errors.ProtocolError` when it is not.
        """
        uri = node_uri(self._config.cluster, self.peer)
        if certified is not None and uri not in certified:
            raise ProtocolError("certificate", f"the certificate of {self.peer} lacks {uri}")

    def hello(self, nonce: bytes = b"") -> bytes:
        """Begin a new connection: the frame that introduces this side.

        It begins a new session unless the peer has :attr:`met` this one: what an earlier one lost
        must not look resumed.
        ``nonce`` is of random bytes, never used twice; without keys it is not needed.
        """
        self.round += 1
        if not self.met:
            self._number = self.round
        self.state = State.GREETING
        hello = Hello(
            self._config.cluster, self._local, self.incarnation, self.round, session=self._number
        )
        keys = () if self._keyring is None else self._keyring.keys
        self._introduction = ClientHandshake(hello, keys, nonce)
        return self._introduction.frame

    def on_preface(self, preface: bytes) -> None:
        """Take in the first bytes from the peer.

        Raises :class:`~laminar.errors.ProtocolError` when they are not of this protocol.
        """
        self.scheduler.version = negotiate(preface)
        if self._introduction is not None:
            self._introduction.peer_preface = preface

    def take_proof(self) -> bytes:
        """The answer to the peer's challenge, once; empty when there is none to give."""
        proof, self._proof = self._proof, b""
        return proof

    @property
    def met(self) -> bool:
        """Whether the peer has ever answered, or has since it was given up."""
        return self._life is not None

    @property
    def peer_incarnation(self) -> int:
        """That of the life of the peer that answered last; 0 if none has."""
        return 0 if self._life is None else self._life[0]

    def detach(self) -> None:
        """The connection is gone; what it did not deliver waits for the next one."""
        if self.state is State.OPEN:
            for channel in self.channels.values():
                channel.disconnected()
        self.state = State.DETACHED
        self.said_goodbye = False
        self._pong, self._ping, self._proof = None, False, b""

    def on_frame(self, frame: Frame) -> None:
        """Take in a frame from the peer; some channels may have room afterwards.

        Raises :class:`~laminar.errors.RemoteError`; the session is then over.
        """
        body = frame.body_bytes()
        if frame.kind == Kind.CLOSE:
            self._on_close(control.decode_close(body))
        if self.state is State.GREETING and self._introduction is not None:
            if frame.kind == Kind.CHALLENGE:
                challenge = control.decode_challenge(body)
                self._check_identity(challenge.node)
                self._proof = self._introduction.answer(challenge)
            elif frame.kind == Kind.WELCOME:
                self._introduction.check_proven()
                self._on_welcome(control.decode_welcome(body))
            else:
                raise ProtocolError("order", f"{KIND_NAMES[frame.kind]} instead of Welcome")
        elif frame.kind == Kind.CREDIT:
            self._on_credit(frame)
        elif frame.kind == Kind.STOP:
            if not self._table.stop(frame.channel, control.decode_close(body).reason):
                raise ProtocolError("channel", f"a Stop for unknown channel {frame.channel}")
            self._confirm_consumed()
        elif frame.kind == Kind.PONG:
            if frame.sequence > self._flush_sent:
                raise ProtocolError("order", f"a Pong for Ping {frame.sequence}, never sent")
            self.flushed = max(self.flushed, frame.sequence)
        elif frame.kind == Kind.PING:
            self._pong = frame.sequence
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
        self._meet(welcome.incarnation, welcome.since)
        received = {name: sequence for name, (sequence, _) in welcome.channels.items()}
        self.advanced = any(now > self._received.get(name, 0) for name, now in received.items())
        self._received = received
        window_bytes = min(self._config.window_bytes, welcome.window_bytes)
        control_frames = min(self._config.control_frames_max, welcome.control_frames)
        self._table.window_bytes, self._table.control_frames = window_bytes, control_frames
        self.scheduler.clear()
        known = self._table.connected(welcome.channels)
        for channel in self._by_number.values():
            channel.announced = channel.scheduled = False
            window = channel.window
            window.window_bytes, window.control_frames = window_bytes, control_frames
            nothing_new = window.consumed, window.consumed
            window.rewind(*known.get(channel.name, nothing_new))
            self.scheduler.add(channel)
        self._flush_sent = self.flushed
        self.state = State.OPEN

    def _meet(self, incarnation: Incarnation, since: int) -> None:
        """Find out whether this is still the same life of the peer, and what went with the last."""
        before, self._life = self._life, (incarnation, since)
        self.over = None
        if before is None or before == self._life:
            return
        if before[0] == incarnation:
            self.over = PeerLostError(
                f"peer {self.peer} abandoned the session: unconsumed data is lost",
                peer=self.peer,
            )
        else:
            self.over = PeerRestartedError(
                f"peer {self.peer} restarted: unconsumed data is lost", peer=self.peer
            )
        if any(channel.exposed for channel in self.channels.values()):
            self.lost = self.over
        self._table.begin_anew(self.over, lambda channel: channel.exposed)

    def abandon(self, error: RemoteError) -> bool:
        """Give up the peer: what it has not consumed is lost with ``error``; if there was any.

        Should it answer again, that is as if for the first time.
        """
        self.detach()
        outstanding = self.outstanding
        if outstanding:
            self.lost = error
            self.flushed = self._flush_wanted
        self._table.begin_anew(error, lambda channel: channel.used)
        self._life = None
        return outstanding

    def _on_credit(self, frame: Frame) -> None:
        channel = self._by_number.get(frame.channel)
        if channel is not None:
            channel.window.consume(frame.sequence)
            self.scheduler.add(channel)
            self._table.consumed(channel)
            self._confirm_consumed()
        elif frame.channel not in self._table.resetting:
            raise ProtocolError("channel", f"credit for unknown channel {frame.channel}")

    def _confirm_consumed(self) -> None:
        """What was consumed has been received, whether or not the peer stays to say so."""
        if self.flushed < self._flush_wanted and not self._table.used:
            self.flushed = self._flush_wanted

    # -- what goes onto the wire ---------------------------------------------------------

    @property
    def has_work(self) -> bool:
        """Whether :meth:`take` may return something."""
        return bool(
            self.scheduler
            or self._table.to_reset
            or self._table.failures
            or self._ping
            or self._pong is not None
            or self._flush_sent < self._flush_wanted
            or (self._goodbye and not self.said_goodbye)
        )

    def take(self, bytes_max: int) -> list[SendBuffer]:
        """The next buffers to send, about ``bytes_max`` in all; empty when there is nothing."""
        buffers: list[SendBuffer] = self._take_signs_of_life()
        for name, failure in self._table.take_resets().items():
            buffers.append(encode_frame(Kind.RESET, control.encode_reset(name, failure)))
        self.scheduler.take(bytes_max, self.channels, buffers)
        self._take_requests(buffers)
        return join_small(buffers)

    def _take_signs_of_life(self) -> list[SendBuffer]:
        signs: list[SendBuffer] = []
        if self._pong is not None:
            signs.append(encode_frame(Kind.PONG, sequence=self._pong))
            self._pong = None
        if self._ping:
            signs.append(encode_frame(Kind.PING, sequence=self.flushed))
            self._ping = False
        return signs

    def _take_requests(self, buffers: list[SendBuffer]) -> None:
        """A flush goes behind what was queued before it, a goodbye behind everything."""
        if self._flush_sent < self._flush_wanted and all(
            channel.past_flush_mark for channel in self._by_number.values()
        ):
            self._flush_sent = self._flush_wanted
            buffers.append(encode_frame(Kind.PING, sequence=self._flush_sent))
        if self._goodbye and not self.said_goodbye and self._all_sent():
            self.said_goodbye = True
            buffers.append(self._goodbye)

    def _all_sent(self) -> bool:
        return all(channel.idle for channel in self._by_number.values())


def join_small(buffers: Iterable[SendBuffer]) -> list[SendBuffer]:
    """Join neighbouring byte strings: frame headers, metadata, control frames."""
    joined: list[SendBuffer] = []
    for kind, run in groupby(buffers, type):
        if kind is bytes:
            joined.append(b"".join(run))
        else:
            joined += run
    return joined
