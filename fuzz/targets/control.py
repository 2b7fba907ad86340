"""The bodies of control frames.

A decoder returns a value that survives a round trip, or raises ``ProtocolError``.
An input's first byte chooses the decoder, the rest is the body.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from fuzz.invariants import expect
from laminar.errors import ProtocolError
from laminar.model import BarrierFlags, CheckpointBarrier, CheckpointId, Epoch, Incarnation, NodeId
from laminar.security.keyring import KEY_ID_BYTES
from laminar.wire import control
from laminar.wire.frames import HEADER_BYTES, PREFACE, encode_preface, negotiate
from laminar.wire.messages import (
    NONCE_BYTES,
    PROOF_BYTES,
    Challenge,
    Close,
    EndSummary,
    Hello,
    Proof,
    Welcome,
)


def _negotiate(body: bytes) -> int:
    return negotiate(body[: PREFACE.size].ljust(PREFACE.size, b"\0"))


Decoder = Callable[[bytes], Any]
Encoder = Callable[[Any], bytes]

PAIRS: tuple[tuple[Decoder, Encoder | None], ...] = (
    (_negotiate, None),
    (control.decode_hello, control.encode),
    (control.decode_welcome, control.encode),
    (control.decode_channel_name, control.encode_channel_name),
    (control.decode_close, control.encode_close),
    (control.decode_barrier, lambda barrier: control.encode_barrier(*barrier)),
    (
        control.decode_timestamp,
        lambda time: control.encode_watermark(time, 0, 1)[HEADER_BYTES:],
    ),
    (control.decode_challenge, control.encode),
    (control.decode_proof, control.encode),
    (control.decode_fingerprint, control.encode_fingerprint),
    (control.decode_reset, lambda reset: control.encode_reset(*reset)),
    (control.decode_end, control.encode),
)
"""Every decoder, and its encoder. Append only: the corpus depends on the order."""


def check(data: bytes) -> None:
    """Decode, encode and decode again."""
    if not data:
        return
    decode, encode = PAIRS[data[0] % len(PAIRS)]
    try:
        value = decode(data[1:])
    except ProtocolError:
        return
    if encode is not None:
        again = decode(encode(value))
        expect(again == value, f"{value!r} was decoded as {again!r}")


def seeds() -> Iterator[tuple[str, bytes]]:
    """One body for each decoder, and some at the edges."""
    node, incarnation = NodeId("worker-1"), Incarnation(1_700_000_000)
    channels = {"default": (12, 9), "orders": (2**64 - 1, 0)}
    barrier = CheckpointBarrier(CheckpointId(7), Epoch(3), BarrierFlags.SAVEPOINT)
    nonce, key, proof = b"n" * NONCE_BYTES, b"k" * KEY_ID_BYTES, b"p" * PROOF_BYTES
    keyed = Hello("laminar", node, incarnation, 2, nonce, (key, key))
    bodies = {
        "preface": encode_preface(),
        "hello": control.encode(Hello("laminar", node, incarnation, 1)),
        "welcome": control.encode(Welcome(node, incarnation, 1 << 23, 1 << 14, 1, channels)),
        "channel-name": control.encode_channel_name("orders"),
        "close": control.encode_close(Close("the receiver is done")),
        "barrier": control.encode_barrier(barrier, 41),
        "timestamp": bytes(7) + b"\x80",
        "challenge": control.encode(Challenge(node, nonce, key, proof)),
        "proof": control.encode(Proof(proof)),
        "fingerprint": control.encode_fingerprint({"kind": "hash", "vnodes": "256"}),
        "reset": control.encode_reset("orders", "OSError: no such input"),
        "end": control.encode(EndSummary(30_000, incarnation)),
    }
    for number, (name, body) in enumerate(bodies.items()):
        yield name, bytes([number]) + body
        yield f"{name}-cut", bytes([number]) + body[:-1]
    yield "hello-keyed", b"\x01" + control.encode(keyed)
    yield "welcome-exclusive", b"\x02" + control.encode(Welcome(node, incarnation, 9, 9, 1, {}, 5))
    yield "barrier-incomplete", b"\x05" + b"\x82\xa2id\x01\xa5epoch\x01"
    yield "deep", b"\x01" + b"\x91" * 600
    yield "endless", b"\x02" + b"\xdd\xff\xff\xff\xff"
    yield "timestamp-extension", b"\x01" + b"\x81\xa7cluster\xd6\xff" + b"\xff" * 4
