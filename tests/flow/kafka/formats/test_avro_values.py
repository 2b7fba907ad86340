"""An Avro value is read and written unchanged if the other schema can hold it, or else refused."""

import io
import random
import struct
from decimal import Decimal
from fractions import Fraction
from uuid import UUID

import pyarrow as pa
import pytest

from laminar.flow import kafka
from tests.flow.kafka import model
from tests.flow.kafka.formats import avro_model
from tests.flow.kafka.formats.avro_model import (
    logical,
    long,
    random_schema,
    record,
    register,
    sized,
)
from tests.seeds import seeds

MILLIS, LOCAL = logical("long", "timestamp-millis"), logical("long", "local-timestamp-millis")
ID = UUID(int=2**127 + 10)
UNREAD = [
    (MILLIS, long(2**63 - 1)),
    (logical("int", "date"), long(-(2**31))),
    (logical("int", "time-millis"), long(-1)),
    (logical("string", "uuid"), sized(b"none")),
    ("string", sized(b"\xff")),
    (logical("bytes", "decimal", precision=1, scale=2), sized(b"")),
    ("null", b""),
]
"""Values that Python's types cannot represent."""


@seeds(20, 400)
@pytest.mark.slow
def test_generated_messages_of_several_writers_are_read_unchanged_or_refused(registry, seed):
    rng, messages = random.Random(seed), []
    shape = model.random_shape(rng, model.VALUES)
    for _ in range(3):
        written = {name: it for name, it in shape.items() if rng.random() < 0.9}
        schema, (unread, suffix) = random_schema(rng, written), rng.choice(UNREAD)
        fields = [*schema["fields"], {"name": "unread", "type": unread}]
        header = register(registry, schema | {"fields": fields})
        for row in (model.random_value(rng, written) for _ in range(12)):
            if (body := avro_model.write(rng, row, schema)) is not None:
                messages.append((row and dict.fromkeys(shape) | row, header + body + suffix))
    messages.append((None, None))
    rng.shuffle(messages)
    form = kafka.avro(registry.url, pa.schema(model.random_field(rng, shape).type))
    model.check_decoding(form, *zip(*messages, strict=True))


@pytest.mark.slow
@seeds(20, 400)
def test_generated_rows_are_written_unchanged_or_refused(registry, seed):
    rng = random.Random(seed)
    shape = model.random_shape(rng, model.VALUES)
    schema, (rows, batch) = random_schema(rng, shape), model.random_batch(rng, shape)
    header, encode = register(registry, schema), kafka.avro(registry.url).encoder("t")
    accepted, messages = [], []
    for number, row in enumerate(rows):
        alone = model.encode_or_refuse(encode, batch[number : number + 1])
        assert (alone is None) == (avro_model.write(rng, row, schema) is None), (row, schema)
        if alone is not None:
            stream = io.BytesIO(alone[0])
            assert (stream.read(5), avro_model.read(stream, schema)) == (header, row)
            assert not stream.read()
            accepted.append(number)
            messages += alone
    assert encode(batch.take(pa.array(accepted, pa.int8()))).to_pylist() == messages
    assert model.encode_or_refuse(encode, batch) == (
        messages if len(messages) == len(rows) else None
    )


def fixed(size, name, **more):
    return logical("fixed", name, size=size, **more) | {"name": "F"}


BOTH_WAYS = [
    (MILLIS, long(2**62), pa.array([2**62], pa.timestamp("ms", "Asia/Tokyo"))),
    (MILLIS, long(1500), pa.array([1500])),
    (LOCAL, long(3_600_000), pa.array([0], pa.timestamp("s", "Europe/Paris"))),
    (logical("string", "uuid"), sized(str(ID).encode()), pa.array([ID.bytes], pa.uuid())),
    (fixed(16, "uuid"), ID.bytes, pa.array([str(ID)])),
    (fixed(1, "decimal", precision=2, scale=1), b"\xff", pa.array([-0.1])),
    (logical("bytes", "decimal", precision=3), sized(b"\x80"), pa.array([Decimal(-128)])),
    (logical("bytes", "decimal", precision=1, scale=2), sized(b"1"), pa.array([b"1"])),
    (
        fixed(12, "duration"),
        struct.pack("<3I", 1, 2, 3),
        pa.array([pa.MonthDayNano([1, 2, 3 * 10**6])]),
    ),
    ("float", struct.pack("<f", float("-inf")), pa.array([float("-inf")])),
    ({"type": "map", "values": "int"}, b"\2\2k\2\0", pa.array([{"k": 1}])),
    (record("R", k="int"), b"\2", pa.array([[("k", 1)]], pa.map_(pa.string(), pa.int8()))),
    ([record("A", a="int"), record("B", b="int")], b"\2\2", pa.array([{"b": 1}])),
    (
        record("a.b.List", next=["null", "List"], tail=["null", "a.b.List"]),
        b"\2\0\0\0",
        pa.array([{"next": {"next": None, "tail": None}, "tail": None}]),
    ),
    ("string", sized(b"a"), pa.array(["a"], pa.string_view())),
    ({"type": "enum", "name": "E", "symbols": ["a", "b"]}, long(1), pa.array(["b"])),
    ({"type": "array", "items": "int"}, b"\2\2\0", pa.array([[1]], pa.list_view(pa.int8()))),
    ({"type": "array", "items": "int"}, b"\2\2\0", pa.array([[1]], pa.list_(pa.int8(), 1))),
]


@pytest.mark.parametrize(("kind", "body", "column"), BOTH_WAYS)
@pytest.mark.slow
def test_types_of_different_families_convert_both_ways(registry, kind, body, column):
    message = register(registry, record("Row", x=kind)) + body
    form, batch = kafka.avro(registry.url, {"x": column.type}), pa.record_batch({"x": column})
    assert form.encoder("t")(batch).to_pylist() == [message]
    assert model.decode_batch(form, [None, message, None])[0].equals(batch)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "body", "target"),
    [
        (MILLIS, long(2**62), pa.string()),
        (MILLIS, long(1), pa.time32("ms")),
        (logical("int", "time-millis"), long(-1), pa.time32("ms")),
        ("double", struct.pack("<d", 1e300), pa.float32()),
        ("double", struct.pack("<d", 0.1), pa.float32()),
        ("int", long(2), pa.bool_()),
        ("bytes", sized(b"12"), pa.int64()),
        ("string", sized(b"\xff"), pa.string()),
        ({"type": "enum", "name": "E", "symbols": ["a"]}, long(-1), pa.string()),
        ("Undefined", b"", pa.string()),
    ],
)
def test_a_value_that_would_change_is_a_dead_letter(registry, kind, body, target):
    message = register(registry, record("Row", x=kind)) + body
    form = kafka.avro(registry.url, {"x": target})
    assert model.decode(form, [message, None]) == ([], [0])


def test_missing_columns_are_written_with_their_defaults(registry):
    records = {"type": "map", "values": record("R", b="bytes")}
    defaults = {
        "at": (MILLIS, 1500, Fraction(3, 2)),
        "price": (logical("bytes", "decimal", precision=4, scale=2), "ÿ", Fraction(-1, 100)),
        "union": (["null", "int", "string"], "a", "a"),
        "nested": (records, {"k": {"b": "é"}}, {"k": {"b": b"\xe9"}}),
        "name": ("string", None, "given"),
    }
    fields = [{"name": key, "type": it[0], "default": it[1]} for key, it in defaults.items()]
    schema = record("Row") | {"fields": fields}
    encode = kafka.avro(registry.url, writer_schema=schema).encoder("t")
    (message,) = encode(pa.record_batch({"name": ["given"]})).to_pylist()
    expected = {key: it[2] for key, it in defaults.items()}
    assert avro_model.read(io.BytesIO(message[5:]), schema) == expected
    with pytest.raises(ValueError, match=r"'name'.*default None is not an Avro string"):
        encode(pa.record_batch({"at": [1]}))
