"""Dialler: connects to another node's acceptor and handshakes, for non-data connections."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import anyio

from laminar.config import ShuffleConfig
from laminar.errors import (
    HandshakeRefusedError,
    PeerUnreachableError,
    ProtocolError,
    RemoteError,
    StreamError,
)
from laminar.model import Incarnation, NodeId
from laminar.net.interfaces import source_host
from laminar.net.link_failure import LinkEnds, Symptom
from laminar.net.stream import ByteStream, stalled_at
from laminar.net.tls import certified
from laminar.wire import control
from laminar.wire.credentials import Credentials
from laminar.wire.dial_budget import DialBudget
from laminar.wire.frames import Frame, FrameDecoder, Kind
from laminar.wire.handshake import check_certificate
from laminar.wire.handshake_driver import introduce
from laminar.wire.messages import Hello, Purpose
from laminar.wire.probe import NO_INCARNATION


@dataclass(frozen=True, slots=True)
class Dialled:
    """An outgoing connection that has completed the handshake."""

    stream: ByteStream
    decoder: FrameDecoder
    incarnation: Incarnation
    """The peer's incarnation; ``NO_INCARNATION`` for a probe."""
    frames: list[Frame]
    """Frames that were received along with the handshake response."""


@contextmanager
def attempt(budget: DialBudget) -> Iterator[None]:
    """Run one connection attempt under the timeout of ``budget``, and charge it on failure."""
    timeout_s = budget.timeout_s
    budget.stalled = budget.stalled and budget.truncated  # too short to detect a stall again
    budget.accepted = False
    began = anyio.current_time()
    try:
        with anyio.fail_after(timeout_s):
            yield
        budget.accepted = False
    except Exception as error:
        budget.failed(anyio.current_time() - began, silent=isinstance(error, TimeoutError))
        raise


@contextmanager
def handshaking(stream: ByteStream, budget: DialBudget) -> Iterator[None]:
    """Run the handshake of an attempt that the host accepted; close ``stream`` if it fails."""
    budget.accepted = True
    try:
        yield
    except BaseException:
        budget.stalled = budget.stalled or stalled_at(stream) is not None
        stream.close()
        raise


def describe_failure(error: Exception, budget: DialBudget, ends: LinkEnds) -> str:
    """Describe why the latest attempt failed."""
    if budget.stalled:
        return ends.describe(Symptom.LARGE_PACKETS)
    return ends.describe(Symptom.BUSY) if budget.accepted else ends.explain(error)


@dataclass(frozen=True, slots=True, eq=False)
class Dialler:
    """Dials on behalf of one node."""

    _local: NodeId
    _incarnation: Incarnation
    _config: ShuffleConfig
    _credentials: Credentials

    async def dial(self, peer: NodeId, addr: str, purpose: Purpose, budget: DialBudget) -> Dialled:
        """Make one attempt, limited by ``budget``, to connect to ``peer`` at ``addr``.

        Raises a :class:`~laminar.errors.RemoteError` on failure.
        """
        try:
            with attempt(budget):
                stream = await self._credentials.network.connect(addr)
                with handshaking(stream, budget):
                    return await self._greet(stream, peer, purpose)
        except (StreamError, TimeoutError) as error:
            ends = LinkEnds(self._local, peer, addr, "TCP", source_host(addr))
            raise PeerUnreachableError(describe_failure(error, budget, ends), peer=peer) from error
        except RemoteError as error:
            error.peer = peer
            raise

    async def _greet(self, stream: ByteStream, peer: NodeId, purpose: Purpose) -> Dialled:
        config = self._config
        check_certificate(config.cluster, peer, await certified(stream))
        hello = Hello(config.cluster, self._local, self._incarnation, round=1, purpose=purpose)
        (frame, *more), decoder = await introduce(stream, hello, self._credentials.keys)
        if frame.kind == Kind.CLOSE:
            reason = control.decode_close(frame.body_bytes()).reason
            refusal = HandshakeRefusedError(f"peer {peer} refused the connection: {reason}")
            refusal.reason = reason.partition(":")[0]
            raise refusal
        if purpose is Purpose.PROBE:
            return Dialled(stream, decoder, NO_INCARNATION, [frame, *more])
        if frame.kind != Kind.WELCOME:
            raise ProtocolError("order", f"a frame of kind {frame.kind} instead of Welcome")
        welcome = control.decode_welcome(frame.body_bytes())
        if welcome.node != peer:
            raise ProtocolError("identity", f"expected {peer}, found {welcome.node}")
        return Dialled(stream, decoder, welcome.incarnation, more)
