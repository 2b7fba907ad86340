"""Example batches of every type, and an encoder and decoder to round-trip them."""

import numpy as np
import pyarrow as pa

from laminar.arrow.codec import BatchDecoder, BatchEncoder, size_of, split_rows

LIMIT = 64 << 20


def cut(batch, target_bytes, limit_bytes):
    pieces = list(split_rows(batch, target_bytes, limit_bytes))
    assert all(size_of(rows) == size for rows, size in pieces)
    return [rows for rows, _ in pieces]


def body_of(buffers):
    return b"".join(bytes(buffer) for buffer in buffers)


class Wire:
    """One channel's encoder and decoder."""

    def __init__(self, limit=LIMIT, compression=None):
        self.encoder = BatchEncoder(limit, compression)
        self.decoder = BatchDecoder(LIMIT)
        self.sizes = []
        self.starts = []

    def __call__(self, batch):
        starts, buffers, size = self.encoder.encode(batch)
        body = body_of(buffers)
        assert size == len(body)
        self.sizes.append(size)
        self.starts.append(starts)
        return self.decoder.decode(body, starts)


def check_same(out, batch):
    out.validate(full=True)
    assert out.schema.equals(batch.schema, check_metadata=True)
    assert out.num_rows == batch.num_rows
    assert out.to_pylist() == batch.to_pylist()


def column(values, kind):
    return pa.RecordBatch.from_arrays([pa.array(values, kind)], ["x"])


STRINGS = ["", None, "short", "something longer than twelve bytes", "ünï€😀"] * 3
INTS = [1, None, 3, 4, None] * 3
TYPES = {
    "null": (pa.null(), [None] * 15),
    "bool": (pa.bool_(), [True, None, False] * 5),
    "int8": (pa.int8(), INTS),
    "uint64": (pa.uint64(), [2**64 - 1, None, 0] * 5),
    "float16": (pa.float16(), [np.float16(1.5), None] * 7),
    "decimal": (pa.decimal128(20, 2), [1, None, 3] * 5),
    "decimal256": (pa.decimal256(60, 2), [1, None, 3] * 5),
    "date": (pa.date32(), INTS),
    "timestamp": (pa.timestamp("ns", "Europe/Berlin"), INTS),
    "duration": (pa.duration("us"), INTS),
    "time": (pa.time64("us"), INTS),
    "interval": (pa.month_day_nano_interval(), [pa.MonthDayNano([1, 2, 3]), None] * 7),
    "string": (pa.string(), STRINGS),
    "large_string": (pa.large_string(), STRINGS),
    "string_view": (pa.string_view(), STRINGS),
    "binary_view": (pa.binary_view(), [b"", None, b"x" * 40] * 5),
    "fixed_binary": (pa.binary(3), [b"abc", None] * 7),
    "list": (pa.list_(pa.string()), [[], None, ["a", None]] * 5),
    "list_of_view": (pa.list_(pa.string_view()), [[], None, ["a", None, "b" * 30]] * 5),
    "large_list": (pa.large_list(pa.int8()), [[], None, [1, None]] * 5),
    "fixed_list": (pa.list_(pa.int8(), 2), [[1, 2], None, [None, 4]] * 5),
    "list_view": (pa.list_view(pa.int32()), [[1], None, [], [2, 3]] * 4),
    "map": (pa.map_(pa.string(), pa.int8()), [[("a", 1)], None, []] * 5),
    "struct": (
        pa.struct([pa.field("a", pa.int8(), metadata={"k": "v"}), ("b", pa.string_view())]),
        [{"a": 1, "b": "x" * 20}, None, {"a": None, "b": None}] * 5,
    ),
    "dictionary": (pa.dictionary(pa.int8(), pa.string()), STRINGS),
    "ordered_dictionary": (pa.dictionary(pa.int8(), pa.string(), ordered=True), STRINGS),
    "uuid": (pa.uuid(), [bytes(16), None] * 7),
}
