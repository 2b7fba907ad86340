"""Connector: dials one peer and performs the handshake, with backoff, within the dial budget."""

from __future__ import annotations

import logging
import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import NamedTuple, TypeAlias, TypeGuard

import anyio
from anyio.lowlevel import checkpoint_if_cancelled

from laminar.config import ShuffleConfig
from laminar.errors import (
    ChannelClosedError,
    HandshakeRefusedError,
    LaminarError,
    PeerLostError,
    PeerUnreachableError,
    ProtocolError,
    RemoteError,
    StreamError,
    StreamUntrustedError,
)
from laminar.model import Incarnation, NodeId
from laminar.net.interfaces import source_host
from laminar.net.link_failure import OUTAGE_SYMPTOMS, LinkEnds, Symptom, symptom_of
from laminar.net.stream import ByteStream, Network, receive_exactly
from laminar.net.tls import certified
from laminar.shuffle.outbound.session import OutboundSession, State
from laminar.shuffle.peer_events import PeerStates
from laminar.support.backoff import backoff_s
from laminar.support.gil import GIL_MONITOR
from laminar.wire.dial_budget import DialBudget
from laminar.wire.dialler import attempt, describe_failure, handshaking
from laminar.wire.frames import PREFACE, FrameDecoder, encode_preface
from laminar.wire.handshake import check_certificate
from laminar.wire.handshake_driver import refuse_data
from laminar.wire.messages import NONCE_BYTES

_log = logging.getLogger(__name__)

Connected: TypeAlias = tuple[ByteStream, FrameDecoder]


class ChannelCallbacks(NamedTuple):
    """How the exchange of a channel learns of failures without waiting for its next send."""

    on_stop: Callable[[ChannelClosedError], None]
    on_loss: Callable[[RemoteError, int], None]
    """Gets the loss, and the number of the last consumed frame."""
    on_reverse_loss: Callable[[RemoteError], None]
    """Called when a peer cannot deliver that channel to this node."""
    flush: Callable[[], None]
    """Queues the rows that the exchange has collected."""


@dataclass(slots=True, eq=False)
class SenderContext:
    """What all links of a sender share."""

    local: NodeId
    config: ShuffleConfig
    network: Network
    rng: random.Random
    resolve: Callable[[NodeId], Awaitable[str]]
    incarnation: Callable[[], Incarnation]
    peer_states: PeerStates
    exchanges: dict[str, ChannelCallbacks] = field(default_factory=dict)
    report_loss: Callable[[str, RemoteError], None] = lambda _channel, _error: None
    """Reports a channel of a failed link to its peer, by another path; set by exchanges."""


class Connector:
    """Makes the connections of ``session``. ``receive`` reads frames and passes them to it."""

    def __init__(
        self,
        session: OutboundSession,
        sender: SenderContext,
        receive: Callable[[ByteStream, FrameDecoder], Awaitable[None]],
    ) -> None:
        self.addr = ""
        """The address of the latest attempt."""
        self.last_error = ""
        """Why the last attempt failed, or the last connection ended."""
        self.failing = False
        """Whether the connector is dialling and its last attempt failed."""
        self._last_symptom: Symptom | None = None
        self.timed_out: RemoteError | None = None
        """The latest error of :meth:`give_up`."""
        self.budget = DialBudget(sender.config)
        """The time budget for attempts since the last connection."""
        self._session, self._sender, self._config = session, sender, sender.config
        self._receive = receive
        self._attempt: anyio.CancelScope | None = None
        """The scope of the attempt and its backoff; cancelled to restart dialling."""

    @property
    def ends(self) -> LinkEnds:
        """The link of the latest attempt, for error messages."""
        local, peer = self._sender.local, self._session.peer
        return LinkEnds(local, peer, self.addr, "TCP", source_host(self.addr))

    @property
    def outlasts_close(self) -> bool:
        """Whether a closing sender lets the dialling go on after ``close_timeout_s``."""
        return self._config.close_outlasts_outages and self._last_symptom in OUTAGE_SYMPTOMS

    def restart(self) -> None:
        """Cancel the current attempt and renew the budget, because the target is stale."""
        if self._attempt is not None and (self._session.is_established or self.failing):
            self._attempt.cancel()

    async def connect(self, stalled_s: float = 0.0) -> Connected | None:
        """Dial until connected. On timeout, raise if data is outstanding, or return ``None``.

        ``stalled_s``, for which the previous connection was stalled, counts towards the timeout.
        """
        failures, self.budget = 0, DialBudget(self._config, stalled_s)
        self._last_symptom = Symptom.NO_ANSWER
        while (exceeded_s := self.budget.exceeded_s) is None or self.budget.allow_last_attempt():
            with anyio.CancelScope() as self._attempt:
                connected = await self._try_to_connect(self.budget, failures)
                if connected is not None:
                    return connected
            failures += 1
            if self._attempt.cancel_called:
                failures, self.budget = 0, DialBudget(self._config)
        error = self.give_up(exceeded_s)
        if self._session.outstanding:
            raise error
        if self._session.waits_for_peer and not self._session.is_established:
            _log.warning("%s", error)  # a channel is open, but no send has failed yet
        self.failing = False
        return None

    def pause_s(self, failures: int) -> float:
        config, rng = self._config, self._sender.rng
        return backoff_s(failures, config.backoff_initial_s, config.backoff_max_s, rng)

    def give_up(self, after_s: float) -> RemoteError:
        """The error for a peer that was not reached in ``after_s``."""
        peer, why = self._session.peer, f"after {after_s:g} s of trying: {self.last_error}"
        if self._session.is_established:
            self.timed_out = PeerLostError(f"peer {peer} is lost {why}")
        else:
            self.timed_out = PeerUnreachableError(f"peer {peer} is unreachable {why}")
        return self.timed_out

    async def _try_to_connect(self, budget: DialBudget, failures: int) -> Connected | None:
        """Dial once, and back off on failure."""
        resolved = False
        try:
            with attempt(budget):
                self.addr = await self._sender.resolve(self._session.peer)
                resolved = True
                return await self._dial(budget)
        except (HandshakeRefusedError, PeerLostError):
            raise
        except Exception as error:
            if _is_refusal(error):
                refusal = f"cannot connect to peer {self._session.peer}: {error.detail}"
                raise HandshakeRefusedError(refusal) from error
            self._note_failure(error, budget, resolved=resolved)
        pause = budget.within(self.pause_s(failures))
        budget.spend(pause)
        await anyio.sleep(pause)
        return None

    def _note_failure(self, error: Exception, budget: DialBudget, *, resolved: bool) -> None:
        """Record a failed attempt; only unexpected errors are logged."""
        if resolved:
            why = describe_failure(error, budget, self.ends)
        else:
            why = f"cannot look up its address: {str(error) or repr(error)}"
        if not isinstance(error, LaminarError | TimeoutError) and why != self.last_error:
            _log.warning("cannot connect to %s", self._session.peer, exc_info=error)
        self.last_error = why
        self._last_symptom = symptom_of(error) if resolved else None
        self.failing = not budget.accepted and isinstance(
            error, StreamError | ProtocolError | TimeoutError
        )

    async def _dial(self, budget: DialBudget) -> Connected:
        """Connect and perform the handshake, once."""
        session = self._session
        if session.outstanding:  # the handshake releases the GIL dozens of times
            GIL_MONITOR.record_transfer(may_shorten=self._config.shorten_switch_interval)
        stream = await self._sender.network.connect(self.addr)
        if not session.is_established:
            session.incarnation = self._sender.incarnation()
        try:
            with handshaking(stream, budget):
                check_certificate(self._config.cluster, session.peer, await certified(stream))
                nonce = self._sender.rng.randbytes(NONCE_BYTES)
                await stream.send_vectored([encode_preface(), session.hello(nonce)])
                session.on_preface(await receive_exactly(stream, PREFACE.size))
                decoder = FrameDecoder(refuse_data)
                decoder.open_for_data(refuse_data, 0)
                while session.state is State.GREETING:
                    await self._receive(stream, decoder)
                    if proof := session.take_proof():
                        await stream.send_vectored([proof])
                await checkpoint_if_cancelled()  # the attempt may have been cancelled meanwhile
        except BaseException:
            session.detach()
            raise
        self.failing = False
        return stream, decoder


def _is_refusal(error: Exception) -> TypeGuard[ProtocolError | StreamUntrustedError]:
    """Whether the peer is too old or has another key, so that no further attempt can succeed."""
    if isinstance(error, StreamUntrustedError):
        return error.reason == "key"
    return isinstance(error, ProtocolError) and error.reason == "release"
