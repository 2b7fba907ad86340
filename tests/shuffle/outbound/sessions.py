"""An outbound session without a socket, and the frames that its peer sends."""

import pyarrow as pa

from laminar.config import ShuffleConfig
from laminar.security.keyring import Keyring
from laminar.shuffle.outbound.session import OutboundSession
from laminar.wire import control
from laminar.wire.frames import HEADER, HEADER_BYTES, Frame, Kind
from laminar.wire.messages import Welcome

WINDOW = 10_000


def session(keys=(), **settings):
    limits = {"window_bytes": WINDOW, "coalesce_bytes": 1000, "target_frame_bytes": 3000}
    ring = Keyring(keys) if keys else None
    return OutboundSession("me", "you", 7, ShuffleConfig(**{**limits, **settings}), ring)


def welcome(
    received=None,
    consumed=None,
    *,
    incarnation=1,
    node="you",
    window=1 << 30,
    controls=99,
    since=1,
):
    received, consumed = received or {}, consumed or {}
    channels = {name: (last, consumed.get(name, 0)) for name, last in received.items()}
    body = control.encode(Welcome(node, incarnation, window, controls, since, channels))
    return Frame(Kind.WELCOME, 0, 0, 0, body)


def opened(**settings):
    out = session(**settings)
    connect(out)
    return out


def connect(out, *args, **more):
    out.detach()
    out.hello()
    out.on_frame(welcome(*args, **more))


def frames_of(buffers):
    wire = b"".join(bytes(buffer) for buffer in buffers)
    frames = []
    while wire:
        length, kind, flags, channel, sequence = HEADER.unpack_from(wire)
        body = wire[HEADER_BYTES : HEADER_BYTES + length]
        frames.append(Frame(kind, flags, channel, sequence, body))
        wire = wire[HEADER_BYTES + length :]
    return frames


def taken(out, bytes_max=1 << 30):
    return frames_of(out.take(bytes_max))


def kinds(frames):
    return [frame.kind for frame in frames]


def rows(count=1, width=10, start=0):
    pad = ["x" * width] * count
    return pa.RecordBatch.from_pydict({"n": range(start, start + count), "pad": pad})


def credit(channel, sequence):
    return Frame(Kind.CREDIT, 0, channel, sequence, b"")
