"""Compressed bodies are measured before anything is allocated for them."""

import struct

import numpy as np
import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar.arrow.codec import BatchDecoder, BatchEncoder
from laminar.arrow.decompression_limit import inflated_bytes
from laminar.errors import BatchTooLargeError, ProtocolError
from tests.arrow_memory import allocated_bytes

MIB = 1 << 20
ZEROS = pa.RecordBatch.from_arrays([pa.array(np.zeros(MIB, np.int8))], ["x"])
CODECS = ["lz4", "zstd"]


def body_of(batch, compression, limit=64 * MIB):
    _, buffers, _ = BatchEncoder(limit, compression).encode(batch)
    return b"".join(map(bytes, buffers))


def words(count):
    """A dictionary that is large until it is compressed."""
    values = pa.array([f"{number:0200}" for number in range(count)])
    return pa.RecordBatch.from_arrays(
        [pa.DictionaryArray.from_arrays(pa.array([0, 1], pa.int32()), values)], ["x"]
    )


@pytest.mark.parametrize("compression", CODECS)
def test_decompressed_lengths_are_summed(compression):
    two = pa.RecordBatch.from_arrays([ZEROS.column(0), ZEROS.column(0)], ["x", "y"])
    assert len(body_of(two, compression)) < MIB / 10
    assert inflated_bytes(body_of(two, compression)) == 2 * MIB


@pytest.mark.parametrize("compression", CODECS)
def test_dictionaries_are_counted(compression):
    assert inflated_bytes(body_of(words(1000), compression)) > 200_000


def test_uncompressed_body_does_not_inflate():
    assert inflated_bytes(body_of(ZEROS, None)) == 0
    assert inflated_bytes(body_of(words(10), None)) == 0


def test_incompressible_buffer_counts_at_most_its_size():
    noise = np.random.default_rng(1).integers(0, 256, MIB, np.uint8)
    batch = pa.RecordBatch.from_arrays([pa.array(noise)], ["x"])
    assert inflated_bytes(body_of(batch, "lz4")) in (0, MIB)


@pytest.mark.parametrize("compression", CODECS)
def test_decompression_bomb_is_rejected_before_allocating(compression):
    body = body_of(ZEROS, compression)
    before = allocated_bytes()
    with pytest.raises(ProtocolError, match=r"decompresses to 1,048,576, more than .* 1,048,575"):
        BatchDecoder(MIB - 1, validate_full=True).decode(body, starts_stream=True)
    assert allocated_bytes() == before
    assert BatchDecoder(MIB, validate_full=True).decode(body, starts_stream=True).num_rows == MIB


@pytest.mark.parametrize("compression", CODECS)
def test_encoder_enforces_the_decompression_limit(compression):
    batch = words(10_000)
    assert len(body_of(batch, compression)) < MIB
    with pytest.raises(BatchTooLargeError, match="smaller dictionaries"):
        body_of(batch, compression, MIB)


def forge(length):
    """A body whose one buffer claims to have that length."""
    body = body_of(ZEROS, "lz4")
    at = body.rindex(struct.pack("<q", MIB))
    return body[:at] + struct.pack("<q", length) + body[at + 8 :]


@pytest.mark.parametrize("forged", [-2, -(2**63)])
def test_a_negative_length_is_refused(forged):
    with pytest.raises(ProtocolError, match=f"a compressed buffer of {forged} bytes"):
        inflated_bytes(forge(forged))


def test_forged_length_is_checked_against_the_limit():
    with pytest.raises(ProtocolError, match="decompresses to"):
        BatchDecoder(MIB, validate_full=True).decode(forge(2**40), starts_stream=True)


def test_custom_batch_metadata_is_rejected():
    """It could say, as Arrow 0.17 did, that the batch is compressed."""
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, ZEROS.schema) as writer:
        writer.write_batch(ZEROS, custom_metadata={"ARROW:experimental_compression": "zstd"})
    with pytest.raises(ProtocolError, match="custom metadata"):
        inflated_bytes(sink.getvalue())


BODY = body_of(pa.RecordBatch.from_pydict({"a": [1, 2], "b": ["x", None]}), "lz4")


@given(cut=st.integers(0, len(BODY)))
def test_truncated_body_is_rejected_or_ends_between_messages(cut):
    try:
        assert inflated_bytes(BODY[:cut]) <= inflated_bytes(BODY)
    except ProtocolError as error:
        assert error.reason == "arrow"  # noqa: PT017 - both outcomes are right


@given(
    at=st.integers(0, len(BODY) - 8),
    value=st.one_of(st.integers(0, 2**64 - 1), st.sampled_from([2**31 - 1, 2**32 - 1, 2**63])),
)
def test_corrupt_body_is_rejected_or_measured(at, value):
    damaged = BODY[:at] + struct.pack("<Q", value) + BODY[at + 8 :]
    try:
        assert inflated_bytes(damaged) >= 0
    except ProtocolError as error:
        assert error.reason == "arrow"  # noqa: PT017 - both outcomes are right
