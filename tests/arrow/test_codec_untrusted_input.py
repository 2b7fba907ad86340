"""The decoder rejects truncated, corrupt and forged bodies."""

import struct

import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from laminar.arrow.codec import BatchDecoder, BatchEncoder
from laminar.errors import ProtocolError
from tests.arrow.round_trip import LIMIT, body_of
from tests.arrow_memory import allocated_bytes


class TestUntrustedInput:
    BATCH = pa.RecordBatch.from_arrays(
        [
            pa.array(range(40)),
            pa.array([f"word {n}" for n in range(40)]),
            pa.array([[n, n] for n in range(40)]),
            pa.array(["p", "q"] * 20).dictionary_encode(),
        ],
        ["i", "s", "l", "d"],
    )

    def body(self, compression=None):
        _, buffers, _ = BatchEncoder(LIMIT, compression).encode(self.BATCH)
        return body_of(buffers)

    def refused(self, body, starts=True, decoder=None):
        with pytest.raises(ProtocolError) as caught:
            (decoder or BatchDecoder(LIMIT)).decode(body, starts)
        assert caught.value.reason == "arrow"

    @pytest.mark.parametrize("compression", [None, "lz4", "zstd"])
    def test_truncated_body_is_rejected(self, compression):
        body = self.body(compression)
        for length in range(0, len(body), 7):
            self.refused(body[:length])

    @pytest.mark.parametrize("tail", [b"\0", b"\0" * 8, b"\xff\xff\xff\xff\0\0\0\0"])
    def test_trailing_bytes_are_rejected(self, tail):
        self.refused(self.body() + tail)

    def test_two_batches_are_rejected(self):
        encoder = BatchEncoder(LIMIT)
        first, second = (body_of(encoder.encode(self.BATCH)[1]) for _ in range(2))
        self.refused(first + second)

    def test_batch_before_the_schema_is_rejected(self):
        self.refused(self.body(), starts=False)

    def test_schema_without_a_batch_is_rejected(self):
        self.refused(self.BATCH.schema.serialize().to_pybytes())

    def test_end_of_stream_marker_is_rejected(self):
        decoder = BatchDecoder(LIMIT)
        decoder.decode(self.body(), True)
        self.refused(b"\xff\xff\xff\xff\0\0\0\0", starts=False, decoder=decoder)

    def test_huge_metadata_length_is_rejected_without_allocating(self):
        before = allocated_bytes()
        self.refused(b"\xff\xff\xff\xff" + struct.pack("<i", 2**31 - 1) + bytes(100))
        self.refused(struct.pack("<i", 2**31 - 1) + bytes(100))
        assert allocated_bytes() - before < 1 << 20

    @settings(max_examples=200)
    @given(st.binary(max_size=300), st.booleans())
    def test_random_bytes_are_rejected(self, noise, framed):
        self.refused((b"\xff\xff\xff\xff\x40\0\0\0" if framed else b"") + noise)

    @settings(max_examples=400)
    @given(st.data(), st.sampled_from([None, "lz4", "zstd"]))
    def test_corrupt_batch_is_rejected_or_valid(self, data, compression):
        """A decoded batch must not cause out-of-bounds reads."""
        body = bytearray(self.body(compression))
        for _ in range(data.draw(st.integers(1, 4))):
            position = data.draw(st.integers(0, len(body) - 1))
            body[position] = data.draw(st.integers(0, 255))
        try:
            batch = BatchDecoder(LIMIT).decode(bytes(body), True)
        except ProtocolError:
            return
        batch.validate()

    def test_out_of_bounds_offsets_are_rejected(self):
        """The structure is valid; only ``validate`` detects it."""
        body = bytearray(self.body())
        offsets = struct.pack("<3i", 0, 6, 12)
        where = body.index(offsets) + 4 * 40
        body[where : where + 4] = struct.pack("<i", 1 << 30)
        self.refused(bytes(body))
