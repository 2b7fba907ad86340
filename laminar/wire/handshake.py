"""Handshake: the client and server state machines, up to mutual identification.

With a shared cluster key, both sides authenticate by challenge and response::

    sender   → receiver   Hello      a nonce, and the ids of the keys it has
    receiver → sender     Challenge  a nonce, the id of the key to use, the receiver's proof
    sender   → receiver   Proof      the sender's proof
    receiver → sender     Welcome    the session state, sent only after authentication

A proof is the HMAC-SHA256 (RFC 2104) of the prover's role followed by the transcript: everything
both sides have sent, including their nonces. A proof therefore cannot be replayed for another
connection, node, round or protocol version, nor reflected to its author.

Pure: the drivers, such as :mod:`.handshake_driver`, supply the nonces. The session handles all that
follows; see ``docs/design/wire.md``, and ``docs/design/security.md`` for the threat model.
"""

from __future__ import annotations

import hmac
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final, Literal, TypeAlias

from msgspec.structs import replace

from laminar.config import ShuffleConfig
from laminar.errors import ConfigError, ProtocolError
from laminar.model import NodeId, node_uri
from laminar.security.keyring import key_id
from laminar.wire import control
from laminar.wire.frames import KIND_NAMES, Frame, Kind, encode_frame, encode_preface, negotiate
from laminar.wire.messages import NONCE_BYTES, Challenge, Hello, Proof, Purpose

Role: TypeAlias = Literal["sender", "receiver"]

NO_KEY_REMEDY: Final = "configure a common key, or set allow_unauthenticated on both sides"


@dataclass(frozen=True, slots=True)
class Transcript:
    """The handshake data that precedes the proofs, as sent on the wire."""

    sender_preface: bytes
    receiver_preface: bytes
    hello: bytes
    """The body of the ``Hello`` frame: cluster, node, incarnation, round, nonce, key ids."""
    node: NodeId
    """The receiver's node id."""
    nonce: bytes
    """The receiver's nonce."""
    key_id: bytes

    def proof(self, role: Role, key: bytes) -> bytes:
        """The proof that ``role`` has ``key``. Each part is preceded by its length."""
        mac = hmac.new(key, digestmod="sha256")
        for part in (
            b"laminar authentication 1",
            role.encode(),
            self.sender_preface,
            self.receiver_preface,
            self.hello,
            self.node.encode(),
            self.nonce,
            self.key_id,
        ):
            mac.update(len(part).to_bytes(4, "little"))
            mac.update(part)
        return mac.digest()

    def check(self, role: Role, key: bytes, proof: bytes) -> None:
        """Raise :class:`~laminar.errors.ProtocolError` unless ``role`` has ``key``."""
        if not hmac.compare_digest(self.proof(role, key), proof):
            raise ProtocolError("key", f"the {role} did not prove that it has the key")


class ClientHandshake:
    """The client side of one connection's handshake.

    ``nonce`` is never used twice; without keys it is not used at all.
    """

    def __init__(self, hello: Hello, keys: Sequence[bytes], nonce: bytes) -> None:
        self._keys = _by_id(keys, nonce)
        if keys:
            hello = replace(hello, nonce=nonce, key_ids=tuple(self._keys))
        self._body = control.encode(hello)
        self.frame = encode_frame(Kind.HELLO, self._body)
        self._proven = False
        self.peer_preface = b""
        """The first bytes from the receiver."""

    def answer(self, challenge: Challenge) -> bytes:
        """The PROOF frame, now that the receiver has proven that it has the key.

        Raises :class:`~laminar.errors.ProtocolError` when it has not.
        """
        if not self._keys or self._proven:
            raise ProtocolError("order", "an unexpected Challenge")
        key = self._keys.get(challenge.key_id)
        if key is None:
            raise ProtocolError("key", "the receiver chose a key that was not offered")
        sent = encode_preface(), self.peer_preface, self._body
        transcript = Transcript(*sent, challenge.node, challenge.nonce, challenge.key_id)
        transcript.check("receiver", key, challenge.proof)
        self._proven = True
        return encode_frame(Kind.PROOF, control.encode(Proof(transcript.proof("sender", key))))

    def check_proven(self) -> None:
        """Raise :class:`~laminar.errors.ProtocolError` if the receiver skipped its proof."""
        if self._keys and not self._proven:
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
        self._keys = _by_id(keys, nonce)
        self._nonce = nonce
        self._preface = encode_preface()
        self._preface_due = True
        self._peer_preface = b""
        self._challenged: tuple[Hello, Transcript] | None = None
        """The peer from which a proof is due, and what that must cover."""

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
        self._peer_preface = preface

    def on_frame(self, frame: Frame) -> bytes | Hello:
        """Return the reply to send, or the peer's ``Hello`` once the peer is verified.

        Raises :class:`~laminar.errors.ProtocolError` if the peer is rejected.
        """
        if self._challenged is None:
            return self._on_hello(_body(frame, Kind.HELLO, "Hello"))
        hello, transcript = self._challenged
        proof = control.decode_proof(_body(frame, Kind.PROOF, "Proof")).proof
        transcript.check("sender", self._keys[transcript.key_id], proof)
        return hello

    def _on_hello(self, body: bytes) -> bytes | Hello:
        hello = control.decode_hello(body)
        if hello.cluster != self._config.cluster:
            raise ProtocolError("cluster", f"this node's cluster is not {hello.cluster!r}")
        if hello.node == self._local and hello.purpose in (Purpose.DATA, Purpose.BUS):
            raise ProtocolError("identity", f"{hello.node} is this node's own id")
        check_certificate(hello.cluster, hello.node, self.certified)
        if not (self._keys or hello.key_ids):
            return hello
        chosen = next((offered for offered in hello.key_ids if offered in self._keys), None)
        if chosen is None:
            raise ProtocolError("key", f"{hello.node} {self._key_mismatch(hello)}")
        prefaces = self._peer_preface, self._preface
        transcript = Transcript(*prefaces, body, self._local, self._nonce, chosen)
        self._challenged = hello, transcript
        proof = transcript.proof("receiver", self._keys[chosen])
        challenge = Challenge(self._local, self._nonce, chosen, proof)
        return self.prefaced(encode_frame(Kind.CHALLENGE, control.encode(challenge)))

    def _key_mismatch(self, hello: Hello) -> str:
        if not self._keys:
            return f"requires a key, but this node has none: {NO_KEY_REMEDY}"
        if not hello.key_ids:
            return f"offers no key, but this node requires one: {NO_KEY_REMEDY}"
        return "offers no matching key: configure a common key, or run as one user"

    def prefaced(self, frame: bytes) -> bytes:
        """Prepend the preface to ``frame``, unless it has already been sent."""
        preface = self._preface if self._preface_due else b""
        self._preface_due = False
        return preface + frame


def check_certificate(cluster: str, node: NodeId, uris: Collection[str] | None) -> None:
    """Raise ``ProtocolError`` unless ``uris``, which are None without TLS, identify ``node``."""
    uri = node_uri(cluster, node)
    if uris is not None and uri not in uris:
        raise ProtocolError("certificate", f"the certificate of {node} lacks {uri}")


def _by_id(keys: Sequence[bytes], nonce: bytes) -> dict[bytes, bytes]:
    """``keys`` by their ids, in order of preference. They are safe only with a whole ``nonce``."""
    if keys and len(nonce) != NONCE_BYTES:
        raise ConfigError(f"a nonce must have {NONCE_BYTES} bytes, got {len(nonce)}")
    return {key_id(key): key for key in keys}


def _body(frame: Frame, kind: int, name: str) -> bytes:
    if frame.kind != kind:
        raise ProtocolError("order", f"{KIND_NAMES[frame.kind]} instead of {name}")
    return frame.body_bytes()
