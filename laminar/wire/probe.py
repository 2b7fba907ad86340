"""Health probe: a handshake that starts no session and returns the receiver's status.

The ``Hello`` marks the connection as a probe. An accepted probe gets a ``Status`` frame with the
receiver's id, as many more as the status payload needs, and a ``Close``.
"""

from __future__ import annotations

from contextlib import closing
from typing import Final

import anyio

from laminar.errors import ConfigError, ProtocolError, StreamBrokenError
from laminar.model import Incarnation, NodeId, node_id
from laminar.net.stream import ByteStream
from laminar.net.tls import certified
from laminar.wire import control
from laminar.wire.close_frame import close_frame
from laminar.wire.credentials import Credentials
from laminar.wire.frames import CONTROL_BODY_BYTES_MAX, Kind, encode_frame
from laminar.wire.handshake import check_certificate
from laminar.wire.handshake_driver import introduce, receive_frames
from laminar.wire.messages import Hello, Purpose

STATUS_BYTES_MAX: Final = 16 * 1024 * 1024

NO_INCARNATION: Final = Incarnation(0)
"""The incarnation of a prober, which need not be a node."""


def answer_probe(node: NodeId, status: bytes) -> bytes:
    """The frames with which ``node`` answers an accepted probe."""
    parts = range(0, len(status), CONTROL_BODY_BYTES_MAX)
    bodies = [node.encode(), *(status[at : at + CONTROL_BODY_BYTES_MAX] for at in parts)]
    frames = [encode_frame(Kind.STATUS, body) for body in bodies]
    return b"".join([*frames, close_frame("the probe is complete")])


class Prober:
    """Asks receivers for their status."""

    def __init__(
        self, local: NodeId, cluster: str, credentials: Credentials, timeout_s: float
    ) -> None:
        """Authenticate as ``local``; ``timeout_s`` applies to each step."""
        self._local = local
        self._cluster = cluster
        self._credentials = credentials
        self._timeout_s = timeout_s

    async def probe(self, addr: str) -> tuple[NodeId, bytes]:
        """Return the id and status of the receiver at ``addr`` (``host:port``).

        Raises :class:`~laminar.errors.StreamBrokenError` if the connection fails,
        :class:`~laminar.errors.StreamUntrustedError` or :class:`~laminar.errors.ProtocolError` if
        the handshake fails, and :class:`~laminar.errors.ConfigError` if ``addr`` is invalid.
        """
        try:
            with anyio.fail_after(self._timeout_s):
                stream = await self._credentials.network.connect(addr)
        except TimeoutError as error:
            raise StreamBrokenError(f"no response within {self._timeout_s:g} s") from error
        with closing(stream):
            try:
                with anyio.fail_after(self._timeout_s):
                    return await self._probe(stream)
            except TimeoutError as error:
                detail = (
                    f"it accepted the connection but did not respond within {self._timeout_s:g} s"
                )
                raise ProtocolError("timeout", detail) from error
            except StreamBrokenError as error:
                raise ProtocolError("hangup", f"it closed the connection: {error}") from error

    async def _probe(self, stream: ByteStream) -> tuple[NodeId, bytes]:
        uris = await certified(stream)
        hello = Hello(self._cluster, self._local, NO_INCARNATION, round=1, purpose=Purpose.PROBE)
        frames, decoder = await introduce(stream, hello, self._credentials.keys)
        replies: list[bytes] = []
        while True:
            for frame in frames:
                body = frame.body_bytes()
                if frame.kind == Kind.STATUS and sum(map(len, replies)) < STATUS_BYTES_MAX:
                    replies.append(body)
                elif frame.kind == Kind.CLOSE and replies:
                    return self._verified_node(replies[0], uris), b"".join(replies[1:])
                elif frame.kind == Kind.CLOSE:
                    raise _refusal(control.decode_close(body).reason)
                else:
                    raise ProtocolError("order", f"a frame of kind {frame.kind} in a status")
            frames = await receive_frames(stream, decoder)

    def _verified_node(self, name: bytes, uris: frozenset[str] | None) -> NodeId:
        try:
            node = node_id(name.decode())
        except (ConfigError, UnicodeDecodeError) as error:
            raise ProtocolError("control", f"a status without a valid node id: {error}") from error
        check_certificate(self._cluster, node, uris)
        return node


def _refusal(text: str) -> ProtocolError:
    """Rebuild the receiver's error from its CLOSE reason, formatted as ``reason: detail``."""
    reason, colon, detail = text.partition(": ")
    return ProtocolError(reason, detail) if colon else ProtocolError("refused", text)
