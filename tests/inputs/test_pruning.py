"""Invariant: a reader opens only files that may have wanted rows, and that changes no row."""

import datetime
from decimal import Decimal
from random import Random

import duckdb
import pyarrow as pa
import pyarrow.csv as pacsv
import pyarrow.parquet as pq
import pytest

from laminar.batch.planner.planning import make_plan
from laminar.batch.planner.split_reader import SplitReader
from laminar.batch.request.spec import JobSpec
from laminar.errors import InputError
from laminar.io.read.plan import runs_of
from tests.inputs import tables
from tests.inputs.readers import ALL, BATCH
from tests.query.workers import run
from tests.seeds import seeds

NOON = datetime.datetime(2026, 1, 1, 12)  # noqa: DTZ001
LONG = "x" * 70
"""Both table formats cut the bounds of text that is this long."""

SCHEMA = pa.schema(
    {
        "id": pa.int64(),
        "n": pa.int64(),
        "s": pa.string(),
        "moment": pa.timestamp("us"),
        "price": pa.decimal128(18, 2),
        "x": pa.float64(),
        "day": pa.int32(),
    }
)
VALUES = {
    "n": [None, -1, 0, 1, 2**53 + 1],
    "s": [None, "a", "é", LONG + "a", LONG + "é", LONG + "\U0001f600"],
    "moment": [None, *(NOON.replace(microsecond=it) for it in (0, 1, 999, 1000))],
    "price": [None, *map(Decimal, ("-0.01", "0.10", "1234567890123456.78", "1234567890123456.79"))],
    "x": [None, -1.5, 2.5, float("nan")],
    "day": [None, 1, 2, 10],
}
LAYOUTS = ("parquet", "differing parquet", *tables.KINDS)


def literal(value):
    if isinstance(value, datetime.datetime):
        return f"timestamp '{value}'"
    return f"'{value}'" if isinstance(value, str) else str(value)


def condition(random, depth=2):
    if depth and random.random() < 0.5:
        left, right = (condition(random, depth - 1) for _ in range(2))
        return random.choice([f"({left} and {right})", f"({left} or {right})", f"not ({left})"])
    name = random.choice(list(VALUES))
    a, b = (literal(it) for it in random.choices([it for it in VALUES[name][1:] if it == it], k=2))
    return random.choice(
        [
            *(f"{name} {it} {a}" for it in ("=", "<>", "<", "<=", ">", ">=")),
            *(f"{name} {it}in ({a}, {b})" for it in ("", "not ")),
            *(f"{name} is {it}null" for it in ("", "not ")),
            f"{name} between {a} and {b}",
            f"({name} is distinct from {a})",
            f"coalesce({name}, {a}) = {b}",
            "day % 2 = 0",
        ]
    )


def write(layout, files, request):
    """The name of an input with the rows of ``files``, each of which has one day."""
    if layout in tables.KINDS:
        table = tables.create(layout, request, SCHEMA, by=["day"])
        for rows in files:
            table.append(rows)
        return table.name, table
    root = request.getfixturevalue("tmp_path") / "t"
    for number, rows in enumerate(files):
        folder = root / f"day={rows[0]['day'] or '__HIVE_DEFAULT_PARTITION__'}"
        folder.mkdir(parents=True, exist_ok=True)
        stored = pa.Table.from_pylist(rows, SCHEMA).drop_columns("day")
        if layout == "csv":
            pacsv.write_csv(stored.select(["id", "n"]), folder / f"{number}.csv")
            continue
        if layout == "differing parquet" and number % 2:
            stored = stored.set_column(0, "id", stored["id"].cast(pa.int32()))
        pq.write_table(stored, folder / f"{number}.parquet", row_group_size=2)
    return str(root), None


@pytest.mark.sampled
@pytest.mark.slow
@seeds(1, 80)
@pytest.mark.parametrize("layout", LAYOUTS)
def test_pruning_changes_no_row(read, request, layout, seed):
    random, files = Random(f"{layout} {seed}"), []
    for number in range(7):
        own = {name: random.sample(it, 1 if name == "day" else 2) for name, it in VALUES.items()}
        ids = range(3 * number, 3 * number + 3)
        files.append([{name: random.choice(own[name]) for name in own} | {"id": n} for n in ids])
    name, table = write(layout, files, request)
    rows = [row for file in files for row in file]
    if table:
        table.delete("id = 4")
        del rows[4]
    with duckdb.connect() as oracle:
        oracle.from_arrow(pa.Table.from_pylist(rows, SCHEMA)).create("t")
        for where in (condition(random) for _ in range(5)):
            expected = [
                n for (n,) in oracle.sql(f"select id from t where {where} order by id").fetchall()
            ]
            for reader in BATCH:
                assert read(reader, name, where)["id"].to_pylist() == expected, (reader, where)
    for reader in ALL:
        assert read(reader, name)["id"].to_pylist() == [row["id"] for row in rows], reader


def days(layout, request):
    """Five files, one for each day, and their paths."""
    files = [[{"id": 10 * day + n, "n": day, "day": day} for n in range(3)] for day in range(1, 6)]
    name, _ = write(layout, files, request)
    found = request.getfixturevalue("tmp_path").glob("**/day=*/*")
    return name, sorted(it for it in found if it.is_file())


@pytest.mark.sampled
@pytest.mark.parametrize("layout", [*LAYOUTS, "csv"])
@pytest.mark.slow
def test_a_file_that_is_ruled_out_is_not_needed(read, request, layout):
    name, paths = days(layout, request)
    for path in paths[:2] + paths[3:]:
        path.write_bytes(b'\xff"' * (path.stat().st_size // 2))
    conditions = ["day * 2 in (6, 7) and id > 0"]
    conditions += ["id between 30 and 39 or n is null"] * (layout in tables.KINDS)
    for reader in BATCH:
        for where in conditions:
            assert read(reader, name, where)["id"].to_pylist() == [30, 31, 32], (reader, where)
        with pytest.raises(InputError, match="day=4"):
            read(reader, name, "day in (3, 4)")
    text = "with u as (select id + 1 as k, day from t) "
    text += "select sum(a.k) from u a, u b where a.day = 3 and b.day = 3"
    assert run(text, {"t": name}).table[0].to_pylist() == [3 * (31 + 32 + 33)]


@pytest.mark.sampled
@pytest.mark.parametrize("layout", [*LAYOUTS, "csv"])
@pytest.mark.slow
def test_a_limit_needs_only_the_first_files(request, layout):
    name, paths = days(layout, request)
    for text, count in (
        ("select id from t limit 7", 7),
        ("select id from t where id % 10 = 2 limit 4", 4),
        ("select id from t where id > 40 limit 9", 5),
        ("select id from t where day > 3 limit 2 offset 5", 1),
    ):
        found = run(text, {"t": name}).table["id"].to_pylist()
        assert len(found) == len(set(found)) == count, text
    assert run("select id from t order by id desc limit 1", {"t": name}).table[0][0].as_py() == 52
    first = run("select day from t limit 2", {"t": name}).table[0][0].as_py()
    for path in paths[: first - 1] + paths[first:]:
        path.write_bytes(b'\xff"' * (path.stat().st_size // 2))
    assert len(run("select * from t limit 2", {"t": name}).table) == 2


@pytest.mark.slow
def test_statistics_follow_a_column_that_took_the_name_of_another(read, request):
    table = tables.create(
        "iceberg", request, pa.schema(dict.fromkeys(["id", "a", "b"], pa.int64()))
    )
    table.append([{"id": 1, "a": 1, "b": 100}])
    table.append([{"id": 2, "a": 100, "b": 1}])
    table.table.update_schema().delete_column("a").commit()
    table.table.update_schema().rename_column("b", "a").commit()
    for reader in BATCH:
        assert read(reader, table.name, "a = 100")["id"].to_pylist() == [1]


def test_small_files_are_combined_in_order(tmp_path):
    (tmp_path / "in").mkdir()
    for number in range(40):
        rows = pa.table({"id": range(number * 5, number * 5 + 5), "s": [f"{number}"] * 5})
        pq.write_table(rows, tmp_path / f"in/{number}.parquet")
    spec = JobSpec(inputs=(str(tmp_path / "in"),), by=("id",), out=tmp_path / "out", workers=1)
    plan = make_plan(spec)
    reader = SplitReader(spec, plan.layout, None, None)
    batches = [batch for together in runs_of(plan.splits) for batch in reader.batches(*together)]
    assert len(batches) == 1
    assert batches[0].to_pylist() == [{"id": n, "s": str(n // 5)} for n in range(200)]
