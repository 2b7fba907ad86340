"""Connector: dials one peer and performs the handshake, with backoff, within the dial budget."""

from __future__ import annotations

import logging
import random
from collections.abc import Awaitable, Callable, Collection
from typing import TypeAlias, TypeGuard

import anyio
from anyio.lowlevel import checkpoint_if_cancelled

from laminar.config import ShuffleConfig
from laminar.errors import (
    HandshakeRefusedError,
    LaminarError,
    PeerLostError,
    PeerUnreachableError,
    ProtocolError,
    RemoteError,
    StreamError,
    StreamUntrustedError,
)
from laminar.model import Incarnation, NodeId, node_uri
from laminar.net.interfaces import source_host
from laminar.net.link_failure import OUTAGE_SYMPTOMS, LinkEnds, Symptom, symptom_of
from laminar.net.stream import ByteStream, Network, receive_exactly
from laminar.net.tls import certified
from laminar.shuffle.outbound.session import OutboundSession, State
from laminar.support.backoff import backoff_s
from laminar.support.gil import GIL_MONITOR
from laminar.wire.dial_budget import DialBudget
from laminar.wire.dialler import attempt, describe_failure, handshaking
from laminar.wire.frames import PREFACE, FrameDecoder, encode_preface
from laminar.wire.handshake_driver import refuse_data
from laminar.wire.messages import NONCE_BYTES

_log = logging.getLogger(__name__)

Connected: TypeAlias = tuple[ByteStream, FrameDecoder]


class Connector:
    """Makes the connections of ``session``. ``receive`` reads frames and passes them to it."""

    def __init__(
        self,
        local: NodeId,
        session: OutboundSession,
        config: ShuffleConfig,
        network: Network,
        resolve: Callable[[], Awaitable[str]],
        rng: random.Random,
        incarnation: Callable[[], Incarnation],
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
        self.budget = DialBudget(config)
        """The time budget for attempts since the last connection."""
        self._local = local
        self._session = session
        self._config = config
        self._network = network
        self._resolve = resolve
        self._rng = rng
        self._incarnation = incarnation
        self._receive = receive
        self._attempt: anyio.CancelScope | None = None
        """The scope of the attempt and its backoff; cancelled to restart dialling."""

    @property
    def ends(self) -> LinkEnds:
        """The link of the latest attempt, for error messages."""
        return LinkEnds(self._local, self._session.peer, self.addr, "TCP", source_host(self.addr))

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
        """The backoff after that many failures."""
        config = self._config
        return backoff_s(failures, config.backoff_initial_s, config.backoff_max_s, self._rng)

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
                self.addr = await self._resolve()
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
        stream = await self._network.connect(self.addr)
        if not session.is_established:
            session.incarnation = self._incarnation()
        try:
            with handshaking(stream, budget):
                check_certificate(self._config.cluster, session.peer, await certified(stream))
                nonce = self._rng.randbytes(NONCE_BYTES)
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


def check_certificate(cluster: str, peer: NodeId, uris: Collection[str] | None) -> None:
    """Check that the certificate with these ``uris`` is that of ``peer``; None without TLS.

    Raises :class:`~laminar.errors.ProtocolError` when it is not.
    """
    uri = node_uri(cluster, peer)
    if uris is not None and uri not in uris:
        raise ProtocolError("certificate", f"the certificate of {peer} lacks {uri}")
