"""Invariant: types and values depend neither on the order of rows or files, nor on block sizes."""

import json
from datetime import UTC, date, datetime
from decimal import Decimal
from itertools import takewhile
from random import Random

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar import flow
from laminar.errors import InputError
from laminar.io.read import footers
from tests.io.read.generated import in_files, read_as_job, with_block_sizes
from tests.seeds import seeds

DAY = date(2026, 1, 2)
NOON = datetime(2026, 1, 2, 12)  # noqa: DTZ001
LATER = NOON.replace(microsecond=123456)
LONG = "1234567890123456.5"

CSV_COLUMNS = {
    "sparse integer": (pa.int64(), ("", None), ("7", 7)),
    "sparse decimal": (pa.decimal128(18, 2), ("", None), ("7.50", Decimal("7.5"))),
    "sparse boolean": (pa.bool_(), ("", None), ("True", True)),
    "sparse text": (pa.string(), ("", None), ("x", "x")),
    "empty": (pa.string(), ("", None), ("", None)),
    "code": (pa.string(), ("7", "7"), ("007", "007")),
    "price": (pa.decimal128(18, 1), ("1.5", Decimal("1.5")), (LONG, Decimal(LONG))),
    "float": (pa.float64(), ("1.5", 1.5), ("1.5E+03", 1500.0)),
    "day first": (pa.date32(), ("02/01/2026", DAY), ("13/01/2026", DAY.replace(day=13))),
    "month first": (pa.date32(), ("01/02/2026", DAY), ("01/13/2026", DAY.replace(day=13))),
    "ambiguous": (pa.string(), ("01/02/2026", "01/02/2026"), ("", None)),
    "two date forms": (pa.date32(), ("2026-01-02", DAY), ("02.01.2026", DAY)),
    "fractions": (pa.timestamp("us"), (str(NOON), NOON), (str(LATER), LATER)),
    "two time forms": (pa.timestamp("ms"), (str(NOON), NOON), (NOON.isoformat(), NOON)),
}
"""The type of a column, and the text and value of its usual and of its rare field."""

AMOUNT = "1234.123456789012345678"
JSON_COLUMNS = {
    "sparse": (pa.int64(), ("null", None), ("7", 7)),
    "float": (pa.float64(), ("7", 7.0), ("0.30000000000000004", 0.1 + 0.2)),
    "date": (pa.string(), ('"2026-01-02"', "2026-01-02"), (f'"{AMOUNT}"', AMOUNT)),
    "amount": (pa.decimal128(38, 18), ("1.5", Decimal("1.5")), (AMOUNT, Decimal(AMOUNT))),
    "id beside floats": (pa.decimal128(38, 1), ("0.5", 0.5), (str(2**53 + 1), 2**53 + 1)),
    "unsigned": (pa.decimal128(38, 0), ("7", 7), (str(2**64 - 1), 2**64 - 1)),
    "list": (pa.list_(pa.int64()), ("[null]", [None]), ("[1, 2]", [1, 2])),
    "nulls": (pa.list_(pa.null()), ("[null, null]", [None, None]), ("[]", [])),
    "object": (pa.struct({"a": pa.int64()}), ("{}", {"a": None}), ('{"a": 1}', {"a": 1})),
    "nested amount": (
        pa.list_(pa.struct({"a": pa.decimal128(38, 2)})),
        ('[{"a": 1e2}]', [{"a": 100}]),
        ('[{"a": 99999999999999.99}]', [{"a": Decimal("99999999999999.99")}]),
    ),
}


def generate(columns, random):
    """Rows of texts and of values; each column has its rare field in one or two rows."""
    names, ids = random.sample(sorted(columns), 4), range(9)
    rare = {name: random.sample(ids, random.randint(1, 2)) for name in names}
    fields = [
        {"id": (str(n), n)} | {name: columns[name][1 + (n in rare[name])] for name in names}
        for n in ids
    ]
    texts, values = ([{name: row[name][it] for name in row} for row in fields] for it in (0, 1))
    return {"id": pa.int64()} | {name: columns[name][0] for name in names}, texts, values


def read_as_flow(folder):
    source, _ = flow.files(folder).planned()
    items = takewhile(bool, source.read(dict.fromkeys(source.splits())))
    rows = [row for *_, batch in items for row in batch.to_pylist()]
    return source.schema, sorted(rows, key=lambda row: row["id"])


@pytest.mark.sampled
@seeds(8, 300)
@pytest.mark.parametrize("extension", ["csv", "jsonl"])
@pytest.mark.slow
def test_text_types_and_values_are_independent_of_order_and_block_size(
    tmp_path, monkeypatch, extension, seed
):
    random = Random(seed)
    types, texts, values = generate(CSV_COLUMNS if extension == "csv" else JSON_COLUMNS, random)
    header, lines = ",".join(types) + "\n", [",".join(row.values()) + "\n" for row in texts]
    if extension == "jsonl":
        pairs = ([f"{json.dumps(name)}: {row[name]}" for name in row] for row in texts)
        header, lines = "", ["{" + ", ".join(row) + "}\n" for row in pairs]
    for number, reader in enumerate((read_as_job, read_as_job, read_as_flow)):
        with_block_sizes(monkeypatch, random)
        folder = in_files(tmp_path / str(number), extension, header, lines, random)
        schema, rows, *_ = reader(folder)
        assert dict(zip(schema.names, schema.types, strict=True)) == types
        assert rows == values


def test_filter_on_a_column_without_values_in_the_sample(tmp_path, monkeypatch):
    monkeypatch.setattr(footers, "SAMPLE_BYTES", 1)
    (tmp_path / "x.csv").write_text("id,refund\n1,\n2,7\n")
    assert read_as_job(tmp_path, where="refund + 1 > 5")[1] == [{"id": 2, "refund": 7}]


INSTANT = NOON.replace(tzinfo=UTC)
FAMILIES = [
    (1, [pa.int8(), pa.uint8(), pa.uint16(), pa.int64(), pa.float32()]),
    ("a", [pa.string(), pa.large_string(), pa.string_view(), pa.dictionary("int32", "string")]),
    ("1", [pa.large_string(), pa.json_()]),
    (b"ab", [pa.binary(), pa.large_binary(), pa.binary_view(), pa.binary(2)]),
    (Decimal("1.5"), [pa.decimal32(3, 1), pa.decimal64(12, 2), pa.decimal128(20, 1)]),
    (INSTANT, [pa.timestamp("ms", zone) for zone in ("UTC", "+00:00", "Etc/UTC", "Asia/Tokyo")]),
    (NOON.time(), [pa.time32("ms"), pa.time64("us")]),
    ([1, None], [make(pa.int8()) for make in (pa.list_, pa.large_list, pa.list_view)]),
    ([1, 2], [pa.list_(pa.int16(), 2), pa.list_(pa.uint8(), 2), pa.large_list(pa.float32())]),
]
"""A value, and types that hold it."""


@pytest.mark.slow
@seeds(len(FAMILIES), 400)
def test_the_merged_schema_is_independent_of_file_order(tmp_path, seed):
    random = Random(seed)
    value, family = FAMILIES[seed % len(FAMILIES)]
    kinds = random.sample(family, min(3, len(family)))
    if random.random() < 0.5:
        value, kinds = {"x": value}, [pa.struct({"x": kind}) for kind in kinds]
    files = []
    for number, kind in enumerate([*kinds, pa.null()]):
        plain = pa.struct({"x": pa.string()}) if pa.types.is_struct(kind) else pa.string()
        values = [None if kind == pa.null() else value] * 2
        column = pa.array(values, plain if "json" in str(kind) else kind).cast(kind)
        rows = pa.table({"id": [number] * 2, "v": column})
        files.append(tmp_path / f"{number}.{random.choice(['parquet', 'arrow'])}")
        if files[-1].suffix == ".parquet":
            pq.write_table(rows, files[-1])
        else:
            with pa.ipc.new_file(files[-1], rows.schema) as writer:
                writer.write(rows)
    found = []
    for start in range(len(kinds)):
        try:
            schema, rows, _ = read_as_job(*files[start:], *files[:start])
        except InputError as error:
            pytest.fail(f"refused: {error}")
        assert [row["v"] for row in rows] == [value] * 2 * len(kinds) + [None] * 2
        found.append(schema)
    assert all(schema == found[0] for schema in found)
