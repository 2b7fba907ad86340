"""Handshake driver: performs the I/O for the handshake state machines."""

from __future__ import annotations

import secrets
from collections.abc import Sequence

from laminar.errors import ProtocolError, StreamBrokenError
from laminar.net.stream import ByteStream, receive_exactly
from laminar.wire import control
from laminar.wire.frames import (
    FETCH_VERSION,
    PREFACE,
    Frame,
    FrameDecoder,
    Kind,
    encode_preface,
    negotiate,
)
from laminar.wire.handshake import ClientHandshake, ServerHandshake
from laminar.wire.messages import NONCE_BYTES, Hello, Purpose


async def introduce(
    stream: ByteStream, hello: Hello, keys: Sequence[bytes]
) -> tuple[list[Frame], FrameDecoder]:
    """Send ``hello``, authenticate with one of ``keys``, and return the first response frames.

    The first is a ``CLOSE`` if the receiver rejects the connection. The caller sets the timeout.
    Raises :class:`~laminar.errors.ProtocolError` and :class:`~laminar.errors.StreamError`.
    """
    introduction = ClientHandshake(hello, keys, secrets.token_bytes(NONCE_BYTES))
    await stream.send_vectored([encode_preface(), introduction.frame])
    introduction.peer_preface = await receive_exactly(stream, PREFACE.size)
    if negotiate(introduction.peer_preface) < FETCH_VERSION and hello.purpose is Purpose.FETCH:
        raise ProtocolError("release", "it runs Laminar 0.7.0 or older: upgrade it")
    decoder = FrameDecoder(refuse_data)
    decoder.open_for_data(refuse_data, 0)
    frames = await receive_frames(stream, decoder)
    if frames[0].kind == Kind.CHALLENGE:
        challenge = control.decode_challenge(frames[0].body_bytes())
        await stream.send_vectored([introduction.answer(challenge)])
        frames = await receive_frames(stream, decoder)
    if frames[0].kind != Kind.CLOSE:
        introduction.check_proven()
    return frames, decoder


async def receive_frames(
    stream: ByteStream, decoder: FrameDecoder, peer: str = "the other side"
) -> list[Frame]:
    """The next frames, at least one."""
    frames: list[Frame] = []
    while not frames:
        count = await stream.receive_into(decoder.buffer())
        if count == 0:
            raise StreamBrokenError(f"{peer} closed the connection")
        frames = decoder.received(count)
    return frames


def refuse_data(channel: int, length: int) -> None:
    """The check of each incoming data frame, on a connection that must not have any."""
    raise ProtocolError("order", f"unexpected body of {length} bytes of data")


async def receive_hello(
    stream: ByteStream, greeting: ServerHandshake
) -> tuple[Hello, FrameDecoder]:
    """Run the server handshake; return the ``Hello``, and the decoder for subsequent frames.

    The caller sets the timeout. Raises :class:`~laminar.errors.ProtocolError` if the peer is
    rejected, and :class:`~laminar.errors.StreamError`.
    """
    greeting.on_preface(await receive_exactly(stream, PREFACE.size))
    decoder = FrameDecoder(refuse_data)
    while True:
        frames = await receive_frames(stream, decoder)
        if len(frames) > 1 or not decoder.idle:
            raise ProtocolError("order", "the peer did not wait for the handshake response")
        reply = greeting.on_frame(frames[0])
        if isinstance(reply, Hello):
            return reply, decoder
        await stream.send_vectored([reply])
