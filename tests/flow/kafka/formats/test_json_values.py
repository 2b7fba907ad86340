"""A JSON value is read and written unchanged if the other side can hold it, or else refused."""

import json
import math
import random
import re
from datetime import datetime, timedelta
from fractions import Fraction

import pyarrow as pa
import pytest

from laminar.errors import OutputError
from laminar.flow import kafka
from tests.flow.kafka import model
from tests.flow.kafka.topics import pending_messages
from tests.seeds import seeds

FAMILIES = [it for it in model.VALUES if it != "bytes"]
EPOCH = datetime.fromisoformat("1970-01-01")
UNREAD = ["0", "NaN", "1e999", "9" * 40, r'"\ud800"', "[" * 150 + "]" * 150, '{"a": 1, "a": []}']
"""Values that some parsers cannot represent."""


def fraction_text(rng, seconds):
    digits = f"{int(seconds % 1 * 10**9):09}"
    return rng.choice([f".{digits}", f".{digits}".rstrip("0").rstrip(".")])


def leaf_text(rng, value, kind):
    if pa.types.is_time(kind):
        return f'"{(EPOCH + timedelta(seconds=int(value))).time()}{fraction_text(rng, value)}"'
    if pa.types.is_temporal(kind):
        zone, offset = rng.choice([("", 0), ("Z", 0), ("+05:30", 19_800)])
        if pa.types.is_date(kind) and value % model.DAY == 0:
            return f'"{(EPOCH + timedelta(seconds=int(value))).date()}"'
        local = EPOCH + timedelta(seconds=math.floor(value) + offset)
        return f'"{local.isoformat()}{fraction_text(rng, value)}{zone}"'
    if isinstance(value, Fraction):
        text = str(value if value.denominator == 1 else float(value))
        return rng.choice([text, f'"{text}"']) if pa.types.is_decimal(kind) else text
    return json.dumps(value, ensure_ascii=rng.random() < 0.5)


def to_text(rng, value, kind):
    if value is None:
        return "null"
    if pa.types.is_struct(kind):
        given = [it for it in kind if value[it.name] is not None or rng.random() < 0.5]
        fields = [f'"{it.name}": {to_text(rng, value[it.name], it.type)}' for it in given]
        fields += [f'"unread": {rng.choice(UNREAD)}'] * (rng.random() < 0.2)
        return "{" + ",".join(rng.sample(fields, len(fields))) + "}"
    if pa.types.is_map(kind):
        entries = (f'"{key}":{to_text(rng, it, kind.item_type)}' for key, it in value.items())
        return "{" + ",\n".join(entries) + "}"
    if pa.types.is_nested(kind):
        return "[" + ",".join(to_text(rng, it, kind.value_type) for it in value) + "]"
    return leaf_text(rng, value, kind)


def from_json(value, kind):
    if value is None:
        return None
    if pa.types.is_struct(kind):
        return {key: from_json(it, kind.field(key).type) for key, it in value.items()}
    if pa.types.is_map(kind):
        return {key: from_json(it, kind.item_type) for key, it in value.items()}
    if pa.types.is_nested(kind):
        return [from_json(it, kind.value_type) for it in value]
    if pa.types.is_temporal(kind):
        return seconds("1970-01-01T" * pa.types.is_time(kind) + value)
    if kind == pa.float32():
        return pa.scalar(value, kind).as_py()
    return Fraction(value) if pa.types.is_decimal(kind) else value


def seconds(text):
    whole, fraction, zone = re.fullmatch(r"(.{10}(?:T.{8})?)(\.\d+)?(.*)", text).groups()
    at = datetime.fromisoformat(whole + zone)
    elapsed = at.replace(tzinfo=None) - EPOCH - (at.utcoffset() or timedelta())
    return elapsed // timedelta(seconds=1) + Fraction(fraction or 0)


@seeds(30, 500)
def test_generated_messages_are_read_unchanged_or_refused(seed):
    rng = random.Random(seed)
    shape = model.random_shape(rng, FAMILIES)
    kind, rows = (
        model.random_field(rng, shape).type,
        [model.random_value(rng, shape) for _ in range(20)],
    )
    values = [to_text(rng, row, kind).encode() for row in rows]
    present = (json.loads(it, parse_float=str, parse_int=str).keys() & shape for it in values)
    rows = [row if names else {} for row, names in zip(rows, present, strict=True)]
    model.check_decoding(kafka.json(pa.schema(kind)), rows, values)


@seeds(30, 500)
def test_generated_rows_are_written_unchanged(seed):
    rng = random.Random(seed)
    rows, batch = model.random_batch(rng, model.random_shape(rng, FAMILIES))
    values = model.encode_or_refuse(kafka.json().encoder("t"), batch)
    assert values is not None
    assert [from_json(json.loads(it), pa.struct(batch.schema)) for it in values] == rows
    if rows:
        model.check_decoding(kafka.json(batch.schema), rows, values)


@pytest.mark.slow
@seeds(20, 300)
def test_the_schema_of_a_sink_converts_unchanged_or_refuses(tmp_path, seed):
    rng = random.Random(seed)
    shape = model.random_shape(rng, FAMILIES)
    (rows, batch), field = model.random_batch(rng, shape), model.random_field(rng, shape)
    for number, row in enumerate(rows):
        if "float" in str(field.type) and not model.fits(row, field):
            continue  # a declared float32 is rounded
        options = {"format": kafka.json(pa.schema(field.type))}
        try:
            (value,) = pending_messages(
                tmp_path / str(number), batch[number : number + 1], **options
            )["value"]
        except OutputError:
            assert not model.fits(row, field)
        else:
            assert from_json(json.loads(value.as_py()), field.type) == row


@seeds(20, 300)
def test_the_text_of_a_field_does_not_depend_on_the_other_fields(seed):
    rng, encode = random.Random(seed), kafka.json().encoder("t")
    _, batch = model.random_batch(rng, model.random_shape(rng, FAMILIES))
    for column in batch.columns:
        alone = encode(pa.record_batch({"v": column})).to_pylist()
        beside = encode(pa.record_batch({"v": column, "n": [math.nan] * len(column)})).to_pylist()
        assert beside == [it[:-1] + b',"n":"NaN"}' for it in alone]


@pytest.mark.parametrize("count", [1, 127, 300])
def test_a_dictionary_with_narrow_indices_takes_any_number_of_values(count):
    decode = kafka.json({"v": pa.dictionary(pa.int8(), pa.string())}).decoder()
    values = decode([b'{"v":"%d"}' % number for number in range(count)])["v"]
    assert values.type == pa.dictionary(pa.int32(), pa.string())
    assert values.to_pylist() == list(map(str, range(count)))


def test_nan_and_infinity_round_trip():
    batch = pa.record_batch({"x": [[math.nan, math.inf, -math.inf, None, 0.1]]})
    form = kafka.json(batch.schema)
    (value,) = form.encoder("t")(batch).to_pylist()
    assert value == b'{"x":["NaN","Infinity","-Infinity",null,0.1]}'
    for text in (value, json.dumps(batch.to_pylist()[0]).encode()):
        assert repr(model.decode(form, [text])) == repr((batch.to_pylist(), []))


@pytest.mark.parametrize("zone", ["Europe/Paris", "Africa/Monrovia", "+05:30"])
def test_a_timestamp_keeps_its_instant_in_any_zone(zone):
    instants = [-(3 * 10**9), 0, 10**9]
    batch = pa.record_batch({"at": pa.array(instants, pa.timestamp("s", zone))})
    values = model.encode_or_refuse(kafka.json().encoder("t"), batch) or ()
    assert [seconds(json.loads(it)["at"]) for it in values] == instants


@pytest.mark.parametrize("kind", [pa.timestamp("s"), pa.duration("s")])
def test_seconds_that_overflow_are_refused(kind):
    batch = pa.record_batch({"x": pa.array([2**62], kind)})
    assert model.encode_or_refuse(kafka.json().encoder("t"), batch) is None


@pytest.mark.parametrize(
    ("kind", "text", "expected"),
    [
        (pa.float64(), "12345678901234567000", 12345678901234567000.0),
        (pa.float32(), "0.1", pa.scalar(0.1, pa.float32()).as_py()),
        (pa.float32(), "1e39", None),
        (pa.float64(), '1e999, "unread": NaN', None),
        (pa.float64(), '"1.5"', None),
        (pa.string(), "NaN", None),
        (pa.decimal128(5, 2), '"NaN"', None),
        (pa.decimal128(38, 0), "1e999999999", None),
    ],
)
def test_a_number_is_rounded_only_to_the_nearest_float(kind, text, expected):
    found = model.decode(kafka.json({"x": kind}), [f'{{"x": {text}}}'.encode()])
    assert found == (([], [0]) if expected is None else ([{"x": expected}], []))


@pytest.mark.parametrize(
    ("column", "keys"),
    [
        (pa.array(["", None, "é"], pa.string_view()), [b"", None, "é".encode()]),
        (pa.array([2**53 + 1, None]).dictionary_encode(), [b"9007199254740993", None]),
        (pa.array([1], pa.timestamp("ns")), [b"1970-01-01 00:00:00.000000001"]),
        (pa.array([2**62], pa.timestamp("s")), None),
    ],
)
def test_a_key_is_sent_unchanged_or_refused(tmp_path, column, keys):
    columns = {"k": column, "value": ["v"] * len(column)}
    try:
        found = pending_messages(tmp_path, columns, key="k")["key"].to_pylist()
    except OutputError:
        found = None
    assert found == keys
