"""Batches round-trip with the same values, types and metadata, without copies."""

from itertools import pairwise

import numpy as np
import pyarrow as pa
import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from laminar.arrow.codec import (
    SMALL_BUFFER_BYTES,
    BatchDecoder,
    BatchEncoder,
    has_dictionaries,
    size_of,
)
from laminar.arrow.unifying import concat
from laminar.errors import BatchTooLargeError
from tests.arrow.round_trip import LIMIT, TYPES, Wire, body_of, check_same, column, cut
from tests.arrow_memory import allocated_bytes


def example_batch(name):
    kind, values = TYPES[name]
    return column(values, kind)


REE = pa.RecordBatch.from_arrays(
    [
        pa.RunEndEncodedArray.from_arrays(
            pa.array([5, 9, 15], pa.int32()), pa.array(["a", None, "c"])
        )
    ],
    ["x"],
)
UNION = pa.RecordBatch.from_arrays(
    [
        pa.UnionArray.from_dense(
            pa.array([0, 1] * 7, pa.int8()),
            pa.array(sorted([*range(7)] * 2), pa.int32()),
            [pa.array(range(7)), pa.array(list("abcdefg"))],
        )
    ],
    ["x"],
)
BATCHES = {**{name: example_batch(name) for name in TYPES}, "run_end": REE, "union": UNION}
ONE_OF_EACH = [pytest.param(batch, id=name) for name, batch in BATCHES.items()]


@pytest.mark.parametrize("batch", ONE_OF_EACH)
class TestEveryType:
    @pytest.mark.parametrize("compression", [None, "lz4", "zstd"])
    def test_round_trips(self, batch, compression):
        wire = Wire(compression=compression)
        for _ in range(3):
            check_same(wire(batch), batch)
        assert wire.starts == [True, False, False]

    def test_slices_round_trip(self, batch):
        wire = Wire()
        for offset, length in [(0, 5), (3, 7), (8, 1), (9, 0), (1, 13)]:
            piece = batch.slice(offset, length)
            check_same(wire(piece), piece)

    def test_empty_batches_round_trip(self, batch):
        wire = Wire()
        for rows in (0, 4, 0):
            check_same(wire(batch.slice(0, rows)), batch.slice(0, rows))

    def test_concatenated_batches_round_trip(self, batch):
        joined = concat([batch, batch.slice(2, 3)])
        check_same(Wire()(joined), joined)

    def test_splitting_preserves_rows(self, batch):
        pieces = cut(batch, 200, LIMIT)
        assert pa.Table.from_batches(pieces).to_pylist() == batch.to_pylist()


class TestSchema:
    def test_rows_without_columns_round_trip(self):
        batch = pa.RecordBatch.from_arrays([], schema=pa.schema([])).slice(0, 0)
        check_same(Wire()(batch), batch)
        rows = column([1, 2, 3], pa.int8()).select([])
        assert rows.num_rows == 3
        check_same(Wire()(rows), rows)
        assert concat([rows, rows]).num_rows == 6

    def test_metadata_and_nullability_are_preserved(self):
        fields = [
            pa.field("a", pa.int8(), nullable=False, metadata={"unit": "m", b"\xff": b"\0"}),
            pa.field("a", pa.string()),
            pa.field("", pa.struct([pa.field("in", pa.int8(), metadata={"deep": "1"})])),
        ]
        schema = pa.schema(fields, metadata={"pandas": "{}", "x": ""})
        arrays = [pa.array([1]), pa.array(["x"]), pa.array([{"in": 3}])]
        arrays = [array.cast(field.type) for array, field in zip(arrays, fields, strict=True)]
        batch = pa.RecordBatch.from_arrays(arrays, schema=schema)
        out = Wire()(batch)
        out.validate(full=True)
        assert out.schema.equals(schema, check_metadata=True)
        assert out.schema.field(0).nullable is False
        assert out.schema.field(2).type.field(0).metadata == {b"deep": b"1"}
        assert out.equals(batch)

    def test_is_sent_once_and_again_when_it_changes(self):
        plain = column([1, 2], pa.int64())
        noted = plain.replace_schema_metadata({"k": "v"})
        renamed = plain.rename_columns(["y"])
        wire = Wire()
        for batch in (plain, plain, noted, noted, renamed, plain, plain):
            check_same(wire(batch), batch)
        assert wire.starts == [True, False, True, False, True, True, False]
        assert wire.sizes[1] < wire.sizes[0]
        assert wire.sizes[1] == wire.sizes[6] == size_of(plain)

    def test_field_metadata_change_restarts_the_stream(self):
        wire = Wire()
        for unit in ("m", "km"):
            field = pa.field("x", pa.int8(), metadata={"unit": unit})
            batch = pa.RecordBatch.from_arrays(
                [pa.array([1], pa.int8())], schema=pa.schema([field])
            )
            check_same(wire(batch), batch)
        assert wire.starts == [True, True]


class TestDictionaries:
    KIND = pa.dictionary(pa.int16(), pa.string())

    def coded(self, codes, words):
        array = pa.DictionaryArray.from_arrays(pa.array(codes, pa.int16()), pa.array(words))
        return pa.RecordBatch.from_arrays([array], ["x"])

    def test_are_sent_once(self):
        batch = self.coded([0, 1], ["x" * 5000, "y" * 5000])
        wire = Wire()
        check_same(wire(batch), batch)
        check_same(wire(batch.slice(1)), batch.slice(1))
        assert wire.sizes[0] > 10_000
        assert wire.sizes[1] < 1000

    def test_growth_is_sent_as_a_delta(self):
        wire = Wire()
        words = ["x" * 5000]
        for word in "abc":
            words = [*words, word]
            batch = self.coded([len(words) - 1, 0, None], words)
            check_same(wire(batch), batch)
        assert wire.starts == [True, False, False]
        assert all(size < 2000 for size in wire.sizes[1:])

    def test_are_replaced(self):
        wire = Wire()
        for words in (["a", "b"], ["c"], ["a", "b"], ["d", "b", "e"]):
            batch = self.coded([0, len(words) - 1], words)
            check_same(wire(batch), batch)

    def test_replacement_does_not_affect_earlier_batches(self):
        """A replacement must not show in a batch that the user still holds."""
        wire = Wire()
        first = self.coded([0, 1], ["a", "b"])
        out = wire(first)
        wire(self.coded([0, 1], ["c", "d"]))
        wire(self.coded([0, 1, 2], ["c", "d", "e"]))
        check_same(out, first)

    def test_multiple_and_nested_dictionaries_round_trip(self):
        words = pa.array(["a", "b", "a"]).dictionary_encode()
        nested = pa.StructArray.from_arrays([words, words], ["p", "q"])
        listed = pa.ListArray.from_arrays(pa.array([0, 1, 3, 3], pa.int32()), words)
        batch = pa.RecordBatch.from_arrays([nested, listed, words], ["s", "l", "d"])
        wire = Wire()
        for _ in range(2):
            check_same(wire(batch), batch)
        assert has_dictionaries(batch.schema)

    @settings(max_examples=60)
    @given(st.lists(st.lists(st.sampled_from("abcdefg"), max_size=6), min_size=1, max_size=8))
    def test_any_sequence_round_trips(self, batches):
        wire = Wire()
        for values in batches:
            batch = column(values, pa.string())
            batch = pa.RecordBatch.from_arrays([batch["x"].dictionary_encode()], ["x"])
            check_same(wire(batch), batch)

    def test_oversized_dictionary_leaves_the_stream_usable(self):
        wire = Wire(limit=5000)
        small = self.coded([0], ["a"])
        large = self.coded([0], ["x" * 10_000])
        check_same(wire(small), small)
        for _ in range(2):
            with pytest.raises(BatchTooLargeError, match="max_frame_bytes"):
                wire(large)
        for batch in (small, self.coded([0, 1], ["a", "b"]), column([1], pa.int8())):
            check_same(wire(batch), batch)
        with pytest.raises(BatchTooLargeError):
            wire(large)

    @pytest.mark.parametrize(
        ("kind", "has"),
        [
            (pa.string(), False),
            (pa.dictionary(pa.int8(), pa.string()), True),
            (pa.list_(pa.dictionary(pa.int8(), pa.string())), True),
            (pa.struct([("a", pa.int8()), ("b", pa.map_(pa.string(), pa.string()))]), False),
            (pa.map_(pa.string(), pa.dictionary(pa.int8(), pa.string())), True),
            (pa.run_end_encoded(pa.int32(), pa.dictionary(pa.int8(), pa.string())), True),
        ],
        ids=str,
    )
    def test_are_found_at_any_depth(self, kind, has):
        assert has_dictionaries(pa.schema([("a", pa.int8()), ("x", kind)])) is has


class TestZeroCopy:
    ROWS = 100_000

    def batch(self):
        rows = np.arange(self.ROWS)
        arrays = [pa.array(rows), pa.array(rows * 0.5), pa.array([f"{n:09}" for n in rows])]
        return pa.RecordBatch.from_arrays(arrays, ["i", "f", "s"])

    def test_encoder_does_not_copy(self):
        batch = self.batch()
        own = {
            buffer.address
            for array in batch.columns
            for buffer in array.buffers()
            if buffer is not None
        }
        _, buffers, _ = BatchEncoder(LIMIT).encode(batch)
        large = [buffer for buffer in buffers if isinstance(buffer, pa.Buffer)]
        assert {buffer.address for buffer in large} == own
        small = [buffer for buffer in buffers if not isinstance(buffer, pa.Buffer)]
        assert all(len(buffer) < 5000 for buffer in small)

    def test_encoder_does_not_copy_a_slice(self):
        batch = self.batch().slice(1000, 50_000)
        before = allocated_bytes()
        _, buffers, size = BatchEncoder(LIMIT).encode(batch)
        addresses = {b.address for b in buffers if isinstance(b, pa.Buffer)}
        assert batch["i"].buffers()[1].address + 8 * 1000 in addresses
        # The offsets of a sliced string column are rebased, and only they are new.
        assert allocated_bytes() - before <= 4 * 50_001 + 10_000
        assert size < 1.1 * size_of(batch)

    def test_decoder_does_not_copy(self):
        batch = self.batch()
        starts, buffers, _ = BatchEncoder(LIMIT).encode(batch)
        body = pa.py_buffer(body_of(buffers))
        before = allocated_bytes()
        out = BatchDecoder(LIMIT).decode(body, starts)
        assert allocated_bytes() - before < 10_000
        for array in out.columns:
            for buffer in array.buffers():
                if buffer is not None:
                    assert body.address <= buffer.address < body.address + body.size
        check_same(out.slice(0, 100), batch.slice(0, 100))

    def test_decoded_batch_keeps_its_memory_alive(self):
        batch = self.batch()
        out = Wire()(batch)
        pa.allocate_buffer(out.nbytes)
        assert out.equals(batch)

    def test_small_buffers_are_joined(self):
        batch = pa.RecordBatch.from_arrays([pa.array([1, 2, 3])] * 50, [str(n) for n in range(50)])
        encoder = BatchEncoder(LIMIT)
        encoder.encode(batch)
        _, buffers, _ = encoder.encode(batch)
        assert len(buffers) <= 3
        assert SMALL_BUFFER_BYTES < 5000

    @pytest.mark.parametrize(("columns", "rows"), [(1, 512), (4, 300), (1000, 131), (2000, 60)])
    def test_a_batch_within_the_limits_is_copied_into_one_buffer(self, columns, rows):
        batch = pa.record_batch({str(n): np.arange(rows) + n for n in range(columns)})
        encoder = BatchEncoder(LIMIT)
        buffer_counts = [len(encoder.encode(batch).buffers) for _ in range(4)]
        assert buffer_counts[2:] == [1, 1]


class TestViews:
    """A slice of a view column shares all its parent's data, which must not be sent with it."""

    WORDS = pa.array([f"{n:050}" for n in range(20_000)], pa.string_view())
    WHOLE = pa.RecordBatch.from_arrays([WORDS], ["x"])

    def test_slice_is_sent_without_its_parents_data(self):
        piece = self.WHOLE.slice(5000, 10)
        wire = Wire()
        check_same(wire(piece), piece)
        assert wire.sizes[0] < 3000

    def test_nested_slice_is_sent_without_its_parents_data(self):
        views = self.WORDS
        offsets = pa.array(range(0, 20_001, 2), pa.int32())
        batch = pa.RecordBatch.from_arrays(
            [
                pa.ListArray.from_arrays(offsets, views),
                pa.StructArray.from_arrays([views.slice(0, 10_000)], ["v"]),
            ],
            ["l", "s"],
        )
        piece = batch.slice(300, 5)
        wire = Wire()
        check_same(wire(piece), piece)
        assert wire.sizes[0] < 5000

    def test_a_whole_column_is_not_copied(self):
        _, buffers, _ = BatchEncoder(LIMIT).encode(self.WHOLE)
        sent = {buffer.address for buffer in buffers if isinstance(buffer, pa.Buffer)}
        assert {buffer.address for buffer in self.WORDS.buffers() if buffer} <= sent

    def test_are_split_like_other_columns(self):
        pieces = cut(self.WHOLE, 100_000, 200_000)
        assert pa.Table.from_batches(pieces).equals(pa.Table.from_batches([self.WHOLE]))
        assert 8 <= len(pieces) <= 30
        wire = Wire(limit=210_000)
        for piece in pieces:
            check_same(wire(piece), piece)
        assert sum(wire.sizes) < 1.5 * self.WHOLE.nbytes

    def test_piece_size_excludes_the_parents_data(self):
        """Its size decides whether it fits the window."""
        for piece in cut(self.WHOLE, 100_000, 64 << 20):
            assert size_of(piece) < 200_000


@pytest.mark.slow
@settings(max_examples=60)
@given(st.data())
def test_any_stream_of_batches_round_trips(data):
    """Changing schemas, slices and dictionaries, over one channel."""
    wire = Wire(compression=data.draw(st.sampled_from([None, "lz4", "zstd"])))
    names = data.draw(st.lists(st.sampled_from(sorted(BATCHES)), min_size=1, max_size=10))
    for name in names:
        batch = BATCHES[name]
        offset = data.draw(st.integers(0, batch.num_rows))
        piece = batch.slice(offset, data.draw(st.integers(0, batch.num_rows - offset)))
        check_same(wire(piece), piece)
    assume(len(names) > 1)
    assert wire.starts == [True, *(a != b for a, b in pairwise(names))]
