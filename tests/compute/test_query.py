"""The query of ``laminar map``: its warning, columns, types, time zone and memory."""

import os
import subprocess
import sys
from contextlib import nullcontext
from datetime import UTC, datetime
from decimal import Decimal
from uuid import UUID

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar import map_partitions
from laminar.compute.function import Query
from laminar.compute.function_input import FunctionInput
from laminar.errors import ConfigError, FunctionError, OutputError
from laminar.io.naming import part_name
from laminar.io.output_options import OutputOptions
from laminar.io.schema import unpack_schema
from tests.compute.queries import KEYS, expected, found, write_inputs

EVENING = datetime(2026, 3, 31, 22, 30, tzinfo=UTC)
UUIDS = pa.array([UUID(int=7 << 120).bytes, None, UUID(int=2**128 - 1).bytes], pa.uuid())
DURATIONS = pa.array([-1000, None, 90_000_000], pa.duration("s"))
COLUMNS = [
    UUIDS,
    DURATIONS,
    pa.array([1000, None, -(10**15)], pa.duration("ns")),
    pa.array(['{"a": 1}', None, "[]"], pa.json_()),
    pa.array([1, None, 0], pa.int8()).cast(pa.bool8()),
    pa.array([1.5, None, -0.25], pa.float16()),
    pa.array([Decimal("1.5"), None, Decimal(-7)], pa.decimal256(50, 2)),
    pa.array([Decimal("1.5"), None, Decimal(-7)], pa.decimal32(5, 2)),
    pa.array([Decimal(100), None, Decimal(-700)], pa.decimal128(5, -2)),
    pa.array([1001, None, -1], pa.timestamp("ms", "Asia/Kolkata")),
    pa.array([1001, None, -1], pa.timestamp("ns", "+05:45")),
    pa.array([1001, None, 0], pa.time32("ms")),
    pa.array([86_400_000, None, 0], pa.date64()),
    pa.array(["a", None, ""], pa.large_string()),
    pa.array([b"ab", None, b"cd"], pa.binary(2)),
    pa.array(["b", None, "a"]).dictionary_encode(),
    pa.DictionaryArray.from_arrays(pa.array([2, None, 0], "int32"), ["s", "m", "l"], ordered=True),
    pa.array([[1], None, [2, None]], pa.large_list(pa.duration("ms"))),
    pa.array([[1], None, [2, None]], pa.list_view(pa.int8())),
    pa.array([[("a", 1)], None, []], pa.map_(pa.large_string(), pa.timestamp("s", "UTC"))),
    pa.StructArray.from_arrays([UUIDS, DURATIONS], ["id", "took"]),
    pa.nulls(3),
]


def write(path, **columns):
    rows = pa.table(columns)
    with pa.ipc.new_file(path / "rows.arrow", rows.schema) as file:
        file.write(rows)
    return {"rows": path / "rows.arrow"}


def read(path):
    files = sorted(path.glob("out/*.arrow"))
    return pa.concat_tables(pa.ipc.open_file(file.read_bytes()).read_all() for file in files)


@pytest.mark.slow
def test_the_command_ignores_the_machines_zone_and_calendar(tmp_path):
    write(tmp_path, k=[1], at=[EVENING.replace(tzinfo=None)])
    sql = 'select epoch("at"::timestamptz) s, year("at"::timestamptz) y from rows limit 1'
    command = "map --input rows=rows.arrow --by rows=k --out out --workers 1 --per-partition --sql"
    subprocess.run(
        [sys.executable, "-m", "laminar.cli", *command.split(), sql],
        cwd=tmp_path,
        env=os.environ | {"TZ": "Asia/Bangkok", "LC_ALL": "th_TH.UTF-8"},
        capture_output=True,
        text=True,
        check=True,
    )
    assert found(tmp_path / "out").to_pylist() == [{"s": EVENING.timestamp(), "y": 2026}]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("query", "partitions", "why"),
    [
        (Query("from rows order by k"), 2, "ORDER BY"),
        (Query("create table t as from rows; from t"), 2, "only a single SELECT"),
        (Query(f"select k{' + 1' * 700} as n from rows"), 2, "nested too deeply"),
        (Query("from rows order by k", per_partition=True), 2, None),
        (Query("from rows order by k"), 1, None),
    ],
)
async def test_only_an_unintended_cross_partition_query_is_refused(
    compute, rows, query, partitions, why
):
    refusal = pytest.raises(ConfigError, match=f"{why}.*laminar sql.*--per-partition")
    with refusal if why else nullcontext():
        assert not (await compute(query, rows, partitions=partitions)).warnings


async def test_only_the_used_columns_and_the_key_are_read(compute, tmp_path):
    inputs, sql = (
        write_inputs(tmp_path, 400),
        "select PRICE from orders join items on id = order_id",
    )
    results = await compute(Query(sql), inputs, KEYS)
    read_names = [unpack_schema(one.plan.layout.schema).names for one in results.plan.inputs]
    assert read_names == [["id"], ["order_id", "price"]]
    assert found(tmp_path / "out") == expected(inputs, sql)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "text"), [("a.csv", "v\n1\n2\n"), ("a.jsonl", '{"v": 1}\n' * 2)])
async def test_a_query_of_only_folder_columns_sees_every_row(compute, tmp_path, name, text):
    (tmp_path / "in/k=7").mkdir(parents=True)
    (tmp_path / "in/k=7" / name).write_text(text)
    await compute(Query("select k, count(*) n from rows group by k"), {"rows": tmp_path / "in"})
    assert found(tmp_path / "out").to_pylist() == [{"k": 7, "n": 2}]


async def test_a_misspelled_column_is_matched_against_all_columns(compute, tmp_path):
    with pytest.raises(FunctionError, match=r'(?s)query is invalid.*"price"'):
        await compute(Query("select pirce from rows"), write(tmp_path, k=[1], price=[2]))


async def test_every_input_type_is_kept(compute, tmp_path):
    columns = {f"c{index}": column for index, column in enumerate(COLUMNS)}
    inputs = write(tmp_path, k=[1, 1, 1], **columns)
    await compute(Query("from rows"), inputs, output_format="arrow")
    result = read(tmp_path)
    for name, column in columns.items():
        assert result[name].combine_chunks() == column


async def test_types_follow_columns_through_joins_aliases_and_aggregates(compute, tmp_path):
    inputs = write(tmp_path, k=[1, 1, 1], id=UUIDS, took=DURATIONS)
    sql = """with c as (select k, id as other from rows) select max(took) as longest,
        min(other) as k, max(id::text) as id from rows join c using (k) group by c.k"""
    await compute(Query(sql), inputs)
    text = str(UUIDS[2].as_py())
    expected_rows = pa.table({"longest": DURATIONS[2:], "k": UUIDS[:1], "id": [text]})
    assert pq.read_table(tmp_path / "out") == expected_rows


@pytest.mark.slow
@pytest.mark.parametrize(
    "sql",
    [
        "pivot rows on k in (1) using max(text) group by id",
        "select text.arg_min(id) from rows",
        "select unnest({a: id, b: text}) from rows",
    ],
)
async def test_a_column_does_not_get_the_type_of_another(compute, tmp_path, sql):
    await compute(Query(sql), write(tmp_path, k=[1], id=UUIDS[:1], text=["no UUID"]), partitions=1)
    assert pq.read_table(tmp_path / "out").columns[-1][-1].as_py() == "no UUID"


@pytest.mark.slow
@pytest.mark.parametrize(
    "column", [pa.array([1001], pa.duration("ns")), pa.array([10**45], pa.decimal256(50, 0))]
)
async def test_a_value_that_duckdb_would_change_is_refused(compute, tmp_path, column):
    inputs = write(tmp_path, k=[1], v=column)
    with pytest.raises(FunctionError, match=r"input 'rows' has a value .*column 'v'"):
        await compute(Query("select k, v::varchar as text from rows"), inputs)


async def test_an_output_with_duckdbs_types_can_be_appended_to(compute, tmp_path):
    inputs = write(tmp_path, k=[1], id=UUIDS[:1], at=[EVENING])
    at = pa.array([EVENING], pa.timestamp("us", "Etc/UTC"))
    before = pa.table({"k": [1], "id": [str(UUIDS[0].as_py())], "at": at})
    (tmp_path / "out").mkdir()
    pq.write_table(before, tmp_path / "out" / part_name(0, "cd", "parquet"))
    await compute(Query("from rows"), inputs, partitions=1, writing=OutputOptions(append=True))
    assert pq.read_table(tmp_path / "out") == pa.concat_tables([before, before])


@pytest.mark.slow
@pytest.mark.parametrize(("zones", "day"), [(["UTC"], 31), (["Europe/Paris"], 1)])
async def test_a_query_runs_in_the_zone_of_its_columns(compute, tmp_path, zones, day):
    times = {f"t{i}": pa.array([EVENING], pa.timestamp("us", it)) for i, it in enumerate(zones)}
    await compute(Query("select day(t0) d, * from rows"), write(tmp_path, k=[1], **times))
    assert found(tmp_path / "out")["d"].to_pylist() == [day]


@pytest.mark.slow
async def test_a_query_on_columns_of_several_zones_names_its_zone(compute, tmp_path):
    zones = {"a": "Europe/Paris", "b": "+05:30"}
    times = {name: pa.array([EVENING], pa.timestamp("us", zone)) for name, zone in zones.items()}
    inputs = write(tmp_path, k=[1], **times)
    for value in ("day(a)", "a::date", "a > '2026-01-01'", "a + interval 1 day", "a::varchar"):
        with pytest.raises(ConfigError, match="AT TIME ZONE"):
            await compute(Query(f"select {value} as d, * from rows"), inputs)
    sql = """select day(greatest(a, b) at time zone 'Europe/Paris') as d, nullif(a, b) as c, *
        from rows where a = b and a > '2001-01-01 00:00:00Z'"""
    await compute(Query(sql), inputs)
    assert found(tmp_path / "out")["d"].to_pylist() == [1]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sql", "error", "why"),
    [
        ("select k, to_days(k::int) as wait from rows", OutputError, r"'wait' .* epoch\(\)"),
        ("select 1; select [to_days(1)] as waits from rows", OutputError, "column 'waits'"),
        ("select k, 1 as k from rows", FunctionError, "2 columns named 'k'"),
    ],
)
async def test_an_unwritable_result_is_refused_before_any_row_is_read(
    compute, rows, monkeypatch, sql, error, why
):
    monkeypatch.delattr(FunctionInput, "split_reader")
    with pytest.raises(error, match=why):
        await compute(Query(sql), rows)


@pytest.mark.slow
async def test_a_query_that_cannot_spill_fails_at_the_memory_limit(compute, rows):
    sql = "select len(list(range order by hash(range))) from rows, range(1_000_000)"
    with pytest.raises(FunctionError, match=r"more memory than the limit .*--memory-limit"):
        await compute(Query(sql), rows, partitions=1)


@pytest.mark.slow
def test_a_query_runs_without_a_temporary_directory(rows, tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path / "missing"))
    summary = map_partitions(Query("from rows"), rows, by="k", out=tmp_path / "out", workers=1)
    assert len(found(tmp_path / "out")) == 20
    assert ["cannot spill" in note for note in summary.notes] == [True]


@pytest.mark.slow
def test_a_hot_key_above_the_memory_limit_is_joined_with_a_warning(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    batch = pa.record_batch({"k": [7] * 999 + [None], "text": [f"{n:1000}" for n in range(1000)]})
    pq.write_table(pa.Table.from_batches([batch] * 90), tmp_path / "big.parquet")
    pq.write_table(pa.table({"k": range(10), "v": range(10)}), tmp_path / "small.parquet")
    inputs = {name: str(tmp_path / f"{name}.parquet") for name in ("big", "small")}
    sql = """select k, v, count(*) n, max(text) m from small right join big using (k) group by all
        union all select k, 0, count(*), min(text) from big group by k"""
    options = {"workers": 1, "memory_limit_bytes": 64 << 20}
    summary = map_partitions(Query(sql), inputs, by="k", out=tmp_path / "out", **options)
    assert found(tmp_path / "out") == expected(inputs, sql)
    assert ["'big' has a hot key, k = 7" in note for note in summary.notes] == [True]
    assert not list(tmp_path.glob("laminar-*"))
