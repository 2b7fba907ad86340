"""Compression restores every byte, narrows what it should, and rejects forged bodies."""

import numpy as np
import pyarrow as pa
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from laminar.arrow.codec import BatchEncoder, stream_buffers
from laminar.arrow.compression.codec import HEADER, LANE, SEGMENT, Level, compress, decompress
from laminar.arrow.compression.layout import Chunks, batch_buffers, buffer_widths
from laminar.arrow.compression.narrowing import narrow, widen
from laminar.errors import ProtocolError
from laminar.shuffle.compression.bodies import CompressedBody
from tests.strategies import SEEDS, batch_of, schemas

LEVELS = (Level.NARROW, Level.ZSTD)
ROWS = 10_000


def round_trip(buffers, schema, level):
    """Check that ``buffers`` are restored, and return their compressed form."""
    # pyarrow pads a sliced union with memory beyond its buffer, which may change at any time.
    buffers = [pa.py_buffer(bytes(buffer)) for buffer in buffers]
    original = b"".join(buffers)
    result = compress(buffers, buffer_widths(schema), level)
    body = b"".join(result.buffers)
    assert (result.original_size, result.size) == (len(original), len(body))
    if len(body) < len(original):
        assert bytes(decompress(body)) == bytes(decompress(pa.py_buffer(body))) == original
    return result


def bytes_per_row(column, level=Level.NARROW):
    batch = pa.record_batch([column], ["x"])
    return round_trip(stream_buffers([batch])[0], batch.schema, level).size / len(column)


@pytest.mark.slow
@settings(max_examples=40, suppress_health_check=list(HealthCheck))
@given(schemas(), SEEDS)
def test_slices_of_every_type_are_restored(schema, rng):
    encoder = BatchEncoder(1 << 30)
    for rows in (700, 600):  # the second continues the stream, with other dictionaries
        batch = batch_of(schema, rows, rng).slice(rng.randrange(20))
        buffers = encoder.encode(batch).buffers
        for level in LEVELS:
            round_trip(buffers, schema, level)


@pytest.mark.slow
@settings(max_examples=60, suppress_health_check=list(HealthCheck))
@given(schemas(), SEEDS)
def test_layout_of_any_type_locates_the_following_column(schema, rng):
    batch = batch_of(schema, 30, rng).append_column("last", pa.array(range(30), pa.int16()))
    stream = Chunks(BatchEncoder(1 << 30).encode(batch).buffers)
    *_, (start, size, width) = batch_buffers(stream, buffer_widths(batch.schema))
    assert width == 2
    assert bytes(stream.view(start, start + size))[:60] == np.arange(30, dtype="<i2").tobytes()


@given(st.sampled_from([16, 32, 64]), st.data())
def test_narrowing_is_exact_for_extreme_and_wrapping_values(bits, data):
    limit = 1 << bits - 1
    anything = st.integers(-limit, limit - 1)
    numbers = data.draw(st.lists(st.integers(-300, 300), min_size=2, max_size=40))
    numbers += data.draw(st.lists(anything | st.sampled_from([-limit, limit - 1]), max_size=2))
    if data.draw(st.booleans()):
        numbers = np.cumsum(np.array(numbers, object) + data.draw(anything) // 64).tolist()
    base = data.draw(anything | st.just(limit - 1))
    numbers = [(n + base + limit) % (2 * limit) - limit for n in numbers]
    values = np.array(numbers, f"int{bits}")
    narrowing, stored = narrow(values)
    restored = np.full_like(values, 85)
    widen(narrowing, stored, restored)
    assert restored.tolist() == values.tolist() == numbers
    assert len(stored) <= len(numbers) * -(-(max(numbers) - min(numbers)).bit_length() // 8)


def uniform(span, low=0):
    return np.random.default_rng(0).integers(low, low + span, ROWS)


@pytest.mark.parametrize(
    ("column", "expected"),
    [
        (pa.array(uniform(1, 2**60)), 0),
        (pa.array(uniform(200, -100), pa.int16()), 1),
        (pa.array(uniform(2**24, -(2**63))), 3),
        (pa.array(uniform(2**40).astype("uint64") + np.uint64(2**63)), 5),
        (pa.array(uniform(200).cumsum() + 2**60, pa.timestamp("ns", "UTC")), 1),
        (pa.array(uniform(3000, 9000).astype("int32"), pa.date32()), 2),
        (pa.array(uniform(60_000)).view(pa.decimal64(15, 2)), 2),
        (pa.array(uniform(60_000)).cast(pa.decimal128(38)), 2),
        (pa.array(uniform(200, -100)).cast(pa.decimal256(76)), 4),
        (pa.array(uniform(5).astype(str)).dictionary_encode(), 1),
        (pa.array(["a", "bcd"] * (ROWS // 2), pa.large_string()), 3),
        (pa.array([[{"n": n % 99}] * (n % 3) for n in range(ROWS)]), 2),
        (pa.array(uniform(200).astype(float)), 8),
    ],
    ids=lambda value: str(getattr(value, "type", "")),
)
def test_integers_take_the_width_of_their_range(column, expected):
    assert expected - 0.01 <= bytes_per_row(column) < expected + 0.1


def test_zstd_follows_narrowing():
    assert bytes_per_row(pa.array(uniform(16, 2**50)), Level.ZSTD) < 0.6


def test_values_under_nulls_are_kept():
    values = uniform(200)
    values[::100] = 2**30
    validity = pa.py_buffer(np.packbits(values < 200, bitorder="little"))
    column = pa.Array.from_buffers(pa.int64(), ROWS, [validity, pa.py_buffer(values)])
    assert bytes_per_row(column) < 4.2


@pytest.mark.parametrize("level", LEVELS)
def test_random_bytes_are_not_worthwhile(level):
    batch = pa.record_batch({"x": uniform(2**63 - 1)})
    assert not round_trip(stream_buffers([batch])[0], batch.schema, level).worthwhile


def test_the_densest_layout_is_within_the_segment_limit():
    large, small = pa.array(range(256)), pa.array(range(256), pa.int16())
    batch = pa.record_batch([large, small] * 50, names=[""] * 100)
    assert round_trip(stream_buffers([batch])[0], batch.schema, Level.NARROW).worthwhile


def forged(*segments, size=4096):
    return HEADER.pack(size) + b"".join(segments)


def segment(size, stored=b"", *, width=0, zstd=False, planes=0):
    lane = LANE.pack(planes, False, 0, 0) if width else b""
    return SEGMENT.pack(0, width, zstd, size, len(stored)) + lane + stored


def zeros(size):
    return pa.compress(bytes(size), "zstd", asbytes=True)


@pytest.mark.parametrize(
    ("body", "why"),
    [
        (b"\xff", "no header"),
        (forged(bytes(100), size=104), "declares only"),
        (forged(segment(4096, width=8), size=2**32 - 1), "more than the largest frame"),
        (forged(segment(4088, width=8)), "truncated"),
        (forged(segment(4104, width=8)), "exceed the declared size"),
        (forged(segment(4096, width=8), b"x"), "bytes follow"),
        (forged(segment(4096, width=3)), "integers of 3 bytes"),
        (forged(segment(4095, width=8)), "integers of 8 bytes"),
        (forged(segment(4096, width=2, planes=3)), "wider than they are"),
        (forged(segment(4096, bytes(511), width=8, planes=1)), "511 bytes instead of 512"),
        (forged(segment(4096, zeros(4095), zstd=True)), "ZSTD"),
        (forged(segment(4096, zeros(1 << 24), zstd=True)), "ZSTD"),
        (forged(*[segment(0)] * 100), "too many segments"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_forged_body_is_rejected(body, why):
    with pytest.raises(ProtocolError, match=why):
        CompressedBody(body, 1 << 20).original()
