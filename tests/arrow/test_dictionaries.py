"""A block that is decoded with cached dictionaries equals one that Arrow decodes alone."""

import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar.arrow.buffer.blocks import BlockSlice, encode, resident
from laminar.arrow.buffer.decoding import CACHED_HEADERS_MAX, BlockDecoder, HeaderCache, excerpt
from laminar.arrow.codec import has_dictionaries, stream_buffers
from laminar.arrow.concatenation import Concatenator
from laminar.errors import ProtocolError
from tests.strategies import SEEDS, batch_of, schemas

CATEGORY = pa.dictionary(pa.int16(), pa.string())
NESTINGS = [
    lambda kind: kind,
    pa.list_,
    pa.large_list,
    pa.list_view,
    pa.large_list_view,
    lambda kind: pa.list_(kind, 2),
    lambda kind: pa.struct({"a": pa.int8(), "b": kind, "c": CATEGORY}),
    lambda kind: pa.map_(pa.int8(), kind),
    lambda kind: pa.dense_union([pa.field("a", kind), pa.field("b", pa.int8())]),
    lambda kind: pa.sparse_union([pa.field("a", pa.int8()), pa.field("b", kind)]),
    lambda kind: pa.run_end_encoded(pa.int32(), kind),
    lambda kind: pa.opaque(pa.struct({"a": kind}), "type", "vendor"),
]


def slice_of(batch):
    header, block = encode([batch], Concatenator(batch.schema), 1 << 30)
    return BlockSlice(block, header, 0, len(batch))


def as_stream(batch):
    return b"".join(stream_buffers([batch])[0])


@pytest.mark.slow
@given(schemas(), st.sampled_from(NESTINGS), SEEDS)
def test_indices_and_their_cached_dictionaries_give_the_same_batch(schema, nest, rng):
    schema = schema.append(pa.field("category", nest(CATEGORY)))
    assert has_dictionaries(schema)
    found = slice_of(batch_of(schema, 9, rng).slice(2))
    decoder = BlockDecoder(schema, validate_full=True)
    with_header, from_indices = decoder.decode(found), decoder.decode(found)
    from_indices.validate(full=True)
    assert from_indices.schema.equals(schema, check_metadata=True)
    assert as_stream(from_indices) == as_stream(with_header)

    for spans in ([(1, 5)], [(4, 7), (0, 1)]):
        part = excerpt(found.block, spans, Concatenator(schema))
        rows = decoder.decode(BlockSlice(part, found.header, 0, 4))
        expected = [row for start, stop in spans for row in with_header.to_pylist()[start:stop]]
        assert repr(rows.to_pylist()) == repr(expected)


def categories(count, prefix="category"):
    values = pa.array([f"{prefix} {number}" for number in range(count)])
    return pa.record_batch({"c": pa.DictionaryArray.from_arrays([count - 1, 0], values)})


def test_an_index_beyond_a_cached_dictionary_is_refused():
    batch = categories(3)
    decoder, found = BlockDecoder(batch.schema, validate_full=True), slice_of(batch)
    decoder.decode(found)
    with pytest.raises(ProtocolError, match="does not fit its header"):
        decoder.decode(found._replace(block=resident(categories(4).serialize(), 2, 0)))


def test_a_cached_header_serves_only_its_own_schema():
    cache, batch = HeaderCache(1 << 20), categories(1000)
    found = slice_of(batch)
    BlockDecoder(batch.schema, cache).decode(found)
    other_schema = pa.schema({"c": pa.dictionary(pa.int64(), pa.float64())})
    with pytest.raises(ProtocolError, match="another schema"):
        BlockDecoder(other_schema, cache).decode(found)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bytes_max", "kept"), [(0, 1), (70_000, 3), (1 << 30, CACHED_HEADERS_MAX)]
)
def test_the_cache_keeps_the_newest_headers_within_its_limits(bytes_max, kept):
    cache, checksums = HeaderCache(bytes_max), []
    for number in range(CACHED_HEADERS_MAX + 5):
        batch = categories(1000, f"category {number:3}")
        found = slice_of(batch)
        assert BlockDecoder(batch.schema, cache).decode(found) == batch
        checksums.insert(0, found.header.checksum)
    assert list(cache.headers) == checksums[:kept]
