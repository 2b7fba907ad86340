import io
from functools import partial

from hypothesis import given
from hypothesis import strategies as st

from laminar.hosting.pipes import encode_frame, read_frame


@given(st.lists(st.binary(max_size=20) | st.just(b"1\n\n"), max_size=4))
def test_a_truncated_input_yields_exactly_its_complete_frames(payloads):
    stream = b""
    for count, payload in enumerate([*payloads, b"never complete"]):
        frame = encode_frame(payload)
        for end in range(len(frame)):
            source = io.BytesIO(stream + frame[:end])
            assert list(iter(partial(read_frame, source), None)) == payloads[:count]
        stream += frame
