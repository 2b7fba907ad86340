"""Invariant: skipping files changes neither columns, types nor values, unless a note says so.

The exception is that a skipped file never turns a column into text, nor hides it.
"""

import datetime
from dataclasses import replace
from random import Random

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest

from laminar.batch.planner.planning import make_plan
from laminar.batch.planner.request import PlanRequest
from laminar.batch.request.spec import JobSpec
from laminar.errors import InputError
from laminar.io.input_options import CsvOptions, InputOptions
from laminar.io.nested import is_text
from laminar.io.read import selection
from laminar.io.schema import unpack_schema
from tests.inputs.readers import BATCH
from tests.io.read.generated import query, read_as_job
from tests.seeds import seeds

VALUES = {
    "csv": [
        ["5", "2.5", "007", "", "1e3"],
        ["04/02/2026", "05/02/2026", "25/01/2026", ""],
        ["2026-01-01", "2026-01-01 10:00:00", "soon"],
        ["true", "false", "1", ""],
    ],
    "jsonl": [
        ["5", "2.5", "null", "12345678901234567890.123"],
        ['{"a": 1}', '{"a": 0.5}', '{"b": "x"}', "null"],
        ["[]", "[1]", "[1.5]"],
    ],
    "parquet": [[5, 2.5, None], [{"a": 1}, {"a": 0.5}, {"b": "x"}], [[1], [1.5], []]],
}


def write(root, month, kind, row):
    (folder := root / f"month={month}").mkdir(parents=True)
    if kind == "csv":
        (folder / "a.csv").write_text(f"{','.join(row)}\n{','.join(map(str, row.values()))}\n")
    elif kind == "jsonl":
        fields = ", ".join(f'"{name}": {value}' for name, value in row.items())
        (folder / "a.jsonl").write_text(f"{{{fields}}}\n")
    else:
        pq.write_table(pa.Table.from_pylist([row]), folder / "a.parquet")


def in_months_without_text(read, reader, root, column):
    months = [
        month
        for month in (1, 2, 3)
        if not is_text(read(reader, root / f"month={month}")[column].type)
    ]
    return read(reader, root, " or ".join(f"month = {month}" for month in months or (1, 2, 3)))


@pytest.mark.sampled
@pytest.mark.slow
@seeds(2, 40)
@pytest.mark.parametrize("kind", VALUES)
def test_a_condition_on_folders_gives_a_part_of_the_whole(read, tmp_path, kind, seed):
    random = Random(seed)
    for month in (1, 2, 3):
        fields = [
            (f"c{number}", random.choice(values)) for number, values in enumerate(VALUES[kind])
        ]
        write(tmp_path, month, kind, {"id": month} | dict(random.sample(fields, len(fields))))
    for reader in BATCH:
        whole = read(reader, tmp_path)
        for month in (random.randint(2, 3), *[4] * (reader != "map")):
            part = read(reader, tmp_path, f"month = {month}")
            expected = whole.filter(pc.field("month") == month)
            for number, field in enumerate(whole.schema):
                if not is_text(field.type):
                    continue
                if month < 4:
                    own = read(reader, tmp_path / f"month={month}")
                else:
                    own = in_months_without_text(read, reader, tmp_path, field.name)[:0]
                if not is_text(own[field.name].type):
                    expected = expected.set_column(number, own.field(field.name), own[field.name])
            assert part.schema == expected.schema, reader
            assert part.to_pylist() == expected.to_pylist(), reader


CLEAN = {
    "integers": {"9": 9, "10": 10},
    "fractions": {"9.5": 9.5, "10.5": 10.5},
    "booleans": {"true": True, "false": False},
    "dates": {"25/01/2026": datetime.date(2026, 1, 25), "03/02/2026": datetime.date(2026, 2, 3)},
    "times": {"2026-01-05 10:00:00": datetime.datetime(2026, 1, 5, 10)},  # noqa: DTZ001
}


def write_dirty_months(root, kind, random):
    """Four months, of which one has text and one a fraction. Returns a third, and its values."""
    dirty, widening, selected, _ = random.sample(range(1, 5), 4)
    values = CLEAN[random.choice(list(CLEAN) if kind == "csv" else list(CLEAN)[:3])]
    for month in range(1, 5):
        texts = [*values, '"unknown"'] if month == dirty else list(values)
        share = 0.5 if month == widening else 1
        if kind == "csv":
            lines = ["id,share,value", *(f"{n},{share},{text}" for n, text in enumerate(texts))]
        else:
            texts = texts[-random.randint(1, 3) :] if month == dirty else texts
            lines = [f'{{"id": {n}, "share": 1, "value": {text}}}' for n, text in enumerate(texts)]
        (root / f"month={month}").mkdir()
        (root / f"month={month}/a.{kind}").write_text("\n".join(lines))
    return selected, list(values.values())


@pytest.mark.sampled
@pytest.mark.slow
@seeds(4, 40)
@pytest.mark.parametrize("kind", ["csv", "jsonl"])
def test_a_dirty_skipped_file_makes_no_column_text(tmp_path, kind, seed):
    month, values = write_dirty_months(tmp_path, kind, Random(seed))
    where = f"month > {month - 1} and month < {month + 1}"  # names only other folders
    schema, rows, notes = read_as_job(tmp_path, where=where)
    assert [row["value"] for row in rows] == values
    if kind == "csv":
        assert schema.field("share").type == pa.float64()
        assert "column 'value' has the type of the files that are read" in str(notes)
    total = ", sum(value)" if type(values[0]) in (int, float) else ""
    found = query(f"select max(value){total} from t where {where}", tmp_path).to_pylist()[0]
    assert list(found.values()) == [max(values), *([sum(values)] if total else [])]


@pytest.fixture
def amounts(tmp_path):
    write(tmp_path / "t", 1, "csv", {"id": 1, "amount": "unknown", "code": 7})
    write(tmp_path / "t", 2, "csv", {"id": 2, "amount": 10, "code": "x7"})
    write(tmp_path / "t", 3, "csv", {"id": 3, "amount": 9, "code": 8})
    return tmp_path / "t"


@pytest.mark.slow
def test_a_job_can_rely_on_the_types_of_the_files_that_it_reads(amounts, read):
    for reader in BATCH:
        assert read(reader, amounts, "month > 1 and amount > 9")["amount"].to_pylist() == [10]
    assert read("shuffle", amounts, "month > 3 and amount > 9").num_rows == 0
    text = "select sum(amount) as n, max(upper(code)) as s from t where month < 3 and month > 1"
    assert query(text, amounts).to_pylist() == [{"n": 10, "s": "X7"}]


@pytest.mark.slow
def test_a_job_can_still_treat_a_dirty_column_as_text(amounts, read):
    for reader in BATCH:
        assert read(reader, amounts, "month > 1 and amount like '1%'")["id"].to_pylist() == [2]


def test_a_dirty_column_stays_text_in_a_resumed_shuffle(amounts, tmp_path):
    spec = JobSpec(inputs=(str(amounts),), by=("id",), out=tmp_path / "out", workers=1)
    earlier = make_plan(spec).layout.schema
    spec = replace(spec, reading=InputOptions(where="month = 3"))
    plan = make_plan(spec, resumed=PlanRequest(spec, schema=earlier))
    assert plan.layout.schema == earlier
    assert "files that are read" not in str(plan.notes)


def test_a_new_column_of_the_selected_files_may_have_only_nulls(tmp_path):
    write(tmp_path, 1, "csv", {"id": 1})
    write(tmp_path, 2, "csv", {"id": 2, "fee": ""})
    assert read_as_job(tmp_path, where="month = 2")[1] == [{"id": 2, "fee": "", "month": 2}]


@pytest.mark.sampled
@pytest.mark.slow
@seeds(3, 30)
@pytest.mark.parametrize("kind", VALUES)
def test_a_column_of_all_selected_files_can_be_named(tmp_path, kind, seed):
    first = Random(seed).randint(1, 5)
    for month in range(1, 7):
        extra = {"fee": month} if month in (first, first + 1) else {}
        write(tmp_path, month, kind, {"id": month} | extra)
    where = f"month > {first - 1} and month < {first + 2} and fee > 0"
    _, rows, _ = read_as_job(tmp_path, where=where, select=("id", "fee"))
    assert [row["fee"] for row in rows] == [first, first + 1]
    found = query(f"select sum(fee) from t where {where}", tmp_path)
    assert found[0].to_pylist() == [2 * first + 1]
    with pytest.raises(InputError, match="union_by_name"):
        query("select sum(fee) from t where month > 0", tmp_path)


@pytest.fixture
def sales(tmp_path):
    """Only the last row of the first month shows that ``amount`` is not an integer."""
    write(tmp_path / "t", 1, "csv", {"id": 1, "amount": "1\n" + "1,1\n" * 300_000 + "1,2.5"})
    write(tmp_path / "t", 2, "csv", {"id": 2, "amount": 5})
    return tmp_path / "t"


@pytest.mark.slow
def test_a_note_says_when_skipped_files_are_only_sampled(sales, monkeypatch):
    schema, _, notes = read_as_job(sales, where="month = 2")
    assert schema.field("amount").type == pa.float64()
    assert "skipped" not in str(notes)
    monkeypatch.setattr(selection, "SCANNED_BYTES_MAX", 0)
    assert "`CsvOptions.types` declares them" in str(read_as_job(sales, where="month = 2")[2])
    declared = CsvOptions(types={"id": "int64", "amount": "double"})
    assert "skipped" not in str(read_as_job(sales, where="month = 2", csv=declared)[2])


def test_a_skipped_file_that_contradicts_the_others_gives_a_note(tmp_path):
    write(tmp_path, 1, "parquet", {"id": "one"})
    write(tmp_path, 2, "parquet", {"id": 2})
    _, rows, notes = read_as_job(tmp_path, where="month = 2")
    assert rows == [{"id": 2, "month": 2}]
    assert "the types are those of the files that are read, because" in str(notes)


def test_the_bad_rows_of_skipped_files_are_not_reported(tmp_path):
    write(tmp_path / "t", 1, "csv", {"id": 1, "amount": "2.5\nbad,of,january"})
    write(tmp_path / "t", 2, "csv", {"id": 2, "amount": "5\nbad,of,february"})
    schema, _, notes = read_as_job(
        tmp_path / "t", where="month = 2", bad_rows=str(tmp_path / "bad")
    )
    assert schema.field("amount").type == pa.float64()
    assert "bad rows skipped: 1," in str(notes)
    assert "january" not in (tmp_path / "bad").read_text()


def test_a_resumed_shuffle_keeps_the_types_of_the_files_that_it_read(sales, tmp_path):
    spec = JobSpec(inputs=(str(sales / "month=2"),), by=("id",), out=tmp_path / "out", workers=1)
    earlier = make_plan(spec).layout.schema
    spec = replace(spec, inputs=(str(sales),), reading=InputOptions(where="month = 2"))
    plan = make_plan(spec, resumed=PlanRequest(spec, schema=earlier))
    assert unpack_schema(plan.layout.schema).field("amount").type == pa.int64()
    assert plan.splits[0].numbers == ()
    assert "the types are those of the resumed run" in str(plan.notes)
