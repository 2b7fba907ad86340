import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar.bus.messages import TOPIC_BYTES_MAX, decode_message, encode_message
from laminar.errors import ConfigError, ProtocolError
from laminar.wire.frames import CONTROL_BODY_BYTES_MAX, Frame, FrameDecoder, Kind


def decode(frame: bytes) -> tuple[str, bytes]:
    decoder = FrameDecoder(lambda channel, length: None)
    decoder.open_for_data(lambda channel, length: None, 0)
    frames = []
    while frame:
        buffer = decoder.buffer()
        part, frame = frame[: len(buffer)], frame[len(buffer) :]
        buffer[: len(part)] = part
        frames += decoder.received(len(part))
    return decode_message(*frames)


@given(st.text(min_size=1, max_size=TOPIC_BYTES_MAX // 4), st.binary())
@pytest.mark.slow
def test_message_round_trip(topic, payload):
    assert decode(encode_message(topic, payload)) == (topic, payload)


def test_the_largest_message_fits_and_a_larger_one_is_refused():
    payload = b"x" * (CONTROL_BODY_BYTES_MAX - 5)
    assert decode(encode_message("votes", payload)) == ("votes", payload)
    with pytest.raises(ConfigError, match="split it"):
        encode_message("votes", payload + b"x")


@pytest.mark.parametrize("topic", ["", "x" * (TOPIC_BYTES_MAX + 1)])
def test_empty_or_long_topic_is_refused(topic):
    with pytest.raises(ConfigError, match="topic"):
        encode_message(topic, b"")


@given(st.integers(0, 2**16 - 1), st.binary(max_size=200))
def test_any_frame_decodes_or_is_a_protocol_error(length, body):
    frame = Frame(Kind.MESSAGE, 0, length, 0, body)
    if 1 <= length <= min(len(body), TOPIC_BYTES_MAX) and is_utf8(body[:length]):
        assert decode_message(frame) == (body[:length].decode(), body[length:])
    else:
        with pytest.raises(ProtocolError, match="topic"):
            decode_message(frame)


def is_utf8(text: bytes) -> bool:
    return text.decode(errors="replace").encode() == text
