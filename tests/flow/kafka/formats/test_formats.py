"""JSON against the standard library, and Avro against Confluent's serializers."""

import json
import random
import time
from datetime import UTC, date, datetime
from decimal import Decimal

import pyarrow as pa
import pytest
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import SerializationContext

from laminar.errors import InputError
from laminar.flow import kafka
from tests.flow.kafka.model import decode

JSON_VALUES = [
    *(b'{"n": 1, "s": "a"}', b'{"n": 2, "other": [{}]}', b' {\n"n":\r\n3}\n', b"{}"),
    *(b'{"n": null}', b'{"payload": {"n": 1}}', b'{"x": NaN}', b'{"x": NaN, "s": null}'),
    *(b"", b" ", b"null", b"[1]", b'{"n": 1.5}', b'{"n": "1"}', b'{"s": "\xff"}', b"\x00\x01"),
    *(b'{"n": 1}{"n": 2}', b'{"n": 1}\n{"n": 2}', b'{"n":', b"4}", b'{"x": {}', b"{}}"),
    *(b'{"s": "}', b'{"}', '{"s": "é\u2028"}'.encode(), b'\xef\xbb\xbf{"n": 5}'),
]


def expected_row(value):
    try:
        row = json.loads(value)
    except ValueError:
        return None
    valid = isinstance(row, dict) and row.keys() & {"n", "s"}
    valid = valid and isinstance(row.get("n"), int | None)
    return {"n": row.get("n"), "s": row.get("s")} if valid else None


@pytest.mark.slow
def test_a_json_message_is_decoded_independently_of_its_neighbours():
    rng, form = random.Random(0), kafka.json({"n": "int64", "s": "string"})
    pairs = [[one, two] for one in JSON_VALUES for two in JSON_VALUES]
    for values in [*pairs, *(rng.choices(JSON_VALUES, k=9) for _ in range(50))]:
        rows = list(map(expected_row, values))
        dead = [offset for offset, row in enumerate(rows) if row is None]
        assert decode(form, values) == (list(filter(None, rows)), dead), values


def test_without_a_dead_letter_sink_the_first_bad_offset_is_named():
    with pytest.raises(InputError, match=r"offset 1 in partition 3 of topic 't'.*dead_letters="):
        decode(kafka.json({"n": "int8"}), [b'{"n": 1}', b'{"n": 300}', b"x"], dead_letters=False)


def test_a_required_field_must_be_present():
    form = kafka.json(pa.schema([pa.field("n", pa.int8(), nullable=False)]))
    assert decode(form, [b"{}", b'{"n": 1}', b'{"n": null}']) == ([{"n": 1}], [0, 2])


def test_json_round_trips_types():
    batch = pa.record_batch(
        {
            "at": pa.array([123, None], pa.timestamp("ms", "Europe/Paris")),
            "price": [Decimal("1.20"), None],
            "nested": [{"days": [date(2024, 2, 29)]}, None],
            "kind": pa.array(['a"\n', None]).dictionary_encode(),
            "big": pa.array([2**64 - 1, 0], pa.uint64()),
        }
    )
    values = kafka.json().encoder("t")(batch).to_pylist()
    assert json.loads(values[0])["nested"] == {"days": ["2024-02-29"]}
    assert decode(kafka.json(batch.schema), values) == (batch.to_pylist(), [])


def test_json_times_are_iso_8601_with_an_offset():
    at = pa.array([1500], pa.timestamp("ms"))
    day = pa.array([date(2024, 2, 29)], pa.date64())
    batch = pa.record_batch({"at": at, "all": pa.ListArray.from_arrays([0, 1], at), "day": day})
    values, text = kafka.json().encoder("t")(batch).to_pylist(), "1970-01-01T00:00:01.500+00:00"
    assert json.loads(values[0]) == {"at": text, "all": [text], "day": "2024-02-29"}
    assert decode(kafka.json(batch.schema), values) == (batch.to_pylist(), [])


def record(name="Row", **fields):
    listed = [{"name": field, "type": kind} for field, kind in fields.items()]
    return json.dumps({"type": "record", "name": name, "fields": listed})


def client(registry):
    return SchemaRegistryClient({"url": registry.url})


def serialize(registry, schema, row):
    return AvroSerializer(client(registry), schema)(row, SerializationContext("t", "value"))


def test_avro_follows_schema_versions_and_references(registry):
    client(registry).register_schema("place", Schema(record("Place", city="string"), "AVRO"))
    second = Schema(record(n="long", at="Place"), "AVRO", [SchemaReference("Place", "place", 1)])
    old = serialize(registry, record(n="int"), {"n": 1})
    new = serialize(registry, second, {"n": 2, "at": {"city": "Oslo"}})
    lossy = serialize(registry, record(n="double"), {"n": 1.5})
    form = kafka.avro(registry.url, {"n": "int64", "at": pa.struct({"city": pa.string()})})
    bad = [lossy, new[:-1], new + b"x", b"{}", b"\0\0\0\1\0\2"]
    rows = [{"n": 1, "at": None}, {"n": 2, "at": {"city": "Oslo"}}]
    assert decode(form, [old, *bad, new]) == (rows, [1, 2, 3, 4, 5])


def test_an_avro_message_needs_one_of_the_fields(registry):
    form = kafka.avro(registry.url, {"n": "int64", "s": "string"})
    nullable = serialize(registry, record(n=["null", "int"]), {"n": None})
    wrapped = serialize(registry, record(payload="int"), {"payload": 1})
    entries = json.dumps({"type": "map", "values": "int"})
    union = json.dumps([json.loads(record("A", n="int")), json.loads(record("B", m="int"))])
    values = [nullable, wrapped]
    for schema in (entries, union):
        values += [serialize(registry, schema, row) for row in ({"n": 1}, {"m": 1})]
    assert decode(form, values) == ([{"n": n, "s": None} for n in (None, 1, 1)], [1, 3, 5])
    with pytest.raises(InputError, match=r"offset 1 .* none of the schema's fields \(n, s\)"):
        decode(form, values, dead_letters=False)


def test_a_registry_failure_is_never_a_dead_letter(registry):
    values = [serialize(registry, record(n="int"), {"n": 1})]
    form = kafka.avro(registry.url, {"n": "int64"}, settings={"max.retries": 0})
    registry.failures = [503]
    assert decode(form, values) == ([{"n": 1}], [])
    registry.failures = [401]
    with pytest.raises(InputError, match="registry refused"):
        decode(form, values)


def test_confluent_reads_the_avro_that_the_sink_writes(registry):
    schema = record(n="int", at={"type": "long", "logicalType": "timestamp-millis"})
    at = pa.array([1000], pa.timestamp("ms"))
    for form in (kafka.avro(registry.url, writer_schema=schema), kafka.avro(registry.url)):
        encode = form.encoder("t")
        (value,) = encode(pa.record_batch({"n": [7], "at": at})).to_pylist()
        row = AvroDeserializer(client(registry))(value)
        assert row == {"n": 7, "at": datetime.fromtimestamp(1, UTC)}
    with pytest.raises(ValueError, match="does not match"):
        encode(pa.record_batch({"n": [2**40], "at": at}))
    with pytest.raises(ValueError, match="extra"):
        encode(pa.record_batch({"n": [1], "at": at, "extra": [1]}))


def test_nested_avro_timestamps_do_not_depend_on_the_local_time_zone(registry, request):
    times = {"type": "array", "items": {"type": "long", "logicalType": "timestamp-millis"}}
    encode = kafka.avro(registry.url, writer_schema=record(at=times)).encoder("t")
    batch = pa.record_batch({"at": pa.array([[10**9]], pa.list_(pa.timestamp("ms")))})
    request.addfinalizer(time.tzset)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "Asia/Tokyo")
        time.tzset()
        (value,) = encode(batch).to_pylist()
    assert AvroDeserializer(client(registry))(value) == {"at": [datetime.fromtimestamp(10**6, UTC)]}
