"""Mutual challenge-response authentication of a new connection with a shared cluster key.

::

    sender   → receiver   Hello      a nonce, and the ids of the keys it has
    receiver → sender     Challenge  a nonce, the id of the key to use, the receiver's proof
    sender   → receiver   Proof      the sender's proof
    receiver → sender     Welcome    the session state, sent only after authentication

A proof is the HMAC-SHA256 (RFC 2104) of the prover's role followed by the transcript: everything
both sides have sent, including their nonces. A proof therefore cannot be replayed for another
connection, node, round or protocol version, nor reflected to its author.

Pure: the drivers supply the nonces. See ``docs/design/security.md`` for the threat model.
"""

from __future__ import annotations

import hmac
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Literal, TypeAlias

from laminar.errors import ConfigError, ProtocolError
from laminar.model import NodeId
from laminar.security.keyring import key_id
from laminar.wire.messages import NONCE_BYTES, Challenge, Hello, Proof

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


class Prover:
    """The sender's side, for one connection."""

    def __init__(self, keys: Sequence[bytes], nonce: bytes) -> None:
        _check(nonce)
        self._keys = {key_id(key): key for key in keys}

    @property
    def key_ids(self) -> tuple[bytes, ...]:
        """The key ids to offer, in order of preference."""
        return tuple(self._keys)

    def answer(
        self, challenge: Challenge, sender_preface: bytes, receiver_preface: bytes, hello: bytes
    ) -> Proof:
        """Check the receiver's proof, and give the sender's.

        Raises :class:`~laminar.errors.ProtocolError` if the receiver does not have the key.
        """
        key = self._keys.get(challenge.key_id)
        if key is None:
            raise ProtocolError("key", "the receiver chose a key that was not offered")
        transcript = Transcript(
            sender_preface,
            receiver_preface,
            hello,
            challenge.node,
            challenge.nonce,
            challenge.key_id,
        )
        transcript.check("receiver", key, challenge.proof)
        return Proof(transcript.proof("sender", key))


class Challenger:
    """The receiver's side, for one connection."""

    def __init__(
        self, keys: Sequence[bytes], nonce: bytes, local: NodeId, sender_preface: bytes
    ) -> None:
        self._keys = {key_id(key): key for key in keys}
        _check(nonce)
        self._nonce = nonce
        self._local = local
        self._sender_preface = sender_preface
        self._transcript: Transcript | None = None

    def challenge(self, hello: Hello, body: bytes, receiver_preface: bytes) -> Challenge:
        """Return the challenge for ``hello``, whose raw frame body is ``body``.

        Raises :class:`~laminar.errors.ProtocolError` if it offers no known key.
        """
        chosen = next((offered for offered in hello.key_ids if offered in self._keys), None)
        if chosen is None:
            raise ProtocolError("key", refusal(hello))
        self._transcript = transcript = Transcript(
            self._sender_preface, receiver_preface, body, self._local, self._nonce, chosen
        )
        proof = transcript.proof("receiver", self._keys[chosen])
        return Challenge(self._local, self._nonce, chosen, proof)

    def check(self, proof: Proof) -> None:
        """Raise :class:`~laminar.errors.ProtocolError` unless the sender has the key."""
        if self._transcript is None:
            raise ProtocolError("order", "Proof before a Challenge")
        key = self._keys[self._transcript.key_id]
        self._transcript.check("sender", key, proof.proof)


def refusal(hello: Hello) -> str:
    """Why a receiver with keys refuses ``hello``."""
    if hello.key_ids:
        return f"{hello.node} offers no matching key: configure a common key, or run as one user"
    return f"{hello.node} offers no key, but this node requires one: {NO_KEY_REMEDY}"


def _check(nonce: bytes) -> None:
    if len(nonce) != NONCE_BYTES:
        raise ConfigError(f"a nonce must have {NONCE_BYTES} bytes, got {len(nonce)}")
