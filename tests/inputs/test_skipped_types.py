"""Invariant: skipping files changes neither columns, types nor values, unless a note says so.

The exception is that a skipped file never hides a column.
"""

from dataclasses import replace
from random import Random

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest

from laminar.batch.planner.planning import make_plan
from laminar.batch.planner.request import PlanRequest
from laminar.batch.request.spec import JobSpec
from laminar.errors import InputError, LaminarError
from laminar.io.input_options import CsvOptions, InputOptions
from laminar.io.nested import is_text
from laminar.io.read import selection
from laminar.io.read.plan import Rules
from laminar.io.schema import pack_schema, unpack_schema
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
            assert part.schema == expected.schema, reader
            assert part.to_pylist() == expected.to_pylist(), reader


@pytest.fixture
def amounts(tmp_path):
    write(tmp_path / "t", 1, "csv", {"id": 1, "amount": "unknown", "code": 7})
    write(tmp_path / "t", 2, "csv", {"id": 2, "amount": 10, "code": "x7"})
    write(tmp_path / "t", 3, "csv", {"id": 3, "amount": 9, "code": 8})
    return tmp_path / "t"


@pytest.mark.slow
def test_a_job_that_computes_with_such_text_is_told_to_declare_its_type(amounts, read):
    remedy = "column 'amount' is text.*CsvOptions.types"
    for reader in BATCH:
        with pytest.raises(LaminarError, match=remedy):
            read(reader, amounts, "month > 1 and amount > 9")
    with pytest.raises(LaminarError, match=remedy):
        query("select max(amount) from t where month = 3", amounts)


@pytest.mark.slow
def test_a_declared_type_holds_despite_text_in_a_skipped_file(amounts, read):
    csv = CsvOptions(types={"amount": "int64"})
    for reader in BATCH:
        found = read(reader, amounts, "month > 1 and amount > 9", csv=csv)
        assert found["amount"].to_pylist() == [10]


@pytest.mark.slow
def test_text_in_a_skipped_file_makes_a_column_text(amounts, read):
    for reader in BATCH:
        assert read(reader, amounts, "month > 1 and amount like '1%'")["id"].to_pylist() == [2]


@pytest.mark.parametrize("kind", [pa.int64(), pa.string()])
def test_a_resumed_shuffle_of_0_7_keeps_its_types_despite_skipped_text(amounts, tmp_path, kind):
    where = "month = 3 and amount " + ("like '9'" if is_text(kind) else "> 5")
    reading = InputOptions(where=where)
    spec = JobSpec(inputs=(str(amounts),), by=("id",), out=tmp_path / "out", reading=reading)
    whole = unpack_schema(make_plan(replace(spec, reading=InputOptions())).layout.schema)
    earlier = pack_schema(whole.set(1, pa.field("amount", kind)))
    plan = make_plan(spec, resumed=PlanRequest(spec, schema=earlier, rules=Rules.RELEASE_0_4))
    assert (plan.layout.schema, len(plan.splits)) == (earlier, 1)
    assert "skipped" not in str(plan.notes)


def test_a_new_column_of_the_selected_files_may_have_only_nulls(tmp_path):
    write(tmp_path, 1, "csv", {"id": 1})
    write(tmp_path, 2, "csv", {"id": 2, "fee": ""})
    assert read_as_job(tmp_path, where="month = 2")[1] == [{"id": 2, "fee": None, "month": 2}]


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
