"""Handshake: the client and server state machines, up to mutual identification. Pure.

The session handles everything after that: see ``docs/design/wire.md``. The driver is
:mod:`laminar.wire.handshake_driver`.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from msgspec.structs import replace

from laminar.config import ShuffleConfig
from laminar.errors import ProtocolError
from laminar.model import NodeId, node_uri
from laminar.wire import control
from laminar.wire.authentication import NO_KEY_REMEDY, Challenger, Prover
from laminar.wire.frames import KIND_NAMES, Frame, Kind, encode_frame, encode_preface, negotiate
from laminar.wire.messages import Challenge, Hello, Purpose


class ClientHandshake:
    """The client side of one connection's handshake.

    ``nonce`` is never used twice; without keys it is not used at all.
    """

    def __init__(self, hello: Hello, keys: Sequence[bytes], nonce: bytes) -> None:
        self._prover = Prover(keys, nonce) if keys else None
        if self._prover is not None:
            hello = replace(hello, nonce=nonce, key_ids=self._prover.key_ids)
        self._body = control.encode(hello)
        self._proven = False
        self.peer_preface = b""
        """The first bytes from the receiver."""

    @property
    def frame(self) -> bytes:
        """The HELLO frame."""
        return encode_frame(Kind.HELLO, self._body)

    def answer(self, challenge: Challenge) -> bytes:
        """The PROOF frame, now that the receiver has proven that it has the key.

        Raises :class:`~laminar.errors.ProtocolError` when it has not.
        """
        if self._prover is None or self._proven:
            raise ProtocolError("order", "an unexpected Challenge")
        preface = encode_preface()
        proof = self._prover.answer(challenge, preface, self.peer_preface, self._body)
        self._proven = True
        return encode_frame(Kind.PROOF, control.encode(proof))

    def check_proven(self) -> None:
        """Raise :class:`~laminar.errors.ProtocolError` if the receiver skipped its proof."""
        if self._prover is not None and not self._proven:
            raise ProtocolError("key", "the receiver did not prove that it has the key")


class ServerHandshake:
    """The server side of one connection's handshake.

    ``nonce`` is never used twice; without keys it is not used at all.
    """

    def __init__(
        self, local: NodeId, config: ShuffleConfig, keys: Sequence[bytes], nonce: bytes
    ) -> None:
        self.certified: Collection[str] | None = None
        """The URIs in the peer's certificate; None when it has shown none."""
        self._local = local
        self._config = config
        self._keys = keys
        self._nonce = nonce
        self._preface = encode_preface()
        self._preface_due = True
        self._challenger: Challenger | None = None
        self._hello: Hello | None = None

    def on_preface(self, preface: bytes) -> None:
        """Process the peer's preface.

        Raises :class:`~laminar.errors.ProtocolError` if it is invalid or incompatible.
        """
        try:
            negotiate(preface)
        except ProtocolError as error:
            if error.reason == "release":
                self._preface = preface  # or the old peer would not read why it is refused
            raise
        if self._keys:
            self._challenger = Challenger(self._keys, self._nonce, self._local, preface)

    def on_frame(self, frame: Frame) -> bytes | Hello:
        """Return the reply to send, or the peer's ``Hello`` once the peer is verified.

        Raises :class:`~laminar.errors.ProtocolError` if the peer is rejected.
        """
        if self._hello is None:
            return self._on_hello(_body(frame, Kind.HELLO, "Hello"))
        if self._challenger is not None:
            self._challenger.check(control.decode_proof(_body(frame, Kind.PROOF, "Proof")))
        return self._hello

    def _on_hello(self, body: bytes) -> bytes | Hello:
        self._hello = hello = control.decode_hello(body)
        if hello.cluster != self._config.cluster:
            raise ProtocolError("cluster", f"this node's cluster is not {hello.cluster!r}")
        if hello.node == self._local and hello.purpose in (Purpose.DATA, Purpose.BUS):
            raise ProtocolError("identity", f"{hello.node} is this node's own id")
        uri = node_uri(hello.cluster, hello.node)
        if self.certified is not None and uri not in self.certified:
            raise ProtocolError("certificate", f"the certificate of {hello.node} lacks {uri}")
        if self._challenger is not None:
            challenge = self._challenger.challenge(hello, body, self._preface)
            return self.prefaced(encode_frame(Kind.CHALLENGE, control.encode(challenge)))
        if hello.key_ids:
            raise ProtocolError(
                "key",
                f"{hello.node} requires a key, but this node has none: {NO_KEY_REMEDY}",
            )
        return hello

    def prefaced(self, frame: bytes) -> bytes:
        """Prepend the preface to ``frame``, unless it has already been sent."""
        preface = self._preface if self._preface_due else b""
        self._preface_due = False
        return preface + frame


def _body(frame: Frame, kind: int, name: str) -> bytes:
    if frame.kind != kind:
        raise ProtocolError("order", f"{KIND_NAMES[frame.kind]} instead of {name}")
    return frame.body_bytes()
