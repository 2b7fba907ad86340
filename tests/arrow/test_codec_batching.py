"""Converting inputs to batches, sizing them, and splitting them into pieces."""

import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from laminar.arrow.codec import batches_of, fixed_row_bits, single_batch, size_of
from laminar.errors import BatchTooLargeError
from tests.arrow.round_trip import LIMIT, TYPES, Wire, check_same, column, cut


def test_pieces_of_a_wide_batch_are_larger():
    columns = [pa.array(range(2_000))] * 1_024
    batch = pa.RecordBatch.from_arrays(columns, [str(i) for i in range(1_024)])
    sizes = [size_of(piece) for piece in cut(batch, 1 << 20, LIMIT)]
    assert 3 << 20 < min(sizes) <= max(sizes) < 5 << 20
    assert max(size_of(piece) for piece in cut(batch, 1 << 20, 2 << 20)) <= 2 << 20


def rows_of(pieces):
    return [value for piece in pieces for value in piece["x"].to_pylist()]


class TestSplit:
    @settings(max_examples=100)
    @given(
        st.lists(st.integers(0, 3000), min_size=1, max_size=60),
        st.integers(500, 20_000),
        st.integers(0, 20_000),
    )
    @example([3000] + [0] * 59, 500, 3200)
    @example([0] * 59 + [3000], 500, 3200)
    def test_every_row_once_in_order_within_the_limit(self, widths, target, above):
        limit = target + above
        batch = column(["x" * width for width in widths], pa.string())
        largest = max(size_of(batch.slice(n, 1)) for n in range(len(widths)))
        if largest > limit:
            with pytest.raises(BatchTooLargeError, match="one row takes"):
                cut(batch, target, limit)
            return
        pieces = cut(batch, target, limit)
        assert rows_of(pieces) == batch["x"].to_pylist()
        assert all(size_of(piece) <= limit for piece in pieces)
        assert all(piece.num_rows > 0 for piece in pieces)

    def test_one_piece_when_it_fits(self):
        batch = column(range(10), pa.int64())
        assert cut(batch, size_of(batch), LIMIT) == [batch]
        empty = batch.slice(0, 0)
        assert cut(empty, 1, LIMIT) == [empty]

    def test_pieces_are_about_the_target_and_share_the_memory(self):
        batch = column(range(1_000_000), pa.int64())
        pieces = cut(batch, 1 << 20, LIMIT)
        assert len(pieces) == 8
        assert all(size_of(piece) <= 1.05 * (1 << 20) for piece in pieces)
        address = batch["x"].buffers()[1].address
        assert all(piece["x"].buffers()[1].address == address for piece in pieces)

    def test_row_between_target_and_limit_is_its_own_piece(self):
        """A single row larger than the target, but not than the limit, goes as it is."""
        batch = column(["x" * 10_000] * 3, pa.string())
        assert [piece.num_rows for piece in cut(batch, 100, LIMIT)] == [1, 1, 1]

    @pytest.mark.parametrize("rows", [1, 2, 50])
    def test_oversized_row_is_rejected(self, rows):
        batch = column(["y"] * (rows - 1) + ["x" * 10_000], pa.string())
        with pytest.raises(BatchTooLargeError, match="max_frame_bytes"):
            cut(batch, 1000, 5000)


class Foreign:
    """Data of another library."""

    def __init__(self, data):
        self._data = data


class ForeignArray(Foreign):
    def __arrow_c_array__(self, requested_schema=None):
        return self._data.__arrow_c_array__(requested_schema)


class ForeignStream(Foreign):
    def __arrow_c_stream__(self, requested_schema=None):
        return self._data.__arrow_c_stream__(requested_schema)


class TestBatchesOf:
    BATCH = pa.RecordBatch.from_pydict({"x": [1, 2], "y": ["a", None]})
    TABLE = pa.table({"x": pa.chunked_array([[1, 2], [3], []])})

    def test_record_batch_is_returned_unchanged(self):
        assert [id(batch) for batch in batches_of(self.BATCH)] == [id(self.BATCH)]
        assert single_batch(self.BATCH) is self.BATCH

    def test_table_yields_its_chunks_without_copying(self):
        out = list(batches_of(self.TABLE))
        assert [value for batch in out for value in batch["x"].to_pylist()] == [1, 2, 3]
        chunk = self.TABLE["x"].chunk(0).buffers()[1].address
        assert out[0]["x"].buffers()[1].address == chunk
        assert single_batch(self.TABLE)["x"].to_pylist() == [1, 2, 3]

    def test_a_reader_is_read_lazily(self):
        read = []

        def produce():
            for number in range(3):
                read.append(number)
                yield self.BATCH

        reader = pa.RecordBatchReader.from_batches(self.BATCH.schema, produce())
        batches = batches_of(reader)
        next(batches)
        assert len(read) < 3
        assert len(list(batches)) == 2

    @pytest.mark.parametrize("wrap", [ForeignArray, ForeignStream])
    def test_accepts_the_arrow_pycapsule_interface(self, wrap):
        schema = self.BATCH.schema.with_metadata({"k": "v"})
        data = self.BATCH.replace_schema_metadata({"k": "v"})
        if wrap is ForeignStream:
            data = pa.Table.from_batches([data])
        (out,) = batches_of(wrap(data))
        assert out.equals(self.BATCH)
        assert out.schema.equals(schema, check_metadata=True)

    def test_accepts_polars(self):
        frame = pl.DataFrame(
            {"x": [1, 2], "y": ["a", None], "c": pl.Series(["p", "q"], dtype=pl.Categorical)}
        )
        (out,) = batches_of(frame)
        assert pl.DataFrame(out).equals(frame)
        check_same(Wire()(out), out)

    def test_accepts_pandas(self):
        frame = pd.DataFrame({"x": [1, 2], "y": ["a", "b"]})
        (out,) = batches_of(frame)
        assert out.to_pydict() == {"x": [1, 2], "y": ["a", "b"]}

    @pytest.mark.parametrize(
        "empty",
        [
            TABLE.slice(0, 0),
            pa.Table.from_batches([], schema=TABLE.schema),
            BATCH.slice(0, 0),
            pl.DataFrame({"x": []}, schema={"x": pl.Int64}),
            pa.RecordBatchReader.from_batches(pa.schema([("x", pa.int64())]), []),
        ],
        ids=lambda empty: type(empty).__module__.split(".")[0] + type(empty).__name__,
    )
    def test_empty_input_keeps_its_schema(self, empty):
        out = list(batches_of(empty))
        assert sum(batch.num_rows for batch in out) == 0
        assert out[0].schema.field("x").type == pa.int64()

    @pytest.mark.parametrize("kind", [kind for kind, _ in TYPES.values()], ids=str)
    def test_empty_table_of_any_type_round_trips(self, kind):
        field = pa.field("x", kind, nullable=pa.types.is_null(kind))
        table = pa.schema([field], metadata={"k": "v"}).empty_table()
        (out,) = batches_of(pa.Table.from_batches([], schema=table.schema))
        check_same(Wire()(out), out)
        assert out.schema.equals(table.schema, check_metadata=True)

    @pytest.mark.parametrize("thing", [None, 1, [1], {"x": [1]}, "x", object()])
    def test_anything_else_is_a_type_error(self, thing):
        with pytest.raises(TypeError, match=type(thing).__name__):
            list(batches_of(thing))


class TestFixedRows:
    @pytest.mark.parametrize(
        ("kind", "bits"),
        [(pa.int64(), 65), (pa.int8(), 9), (pa.bool_(), 2), (pa.date32(), 33), (pa.float16(), 17)],
    )
    def test_fixed_width_types_have_a_fixed_row_size(self, kind, bits):
        schema = pa.schema([("a", kind), ("b", pa.int32())])
        assert fixed_row_bits(schema) == bits + 33
        batch = pa.RecordBatch.from_arrays([pa.nulls(1000, f.type) for f in schema], schema=schema)
        assert batch.get_total_buffer_size() <= 1000 * fixed_row_bits(schema) / 8 + 4 * 64

    @pytest.mark.parametrize(
        "kind", [pa.string(), pa.binary_view(), pa.list_(pa.int8()), pa.dictionary("int8", "int8")]
    )
    def test_variable_width_types_have_no_fixed_row_size(self, kind):
        assert fixed_row_bits(pa.schema([("a", pa.int64()), ("b", kind)])) == 0
