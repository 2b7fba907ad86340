"""A model of values for the tests of formats: what a value means, and which types can hold it.

Numbers are fractions, and so are times, in seconds. Records and maps are dicts. A shape is the name
of a family of types, a dict of the shapes of fields, or ``("list" | "map", shape)``.
"""

import struct
from decimal import Decimal
from fractions import Fraction

import pyarrow as pa
import pyarrow.parquet as pq
from confluent_kafka import Message

from laminar.flow.connectors.sources import dead_letter_rows, decoded_rows
from laminar.flow.kafka.decoding import MessageDecoder

DAY = 86_400
PER_SECOND = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}
FRACTIONS = [Fraction(0), Fraction(7, 10**3), Fraction(999, 10**6), Fraction(1, 10**9)]
VALUES = {
    "number": list(
        map(Fraction, [0, -1, 7, 1.5, -0.25, 0.125, 300, 2**24 + 1, 2**31, 123456789, 2**53 + 1])
    ),
    "instant": [
        day * DAY + time
        for day in (0, -1, 20_454, 2_932_896, -700_000)
        for time in (Fraction(0), Fraction(0), *(3600 + it for it in FRACTIONS))
    ],
    "time": [second + it for second in (0, DAY - 1) for it in FRACTIONS],
    "text": ["", "a", 'é"\n\\', "NaN", "0E1D2C3B-4A59-6877-8695-A4B3C2D1E0F0"],
    "bytes": [b"", b"12", b"\xff\0"],
    "boolean": [False, True],
}
ARROW_TYPES = {
    "number": [
        *(pa.int8(), pa.int32(), pa.int64(), pa.int64(), pa.uint64(), pa.float32(), pa.float64()),
        *(pa.decimal128(9, 2), pa.decimal256(40, 10)),
    ],
    "instant": [*(pa.timestamp(it, tz) for it in PER_SECOND for tz in (None, "UTC")), pa.date32()],
    "time": [pa.time32("s"), pa.time32("ms"), pa.time64("us"), pa.time64("ns")],
    "text": [pa.string(), pa.large_string(), pa.dictionary(pa.int32(), pa.string())],
    "bytes": [pa.binary(), pa.large_binary(), pa.binary(2)],
    "boolean": [pa.bool_()],
}


def random_shape(rng, families, depth=0):
    form = rng.choice(["leaf"] * (2 * depth + 1) + ["record", "list", "map"]) if depth else "record"
    if form == "leaf" or depth == 3:
        return rng.choice(["number", "instant", *families])
    if form == "record":
        return {name: random_shape(rng, families, depth + 1) for name in "abc"[: rng.randint(1, 3)]}
    return form, random_shape(rng, families, depth + 1)


def random_field(rng, shape, name=""):
    if isinstance(shape, str):
        kind = rng.choice(ARROW_TYPES[shape])
    elif isinstance(shape, dict):
        kind = pa.struct([random_field(rng, it, key) for key, it in shape.items()])
    elif shape[0] == "list":
        kind = rng.choice([pa.list_, pa.large_list])(random_field(rng, shape[1], "item"))
    else:
        kind = pa.map_(pa.string(), random_field(rng, shape[1], "value"))
    return pa.field(name, kind, nullable=rng.random() < 0.8)


def random_value(rng, shape, *, null=False):
    if null and rng.random() < 0.15:
        return None
    if isinstance(shape, str):
        return rng.choice(VALUES[shape])
    if isinstance(shape, dict):
        return {key: random_value(rng, it, null=True) for key, it in shape.items()}
    items = {key: random_value(rng, shape[1], null=True) for key in "ké"[: rng.randint(0, 2)]}
    return items if shape[0] == "map" else list(items.values())


def is_integer(value, bits, *, signed=True):
    low = -(2 ** (bits - 1)) if signed else 0
    return value.denominator == 1 and low <= value < low + 2**bits


def is_float(value, code):
    return Fraction(*struct.unpack(code, struct.pack(code, float(value)))) == value


def is_decimal(value, precision, scale):
    return (value * 10**scale).denominator == 1 and abs(value) < 10 ** (precision - scale)


def units_per_second(kind):
    return Fraction(1, DAY) if pa.types.is_date(kind) else PER_SECOND[kind.unit]


def fits(value, field):
    """Whether an Arrow field can hold the value unchanged."""
    kind, types = field.type, pa.types
    if value is None:
        return field.nullable
    if types.is_struct(kind):
        return all(fits(value.get(it.name), it) for it in kind)
    if types.is_map(kind):
        return all(fits(it, kind.item_field) for it in value.values())
    if types.is_nested(kind):
        return all(fits(it, kind.value_field) for it in value)
    if types.is_temporal(kind):
        return is_integer(value * units_per_second(kind), kind.bit_width)
    if types.is_integer(kind):
        return is_integer(value, kind.bit_width, signed=types.is_signed_integer(kind))
    if types.is_floating(kind):
        return is_float(value, "f" if kind == pa.float32() else "d")
    if types.is_decimal(kind):
        return is_decimal(value, kind.precision, kind.scale)
    return not types.is_fixed_size_binary(kind) or len(value) == kind.byte_width


def from_arrow(scalar):
    kind = scalar.type
    if not scalar.is_valid:
        return None
    if pa.types.is_struct(kind):
        return {name: from_arrow(it) for name, it in scalar.items()}
    if pa.types.is_map(kind):
        return {it[0].as_py(): from_arrow(it[1]) for it in scalar.values}
    if pa.types.is_nested(kind):
        return list(map(from_arrow, scalar.values))
    if pa.types.is_temporal(kind):
        return Fraction(scalar.value) / units_per_second(kind)
    return scalar.as_py()


def to_arrow(value, kind):
    """The Python object from which ``pa.array`` makes this value."""
    if value is None:
        return None
    if pa.types.is_struct(kind):
        return {it.name: to_arrow(value[it.name], it.type) for it in kind}
    if pa.types.is_map(kind):
        return [(key, to_arrow(it, kind.item_type)) for key, it in value.items()]
    if pa.types.is_nested(kind):
        return [to_arrow(it, kind.value_type) for it in value]
    if pa.types.is_temporal(kind):
        return int(value * units_per_second(kind))
    if pa.types.is_decimal(kind):
        return Decimal(value.numerator) / value.denominator
    if isinstance(value, Fraction):
        return float(value) if pa.types.is_floating(kind) else int(value)
    return value


def random_batch(rng, shape):
    """Rows, and the same as a batch that is a slice of a larger one."""
    field = random_field(rng, shape)
    rows = [it for it in (random_value(rng, shape) for _ in range(60)) if fits(it, field)][:9]
    array = pa.array([to_arrow(it, field.type) for it in rows], field.type)
    return rows[1:], pa.RecordBatch.from_struct_array(array)[1:]


def decode_batch(form, values, *, dead_letters=True):
    """The decoded rows, and the offsets of the dead letters."""
    messages = [Message(topic="t", partition=3, offset=n, value=it) for n, it in enumerate(values)]
    decoder = MessageDecoder(form, [], dead_letters=dead_letters, skip_tombstones=True)
    batch = decoder.without_skipped(decoder.batch(messages))
    letters = dead_letter_rows(batch).to_pylist()
    assert all(it["value"] == values[it["offset"]] and it["error"] for it in letters)
    return decoded_rows(batch), [it["offset"] for it in letters]


def decode(form, values, **options):
    batch, dead = decode_batch(form, values, **options)
    return batch.to_pylist(), dead


def check_decoding(form, rows, values):
    """Exactly the rows that fit the schema are read, unchanged, and Parquet accepts them.

    A row is None for a tombstone, and empty for a message that has none of the schema's fields.
    """
    root = pa.field("", pa.struct(form.schema))
    batch, dead = decode_batch(form, values)
    assert dead == [n for n, it in enumerate(rows) if it == {} or not fits(it, root)], form.schema
    read = list(map(from_arrow, batch.to_struct_array()))
    assert read == [it for it in rows if it and fits(it, root)]
    assert batch.schema == form.schema
    batch.validate(full=True)
    pq.write_table(pa.table(batch), pa.BufferOutputStream())


def encode_or_refuse(encode, batch):
    try:
        return encode(batch).to_pylist()
    except ValueError:
        return None
