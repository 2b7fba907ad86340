"""Codec of a bus message: a topic and a payload in one frame.

The header's ``channel`` field is the length of the topic, with which the body begins.
"""

from __future__ import annotations

from laminar.errors import ConfigError, ProtocolError
from laminar.wire.frames import CONTROL_BODY_BYTES_MAX, Frame, Kind, encode_frame

TOPIC_BYTES_MAX = 128


def encode_message(topic: str, payload: bytes) -> bytes:
    """A MESSAGE frame.

    Raises :class:`~laminar.errors.ConfigError` when the topic or the message is too long.
    """
    name = topic.encode()
    if not 1 <= len(name) <= TOPIC_BYTES_MAX:
        raise ConfigError(
            f"a topic must have 1 to {TOPIC_BYTES_MAX} bytes, got {len(name)}: {topic!r}"
        )
    if len(name) + len(payload) > CONTROL_BODY_BYTES_MAX:
        raise ConfigError(
            f"a message on {topic!r} has {len(payload)} bytes; the limit is "
            f"{CONTROL_BODY_BYTES_MAX - len(name)}: split it, or send it as data"
        )
    return encode_frame(Kind.MESSAGE, name + payload, channel=len(name))


def decode_message(frame: Frame) -> tuple[str, bytes]:
    """The topic and the payload of a MESSAGE frame.

    Raises :class:`~laminar.errors.ProtocolError` when there is no proper topic.
    """
    body, length = frame.body_bytes(), frame.channel
    if not 1 <= length <= min(TOPIC_BYTES_MAX, len(body)):
        raise ProtocolError("topic", f"a topic of {length} bytes in a message of {len(body)}")
    try:
        return body[:length].decode(), body[length:]
    except UnicodeDecodeError as error:
        raise ProtocolError("topic", f"a topic that is not UTF-8: {error}") from error
