"""Values that only some versions of Arrow parse, checked against Python's ``json``."""

import json
import random
from decimal import Decimal

import pyarrow as pa
import pyarrow.json as pajson
import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar.errors import InputError
from laminar.io.read.text.json_parser import parse, parse_sparse, parse_with_python
from laminar.io.read.text.json_reader import JsonReader
from laminar.io.read.text.records import TextFile
from tests.io.test_input_options import read

TEXTS = st.sampled_from(["NaN", ":NaN,", '"-Infinity"', "\\", "é\n", ""])
LEAVES = [st.floats(), st.integers(-(2**63), 2**63 - 1), st.booleans(), TEXTS]


def objects_of(fields):
    return st.fixed_dictionaries({name: st.none() | it for name, it in fields.items()})


def fields_of(kinds):
    return st.dictionaries(st.sampled_from(["a", "NaN", "é"]), kinds, min_size=1)


KINDS = st.recursive(
    st.sampled_from(LEAVES),
    lambda kinds: (
        kinds.map(lambda it: st.lists(st.none() | it, max_size=3))
        | fields_of(kinds).map(objects_of)
    ),
    max_leaves=4,
)
ROWS = fields_of(KINDS).flatmap(lambda it: st.lists(objects_of(it), min_size=1, max_size=5))


def lines(rows):
    return "".join(json.dumps(row, sort_keys=True) + "\n" for row in rows).encode()


@pytest.mark.slow
@given(ROWS, st.integers(1, 200))
def test_values_are_unchanged_at_any_block_size(tmp_path_factory, rows, block_bytes):
    path = tmp_path_factory.getbasetemp() / "values.jsonl"
    path.write_bytes(lines(rows))
    reader = JsonReader(TextFile(str(path), block_bytes), None, None, pa.schema([]))
    assert sum(count for count, _ in reader.infer()) == len(rows)
    assert lines(row for batch in reader.batches() for row in batch.to_pylist()) == lines(rows)
    table = parse_with_python(lines(rows), None, "infer")
    assert (table.schema, lines(table.to_pylist())) == (reader.schema, lines(rows))


@pytest.mark.parametrize("unexpected", ["error", "ignore", "infer"])
@pytest.mark.parametrize(
    "kind",
    [
        *(pa.null(), pa.bool_(), pa.int8(), pa.uint64(), pa.float32(), pa.string(), pa.binary()),
        *(pa.timestamp("ms"), pa.decimal128(30, 20), pa.list_(pa.int32())),
        pa.struct({"b": pa.int64()}),
    ],
    ids=str,
)
def test_the_python_parser_agrees_with_arrow(kind, unexpected):
    def outcome(read, *arguments, **options):
        try:
            return read(*arguments, **options)
        except ValueError:
            return "refused"

    schema = pa.schema({"a": kind})
    options = pajson.ParseOptions(explicit_schema=schema, unexpected_field_behavior=unexpected)
    values = ["null", "true", "1", "-300", "1.5", "0.12345678901234567891", "1e999", '"1"']
    values += ['"2026-01-02"', "[1]", '["x"]', '{"b":1}', '{"c":1}', '1,"a":1', 'null,"z":1']
    for text in (b'{"a":%b}\n' % value.encode() for value in values):
        expected = outcome(pajson.read_json, pa.BufferReader(text), parse_options=options)
        assert outcome(parse_with_python, text, schema, unexpected) == expected, text


@pytest.mark.slow
@pytest.mark.parametrize(
    "long", ["x" * 1_100_000, [0.5] * 250_000, {"b": ["y" * 600_000] * 2}], ids=type
)
def test_a_line_above_one_megabyte_is_read(tmp_path, long):
    rows = [{"id": 1, "a": None}, {"id": 2, "a": long}, {"id": 3, "a": None}]
    (tmp_path / "x.jsonl").write_bytes(lines(rows))
    assert read(tmp_path, whole_csv=True)[0].to_pylist() == rows


def test_a_decimal_beside_nan_keeps_its_digits():
    schema = pa.schema({"a": pa.decimal128(30, 20)})
    table = parse_with_python(b'{"a":0.12345678901234567891,"b":NaN}', schema, "ignore")
    assert table.to_pylist() == [{"a": Decimal("0.12345678901234567891")}]


def test_a_type_conflict_beside_nan_names_its_line(tmp_path):
    (tmp_path / "x.jsonl").write_text('{"a": NaN}\n{"a": "NaN"}\n')
    with pytest.raises(InputError, match=r"line 2\b"):
        read(tmp_path)


@pytest.mark.parametrize("seed", range(20))
def test_sparse_rows_are_those_of_the_whole_schema(seed):
    rng = random.Random(seed)
    values = {pa.int64(): 1, pa.string(): '"k1": "', pa.struct({"k2": pa.bool_()}): {"k2": True}}
    names = [*(f"k{number}" for number in range(300)), "é", 'a"b', ""]
    schema = pa.schema((name, rng.choice(list(values))) for name in names)
    usual_names = names if seed % 2 else names[:300] * (seed > 0)
    rows = [
        {name: values[schema.field(name).type] for name in rng.sample(usual_names, count)}
        for count in rng.choices(range(min(3, len(usual_names) + 1)), k=200)
    ]
    text = "".join(json.dumps(row, ensure_ascii=seed % 4 == 1) + "\n" for row in rows).encode()
    assert parse_sparse(text, schema).equals(parse(text, schema, "error"))
    assert parse_sparse(text, schema).equals(pa.Table.from_pylist(rows, schema))
    with pytest.raises(ValueError, match="unexpected field"):
        parse_sparse(text + b'{"new": 1}\n', schema)
