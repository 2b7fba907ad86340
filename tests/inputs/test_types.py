"""Invariant: a column has one type in every reader, and no value changes to get it."""

import csv
import datetime
import json
from contextlib import suppress
from decimal import Decimal
from fractions import Fraction
from random import Random

import duckdb
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable

import laminar
from laminar import flow
from laminar.errors import InputError
from laminar.flow.connectors.source_context import Outputs
from laminar.io.conversion.cast import cast
from laminar.io.conversion.exact import text_as
from laminar.io.read.text import csv_pieces
from tests.inputs.readers import ALL, Stream
from tests.io.read.generated import in_files, read_as_job
from tests.io.test_input_options import read as read_once
from tests.seeds import seeds

NUMBERS = ["7", "-3", "0", "120", "9.5", "2.50", "2.75", "-0.001", "1e5", "1.5E-3", ".5", "5.", ""]
CODES = ["00123", "12E3", "0.12345678901234567890123", "9007199254740993.5"]


@pytest.mark.sampled
@seeds(6, 200)
@pytest.mark.slow
def test_numbers_are_numbers_where_duckdb_and_polars_agree(read, tmp_path, seed):
    random = Random(seed)
    columns = {f"c{n}": random.choices(random.sample(NUMBERS, 3), k=9) for n in range(6)}
    columns["code"] = random.sample([random.choice(CODES), *["7", "9.25"] * 4], 9)
    header = ",".join(["id", *columns]) + "\n"
    lines = [",".join([str(n), *(it[n] for it in columns.values())]) + "\n" for n in range(9)]
    (whole := tmp_path / "whole.csv").write_text(header + "".join(lines))
    theirs = (
        duckdb.read_csv(str(whole)).to_arrow_table().schema,
        pl.read_csv(whole).to_arrow().schema,
    )
    folder = in_files(tmp_path / "in", "csv", header, lines, random)
    found = [read(reader, folder) for reader in ALL]
    for reader, table in zip(ALL, found, strict=True):
        assert table.schema.types == found[0].schema.types, reader
        assert table["code"].to_pylist() == columns["code"], reader
        for name, texts in list(columns.items())[:-1]:
            kinds = {it.field(name).type for it in theirs}
            if kinds in ({pa.int64()}, {pa.float64()}):
                assert (table[name].type == pa.int64()) == (kinds == {pa.int64()})
                assert not pa.types.is_string(table[name].type), (reader, texts)
            values = [
                None if it in (None, "") else Fraction(str(it)) for it in table[name].to_pylist()
            ]
            assert values == [Fraction(it) if it else None for it in texts], (reader, texts)


@seeds(3, 100)
def test_a_number_is_converted_only_if_it_fits_exactly(seed):
    random = Random(seed)
    texts = ["0", "5", "5.00", "5.5", "-128", "128", "0.1", "0.125", "1e2", "16777217", "999.995"]
    texts += [str(2**53 + 1), str(2**63), f"{random.uniform(-999, 999):.{random.randrange(5)}f}"]
    sources = [pa.string(), pa.int64(), pa.float64(), pa.decimal128(25, 5)]
    for kind, fits in (
        (pa.int8(), lambda it: it.denominator == 1 and -128 <= it < 128),
        (pa.int64(), lambda it: it.denominator == 1 and it < 2**63),
        (pa.decimal128(5, 2), lambda it: (it * 100).denominator == 1 and abs(it) < 1000),
    ):
        for text, source in ((text, source) for text in texts for source in sources):
            number, found = Fraction(text), None
            try:
                array = text_as(pa.array([text]), source) if source != pa.string() else None
            except pa.ArrowInvalid:
                continue
            with suppress(pa.ArrowInvalid):
                found = text_as(pa.array([text]), kind) if array is None else cast(array, kind)
            assert (found and Fraction(found[0].as_py())) == (number if fits(number) else None), (
                text,
                source,
                kind,
            )


@pytest.mark.slow
@pytest.mark.parametrize("reader", ALL)
def test_declared_json_types(read, tmp_path, reader):
    (tmp_path / "a.jsonl").write_text(
        '{"id": 1, "day": "2026-01-02", "zip": 10115, "price": 5}\n'
        '{"id": 2, "day": null, "zip": "01067", "price": "2.75"}\n'
    )
    types = {"day": "date", "zip": "text", "price": "decimal(9,2)"}
    assert read(reader, tmp_path, json_types=types).to_pylist() == [
        {"id": 1, "day": datetime.date(2026, 1, 2), "zip": "10115", "price": 5},
        {"id": 2, "day": None, "zip": "01067", "price": Decimal("2.75")},
    ]
    with pytest.raises(InputError, match=r"a\.jsonl: line 2: "):
        read(reader, tmp_path, json_types=types | {"price": "int"})


STORED = pa.schema(
    {"id": pa.int32(), "zip": pa.string(), "price": pa.decimal128(9, 2), "day": pa.date32()}
)
TEXTS = {
    "csv": "id,zip,price,day\n1,10115,5,2026-01-02\n2,7,{},\n",
    "jsonl": '{"id": 1, "zip": 10115, "price": 5, "day": "2026-01-02"}\n'
    '{"id": 2, "zip": 7, "price": {}}\n',
}


@pytest.mark.parametrize("extension", TEXTS)
@pytest.mark.parametrize("target", ["table", "output", "stream"])
@pytest.mark.slow
def test_text_gets_the_types_that_it_is_appended_to(tmp_path, target, extension):
    def append(price):
        (path := tmp_path / f"{price}.{extension}").write_text(
            TEXTS[extension].replace("{}", price)
        )
        if target == "stream":
            job = flow.read(flow.files(path)).write(flow.delta(out))
            return flow.run(job, workers=1, store=tmp_path / price)
        where = {"out": out / price, "table": f"delta:{out}"}
        return shuffle(path, **where if target == "table" else {"out": out, "append": True})

    def shuffle(path, **options):
        laminar.run_shuffle(path, by="id", workers=1, partitions=1, **options)

    out, first = tmp_path / "out", [{"id": 0, "zip": "a", "price": None, "day": None}]
    if target == "output":
        shuffle(pa.Table.from_pylist(first, STORED), out=out)
    else:
        DeltaTable.create(out, STORED)
    with pytest.raises(InputError, match=r"line [23]: "):
        append("2.755")
    append("2.5")
    rows = pq.read_table(out) if target == "output" else pa.table(DeltaTable(out).scan())
    assert [it for it in sorted(rows.to_pylist(), key=lambda it: it["id"]) if it["id"]] == [
        {"id": 1, "zip": "10115", "price": 5, "day": datetime.date(2026, 1, 2)},
        {"id": 2, "zip": "7", "price": Decimal("2.5"), "day": None},
    ]


@seeds(4, 100)
@pytest.mark.slow
def test_bad_rows_are_the_odd_ones_wherever_they_stand(read, tmp_path, seed):
    random = Random(seed)
    usual, odd = random.sample([1.5, True, [1], {"a": 1}], 2)
    odd = random.choice([odd, "n/a"])
    bad = {0, random.randrange(9)}
    (folder := tmp_path / "in").mkdir()
    cut = random.choice([1, 9])  # the odd row may be a file of its own
    lines = [json.dumps({"id": n, "v": odd if n in bad else usual}) + "\n" for n in range(9)]
    for name, part in (("a", lines[:cut]), ("b", lines[cut:])):
        (folder / f"{name}.jsonl").write_text("".join(part))
    for reader in ALL:
        found = read(reader, folder, bad_rows=str(report := tmp_path / reader)).to_pylist()
        assert found == [{"id": n, "v": usual} for n in range(9) if n not in bad], reader
        files = report.iterdir() if report.is_dir() else [report]
        listed = [json.loads(line) for it in files for line in it.read_text().splitlines()]
        assert sorted(json.loads(it["text"])["id"] for it in listed) == sorted(bad), reader


@pytest.mark.slow
@seeds(12, 500)
def test_a_csv_file_in_ranges_has_the_rows_of_the_whole(tmp_path, monkeypatch, seed):
    random = Random(seed)
    monkeypatch.setattr(csv_pieces, "PIECE_BYTES", random.randrange(20, 200))
    values = ["a", "", 'say "b"', "c,d", "e\nf", "\n", "1,g\n" * 30, '2,"h"\r\n3,"i']
    values = random.sample(values, 3)
    rows = [{"id": n, "s": random.choice(values) or None} for n in range(60)]
    rows.append({"id": 60, "s": "z"})
    with (path := tmp_path / "x.csv").open("w", newline="", encoding="utf-8-sig") as file:
        writer = csv.DictWriter(file, ["id", "s"], lineterminator=random.choice(["\n", "\r\n"]))
        writer.writeheader()
        writer.writerows(rows)
    assert read_as_job(path)[1] == rows
    assert Stream(flow.files(path), tmp_path / "state", 3).poll().sort_by("id").to_pylist() == rows


def test_a_large_csv_file_is_divided_and_an_error_names_its_line(tmp_path, monkeypatch):
    monkeypatch.setattr(csv_pieces, "PIECE_BYTES", 100)
    (path := tmp_path / "x.csv").write_text("id,s\n" + "".join(f'{n},"a\nb"\n' for n in range(99)))
    table, plan = read_once(path)
    assert (table["id"].to_pylist(), len(plan.splits)) == (list(range(99)), 9)
    path.write_text(path.read_text() + "1,2,3\n")
    with pytest.raises(InputError, match="line 200: expected 2 columns, found 3"):
        read_as_job(path)


def put(folder, name, text):
    folder.mkdir(exist_ok=True)
    (folder / name).write_text(text)


@pytest.mark.slow
@seeds(4, 100)
def test_a_watched_folder_keeps_its_types_through_restarts(tmp_path, seed):
    random, folder = Random(seed), tmp_path / "in"
    put(folder, "first.csv", "id,amount,zip\n0,2.75,a\n")
    stream = Stream(flow.folder(folder), tmp_path / "state")
    schema = stream.poll().schema
    for number, amount in enumerate(random.sample(["5", "2.50", "1e3", ""], 4), 1):
        stream.restart(random.randint(1, 4))
        if random.random() < 0.5:
            put(folder, f"{number}.csv", f"zip,amount,id\n007,{amount},{number}\n")
        else:
            put(
                folder,
                f"{number}.jsonl",
                f'{{"id": {number}, "amount": {amount or "null"}, "zip": "007"}}',
            )
        row = {"id": number, "amount": float(amount) if amount else None, "zip": "007"}
        assert stream.poll() == pa.Table.from_pylist([row], schema)


def test_a_file_that_does_not_fit_stops_a_sink_and_warns_a_function(tmp_path, caplog):
    put(folder := tmp_path / "in", "a.csv", "id,amount\n1,5\n")
    to_sink = Stream(flow.folder(folder), tmp_path / "a")
    to_function = Stream(flow.folder(folder), tmp_path / "b", outputs=Outputs())
    assert to_sink.ids() == to_function.ids() == [1]
    put(folder, "b.csv", "id,amount\n2,2.75\n3,4\n")
    with pytest.raises(InputError, match=r"b\.csv: line 2: .*'amount'.*declare the column's type"):
        to_sink.poll()
    assert to_function.poll()["amount"].to_pylist() == [2.75, 4]
    assert "column 'amount' is double, but int64 in earlier files" in caplog.text
    to_sink.restart(source=flow.folder(folder, bad_rows=tmp_path / "bad"))
    assert to_sink.poll().to_pylist() == [{"id": 3, "amount": 4}]


def test_a_column_that_is_empty_at_first_is_not_text_in_silence(tmp_path, caplog):
    put(folder := tmp_path / "in", "a.csv", "id,v\n1,\n")
    stream = Stream(flow.folder(folder), tmp_path / "state")
    assert stream.ids() == [1]
    put(folder, "b.csv", "id,v\n2,9\n3,10\n")
    assert stream.poll()["v"].to_pylist() == ["9", "10"]
    assert "column 'v' is compared and sorted as text" in caplog.text


@pytest.mark.parametrize("values", [("9", "10"), ("05/01/2026", "02/03/2026"), ("9 kg", "10 kg")])
def test_a_column_that_is_empty_at_first_is_not_ordered_as_text(tmp_path, values):
    put(folder := tmp_path / "in", "a.csv", "id,v\n1,\n")
    outputs = Outputs(ordered=frozenset("v"))
    stream = Stream(flow.folder(folder), tmp_path / "state", outputs=outputs)
    assert stream.ids() == [1]
    put(folder, "b.csv", "id,v\n2,{}\n3,{}\n".format(*values))
    with pytest.raises(InputError, match=r"b\.csv: column 'v' .* cannot be ordered"):
        stream.poll()


def test_the_note_on_a_text_column_names_the_value_that_makes_it_text(tmp_path):
    put(tmp_path, "a.csv", "id,v\n" + "1,7\n" * 20_000 + "2,?\n")
    assert read_as_job(tmp_path)[2][0].endswith("line 20,002 has '?')")
