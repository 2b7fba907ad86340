import datetime
import gc
import math
import os
from decimal import Decimal
from uuid import UUID

import ibis
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.dataset
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable

from laminar.errors import ConfigError, OutputError

pytestmark = pytest.mark.filterwarnings("ignore:The .future.infer_string")  # set by Ibis

ROWS = {"n": [5, 15, 17, None], "s": ["a", None, "c", "d"]}


@pytest.fixture(scope="module")
def staging(tmp_path_factory):
    return tmp_path_factory.mktemp("staging")


@pytest.fixture(scope="module")
def connection(staging):
    connection = ibis.laminar.connect({"t": pa.table(ROWS)}, workers=2, staging=staging)
    yield connection
    connection.disconnect()
    assert list(staging.iterdir()) == []


@pytest.fixture(scope="module")
def t(connection):
    return connection.table("t")


def values(column):
    return sorted(column.to_pyarrow().to_pylist(), key=lambda value: (value is None, value))


def test_text_in_a_skipped_file_makes_a_column_text(connection, tmp_path):
    for year, rows in {2025: "unknown\n", 2026: "9\n10\n"}.items():
        (tmp_path / f"year={year}").mkdir()
        (tmp_path / f"year={year}/a.csv").write_text(f"amount\n{rows}")
    sales = connection.read_csv(tmp_path, table_name="sales")
    recent = sales.filter(sales.year > 2025)
    assert values(recent.amount) == ["10", "9"]
    assert recent.amount.length().sum().to_pyarrow().as_py() == 3


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "text"), [("csv", "n\n1\n"), ("json", '{"n": 1}\n')])
def test_a_relative_path_outlasts_the_working_directory(
    kind, text, connection, tmp_path, monkeypatch
):
    (tmp_path / "rows").write_text(text)
    monkeypatch.chdir(tmp_path)
    table = getattr(connection, f"read_{kind}")("rows")
    monkeypatch.undo()
    assert values(table.n) == [1]


@pytest.mark.slow
def test_the_workers_write_parquet_and_delta_with_the_types_of_ibis(connection, t, tmp_path):
    rows = t.select(half=t.n // 2, one=1)
    rows.to_parquet(tmp_path / "files")
    assert pq.read_table(tmp_path / "files").schema == rows.schema().to_pyarrow()
    assert values(connection.read_parquet(tmp_path / "files").half) == [2, 7, 8, None]
    for mode, count in [("error", 4), ("append", 8), ("ignore", 8), ("overwrite", 4)]:
        rows.to_delta(tmp_path / "delta", mode=mode)
        assert connection.read_delta(tmp_path / "delta").count().execute() == count
    assert all("/run-" in name for name in DeltaTable(tmp_path / "delta").file_uris())
    with pytest.raises(OutputError, match="exists: pass mode="):
        rows.to_delta(tmp_path / "delta")


@pytest.mark.slow
def test_a_cache_keeps_its_rows_until_it_is_unused(connection, t, staging):
    before = connection.list_tables(), sorted(staging.iterdir())
    cached = t.cross_join(ibis.memtable({"m": [1]})).select(r=ibis.random()).cache()
    assert len({*values(cached.r), *values(cached.r)}) == 4
    del cached
    gc.collect()
    gc.collect()  # the memtable of the cache's expression
    assert (connection.list_tables(), sorted(staging.iterdir())) == before


@pytest.mark.slow
def test_python_functions_run_on_the_workers_also_in_views(connection, t):
    def adding(step):
        @ibis.udf.scalar.pyarrow
        def add(n: int) -> int:
            return pc.add(n, step)

        return add

    @ibis.udf.scalar.pandas
    def twice(n: int) -> int:
        return n * 2

    @ibis.udf.scalar.python
    def pid(s: str) -> int:
        return os.getpid() * len(s)

    view = connection.create_view("v", t.select(n=adding(1)(t.n) + adding(2)(t.n), pid=pid(t.s)))
    outer = connection.create_view("w", view.select(n=twice(view.n)))
    assert values(outer.n) == [26, 66, 74, None]
    assert os.getpid() not in values(view.pid)


@pytest.mark.slow
def test_insert_adds_rows_to_a_table_but_not_to_an_input(connection):
    table = connection.create_table("kept", schema={"n": "int8", "s": "string"})
    for _ in range(2):
        connection.insert("kept", {"s": ["x"], "n": [1]})
    assert (values(table.n), connection.table("kept").schema()) == ([1, 1], table.schema())
    with pytest.raises(ConfigError, match="is an input"):
        connection.insert("t", table)


INDIA = ibis.literal(0).cast("timestamp('UTC')").cast("timestamp('Asia/Kolkata')")
CORRECTED = {
    "shadowing key": (lambda t: t.group_by(n=t.n // 10).agg(x=t.n.sum()).x, [5, 32, None]),
    "infinity": (lambda t: (t.n > -math.inf).sum(), [3]),
    "padding": (lambda t: t.s.lpad(2, "-").rpad(3, "+"), ["-a+", "-c+", "-d+", None]),
    "bits": (lambda t: ~(t.n ^ -3), [7, 13, 19, None]),
    "group": (lambda _: ibis.literal("ab-12").re_extract(r"(\w+)-(\d+)", 1), ["ab"]),
    "fraction": (lambda _: INDIA.strftime("%%f %S.%f"), ["%f 00.000000"]),
    "isnan": (lambda t: (t.n / 2).isnan(), [False, False, False, None]),
    "split": (lambda t: t.s.replace("a", "").split("c").length(), [1, 1, 2, None]),
    "try_cast": (lambda t: t.s.try_cast("int").count(), [0]),
    "first": (lambda t: t.order_by(t.n.desc()).n.first(), [17]),
    "lag": (lambda t: t.order_by(t.s.desc()).select(x=ibis._.s.lag()).limit(2).x, ["d", None]),
    "minute": (lambda _: INDIA.minute(), [30]),
    "date": (lambda _: INDIA.date().cast("string"), ["1970-01-01"]),
    "epoch": (lambda _: ibis.literal(datetime.date(1970, 1, 2)).epoch_seconds(), [86400]),
    "decimal": (lambda t: (t.n * 2).cast("decimal(9, 1)").mean(), [Decimal("24.66666")]),
}


@pytest.mark.slow
@pytest.mark.parametrize(("make", "expected"), CORRECTED.values(), ids=CORRECTED)
def test_expressions_that_the_original_compiler_gets_wrong(make, expected, connection, t):
    result = connection.to_pyarrow(make(t).name("x").as_table()).sort_by("x")
    assert result["x"].to_pylist() == expected


@pytest.mark.slow
def test_each_database_has_its_own_tables(connection, t):
    connection.create_database("staging")
    copy = connection.create_table("t", t.filter(t.n == 5), database="staging")
    connection.insert("t", copy, database=("datafusion", "staging"))
    assert values(connection.table("t", database="datafusion.staging").n) == [5, 5]
    assert values(connection.sql('select n from "staging.t"').n) == [5, 5]
    assert values(connection.table("t").n) == ROWS["n"]
    assert connection.list_tables(database="staging") == ["t"]
    assert connection.list_tables(like="staging") == []
    with pytest.raises(ConfigError, match="has the table 't'"):
        connection.drop_database("staging")
    connection.drop_table("t", database="staging")
    connection.drop_database("staging")
    with pytest.raises(ConfigError, match="no database 'staging'"):
        connection.table("t", database="staging")


@pytest.mark.slow
def test_a_pyarrow_dataset_becomes_a_table(connection):
    table = connection.create_table("from_dataset", pyarrow.dataset.dataset(pa.table(ROWS)))
    assert values(table.n) == ROWS["n"]
    connection.drop_table("from_dataset")


def test_a_column_of_uuids_is_opened_compared_and_returned(connection, tmp_path):
    first, second = UUID(int=7), UUID(int=2**127)
    ids = pa.array([first.bytes, second.bytes, None], pa.binary(16)).cast(pa.uuid())
    nested = pa.StructArray.from_arrays([ids], ["id"])
    pq.write_table(pa.table({"id": ids, "n": [1, 2, 3], "owner": nested}), tmp_path / "0.parquet")
    users = connection.read_parquet(tmp_path, table_name="users")
    assert users.id.type().is_uuid()
    assert values(users.id) == values(users.id.cast("string")) == [str(first), str(second), None]
    assert values(users.filter(users.id == second).n) == [2]
    assert values(users.owner["id"]) == [first.bytes, second.bytes, None]
    assert users.select(s=ibis.struct({"id": users.id}), n="n").order_by("n").s.to_pyarrow()[
        0
    ].as_py() == {"id": str(first)}
    assert sorted(users.id.collect().to_pyarrow().as_py()) == [str(first), str(second)]
    connection.drop_table("users")
