"""Invariant: a table has the rows and types of its query until it is dropped, and then no files."""

import os
import random
import signal
from decimal import Decimal

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.context.storage import Storage
from laminar.errors import ConfigError, FunctionError, InputError, QueryError
from tests.query.workers import rows_of

ORDERS = pa.table({"id": range(100), "year": [2025, 2026] * 50})


@pytest.fixture(scope="module")
def staging(tmp_path_factory):
    return tmp_path_factory.mktemp("tables") / "team=7 [a]*"  # neither a column nor a pattern


@pytest.fixture(scope="module")
def shared_context(staging):
    with laminar.Context(workers=2, staging=staging) as context:
        yield context


@pytest.fixture
def context(shared_context, staging):
    shared_context.register("orders", ORDERS)
    yield shared_context
    for name, kind in rows(shared_context, "show tables"):
        what = "view" if "view" in kind else "table"
        shared_context.sql(f"drop {what} if exists {quoted(name)} cascade")
    assert folders(staging) == []


def quoted(name):
    return '"' + name.replace('"', '""') + '"'


def folders(staging):
    return sorted(staging.iterdir()) if staging.exists() else []


def rows(context, query, *inputs, **options):
    return rows_of(context.sql(query, *inputs, **options).read_all())


@pytest.mark.slow
def test_tables_are_created_listed_described_and_dropped(context):
    context.sql(
        "create table recent -- as of\n as select *, rank() over (order by id) as n from orders "
        "where year = $year; create view few as select id from recent where n < 3;",
        params={"year": 2026},
    )
    assert rows(context, "show tables") == [
        ("few", "view"),
        ("orders", "input"),
        ("recent", "table"),
    ]
    assert rows(context, "describe few") == [("id", "Int64", "YES")]
    assert rows(context, "desc select n, 'a' as s from recent") == [
        ("n", "Int64", "YES"),
        ("s", "Utf8", "NO"),
    ]
    assert context.schema("select * from few") == pa.schema({"id": pa.int64()})
    context.sql("create or replace table recent as select - id as id, n from recent")
    context.sql("create table if not exists recent as select 1")
    assert rows(context, "select id from few order by 1") == [(-3,), (-1,)]
    assert rows(context, "drop table recent, orders cascade; show tables") == []


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["table", "materialized view"])
def test_random_rows_stay_the_same_after_all_workers_are_lost(kind, context):
    seen = []
    context.sql(f"create {kind} drawn as select uuid() as u from orders where random() < 0.9;")
    before = rows(context, "select * from drawn order by u", on_progress=seen.append)
    for pid in seen[-1].pids:
        os.kill(pid, signal.SIGKILL)
    assert rows(context, "select * from drawn order by u") == before != []


VALUES = {
    "plain": "id, id::tinyint i, 0e0 / 0 f, 'é' s, date '2026-01-01' d, 1::decimal(5, 2) m",
    "nested": "[id, null] as l, {'a': [id], 'b': 'x'} as r, map {'k': id} as m, null as n, [] as e",
    "names": 'id + 1, id as "ID", id, id as "a.b c", id as __index_level_0__',
    "times": "to_timestamp_nanos(id) t, to_timestamp(id) at time zone 'CET' z, time '01:02' c",
    "seconds": "to_timestamp_seconds(id) as t, arrow_cast(86400000, 'Date64') as d",
    "intervals": "interval '1 month 2 days' as i, to_timestamp(id) - to_timestamp(0) as d",
    "rare": "id::bigint unsigned u, arrow_cast(id, 'Float16') h, arrow_cast('a', 'LargeUtf8') s",
}


@pytest.mark.parametrize("items", VALUES.values(), ids=VALUES)
@pytest.mark.parametrize("condition", ["id > 7", "id < 0"])
@pytest.mark.slow
def test_a_table_has_the_types_and_values_of_its_query(items, condition, context):
    query = f"select {items} from orders where {condition}"
    expected = context.sql(query).read_all()
    found = context.sql(f"create table kept as {query}; select * from kept").read_all()
    assert found.schema == expected.schema
    assert sorted(map(repr, found.to_pylist())) == sorted(map(repr, expected.to_pylist()))


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.slow
def test_random_calls_equal_a_model_and_leave_only_the_files_of_tables(seed, context, staging):
    rng, model = random.Random(seed), {}
    for _ in range(15):
        changed, statements, fails = dict(model), [], False
        for _ in range(rng.choice([1, 1, 2, 3])):
            name, source, step = rng.choice("abc"), rng.choice([*changed, None]), rng.randrange(5)
            if rng.random() < 0.2:
                statements.append(f"drop table {name}")
                fails |= changed.pop(name, None) is None
                continue
            verb = rng.choice(["create", "create or replace", "create or replace"])
            rest = f"from {source or '(select id as n from orders where id = 1)'}"
            statements.append(f"{verb} table {name} as select n + 12 / {step} as n {rest}")
            fails |= step == 0 or (verb == "create" and name in changed)
            changed[name] = changed.get(source, 1) + 12 // (step or 1)
        if fails:
            with pytest.raises(QueryError):
                context.sql("; ".join(statements))
        else:
            context.sql("; ".join(statements))
            model = changed
        assert {name: rows(context, f"select n from {name}")[0][0] for name in model} == model
        assert len(folders(staging)) == len(model)


@pytest.mark.slow
def test_an_interrupted_statement_keeps_the_earlier_table(context):
    context.sql("create table kept as select 1 as n")
    interrupts = [lambda: os.kill(os.getpid(), signal.SIGINT)]
    with pytest.raises(KeyboardInterrupt):
        context.sql(
            "create or replace table kept as select max(value % 7) as n from range(1000000000000)",
            on_progress=lambda _: interrupts and interrupts.pop()(),
        )
    assert rows(context, "select * from kept") == [(1,)]


@pytest.mark.slow
def test_a_function_reads_tables_and_views_and_writes_a_table(context, staging):
    def total(recent, rates):
        table, [rate] = recent.read_all(), rates.read_all()["rate"].to_pylist()
        prices = [Decimal(rate * number) for number in table["id"].to_pylist()]
        return pa.table({"price": pa.array(prices, pa.decimal128(9, 1))})

    context.sql("create table rates as select 3 as rate")
    context.sql("create view recent as select * from orders where year = 2026")
    options = {"by": "id", "broadcast": "rates", "into": "prices"}
    assert context.map_partitions(total, ["recent"], **options).rows == 50
    assert rows(context, "select sum(price) from prices") == [(7500,)]
    with pytest.raises(ConfigError, match=r"already has the table 'prices'.*overwrite"):
        context.map_partitions(total, ["recent"], **options)
    for function, message in [(lambda **_: 1 / 0, "ZeroDiv"), (lambda **_: None, "no columns")]:
        with pytest.raises(FunctionError, match=message):
            context.map_partitions(function, ["recent"], overwrite=True, **options)
    context.map_partitions(
        lambda prices: prices,
        ["prices"],
        by="price",
        where="price < 9",
        into="prices",
        overwrite=True,
    )
    assert rows(context, "select * from prices") == [(3,)]
    assert len(folders(staging)) == 2


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("create table orders as select 1", "orders already exists"),
        ("create or replace table v as select 1", "v is a view of the context"),
        ("create table staging.t as select 1", "use a name such as staging_t"),
        ("drop view staging.v", "no view staging.v"),
        ("create table t (n int)", "write CREATE TABLE name AS SELECT"),
        ("create table t", "write CREATE TABLE name AS"),
        ("create table t location '/data' as select 1", "LOCATION is not supported: write files"),
        ("create table t partitioned by (n int) as select 1", "PARTITIONED BY is not supported"),
        ("create table t with (format = 'csv') as select 1", "a table with options"),
        ("create table t like orders", "LIKE is not supported"),
        ("create table t as select a.id, b.id from orders a, orders b", "2 columns named 'id'"),
        ("create table t as\nselect nope from orders", "line 2, column 8: No field named nope"),
        ("create table t as select 1 / 0; selec 1", "found: selec"),
        ("create table t as select 1 / 0; delete from t", "DELETE is not supported: compute"),
        ("drop table v", "use DROP VIEW"),
        ("drop table orders restrict", "the view v reads orders"),
        ("drop schema public", "DROP SCHEMA is not supported"),
        ("show tables like 'o%'", "filter its result"),
    ],
)
@pytest.mark.slow
def test_a_statement_is_honoured_or_refused(text, message, context):
    context.sql("create view v as select * from orders")
    with pytest.raises(QueryError, match=message):
        context.sql(text)


def test_names_stay_text(context):
    name = "a\"; drop table orders; -- as '/../{0}"
    context.sql(f"create table {quoted(name)} as select 1 as {quoted(name)}")
    assert rows(context, "show tables") == [(name, "table"), ("orders", "input")]
    assert rows(context, f"describe {quoted(name)}")[0][0] == name


def test_a_cte_hides_a_view_of_the_same_name(context):
    context.sql("create view a as with b as (select 1 as n) select n from b")
    context.sql("create view b as select n + 1 as n from a")
    assert rows(context, "with b as (select n + 5 as n from b) select * from a, b, public.b c") == [
        (1, 7, 2)
    ]
    context.sql("drop view b")


@pytest.mark.slow
def test_register_replaces_an_input_and_never_deletes_its_files(context, tmp_path):
    (folder := tmp_path / "day=01").mkdir()
    pq.write_table(ORDERS, folder / "0.parquet")
    context.register("orders", tmp_path, where="id = 3", folder_types={"day": "text"})
    context.register("o", tmp_path / "missing")
    assert rows(context, "select * from orders") == [(3, 2026, "01")]
    assert rows(context, "drop table orders; show tables") == [("o", "input")]
    assert (folder / "0.parquet").exists()


@pytest.mark.slow
def test_a_deleted_file_is_an_error(context, staging):
    context.map_partitions(lambda orders: orders, by="id", partitions=3, into="copy")
    min(staging.rglob("part-*")).unlink()
    with pytest.raises(InputError, match="part-00000"):
        context.sql("select count(*) from copy")


def test_explain_creates_no_table(context):
    assert "orders → result" in context.sql("create table t as select * from orders", explain=True)
    with pytest.raises(ConfigError, match="explain runs nothing"):
        context.sql("create table t as select 1; select * from t", explain=True)
    assert len(rows(context, "show tables")) == 1


@pytest.mark.slow
def test_closing_removes_the_files_and_input_options_spare_tables(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    with laminar.Context({"orders": ORDERS}, workers=1, where="year = 2026") as context:
        context.sql("create table t as select count(*) as n from orders")
        result = context.sql("select * from t")
    assert rows_of(result.read_all()) == [(50,)]
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("first_use", ["query", "function", "read_all", "all batches"])
@pytest.mark.slow
def test_a_result_that_was_read_is_refused(first_use, context, tmp_path):
    result = context.sql("select * from orders")
    assert isinstance(result, pa.RecordBatchReader)
    assert rows(context, "select 1", {"r": result}) == [(1,)]  # this query leaves it unread
    uses = {
        "query": lambda: context.sql("select * from r", {"r": result}),
        "function": lambda: context.map_partitions(lambda r: r, {"r": result}, by="id"),
        "shuffle": lambda: laminar.run_shuffle(result, by="id", out=tmp_path / "out"),
        "register": lambda: context.register("r", result),
    }
    {**uses, "read_all": result.read_all, "all batches": lambda: list(result)}[first_use]()
    for use in uses.values():
        with pytest.raises(InputError, match=r"already read.*CREATE TABLE"):
            use()


def test_a_partly_read_result_is_no_input(context):
    result = context.sql("select value from generate_series(1, 100000) order by value")
    taken = result.read_next_batch().num_rows
    with pytest.raises(InputError, match="already read, wholly or in part"):
        context.sql("select count(*) from r", {"r": result})
    assert 0 < taken == 100_000 - result.read_all().num_rows < 100_000


def test_a_materialized_view_is_a_view_if_its_rows_cannot_be_stored(context, monkeypatch, caplog):
    monkeypatch.setattr(Storage, "can_store", lambda *_: False)  # a cluster without staging
    context.sql("create materialized view m (n) as select count(*) from orders")
    assert "no staging" in caplog.text
    assert rows(context, "select n from m") == [(100,)]
    with pytest.raises(ConfigError, match="shared storage"):
        context.sql("create table t as select 1")
    context.sql("drop materialized view m")
    with pytest.raises(QueryError, match=r"random would give m other rows.*staging"):
        context.sql(
            "create view r as select random(); create materialized view m as select * from r"
        )
    for query in ("select uuid()", "select now()", "select * from orders tablesample (50 percent)"):
        with pytest.raises(QueryError, match=r"would give m other rows.*staging"):
            context.sql(f"create materialized view m as {query}")
    assert rows(context, "show tables") == [("orders", "input")]


def test_a_materialized_view_in_a_schema_stores_its_rows(context):
    context.sql("create materialized view s.m as select random() as r")
    assert rows(context, "select r from m") == rows(context, "select r from m")
    with pytest.raises(QueryError, match="schemas are not supported in FROM: write m"):
        context.sql("select r from s.m")
    with pytest.raises(QueryError, match="another schema"):
        context.sql("create or replace materialized view other.m as select 1")
    context.sql("create or replace materialized view s.m as select 2 as r")
    assert rows(context, "select r from m") == [(2,)]
    assert rows(context, "drop materialized view s.m; show tables") == [("orders", "input")]


def test_a_view_in_a_schema_is_not_taken_for_another_view(context):
    context.sql("create view v as select 1; create view staging.w as select 2")
    context.sql("create or replace view staging.w as select 3; drop view if exists staging.v")
    for statement in ("create or replace view staging.v as select 4", "drop view other.w"):
        with pytest.raises(QueryError, match=r"another schema|no view other\.w"):
            context.sql(statement)
    assert rows(context, "select * from v union all select * from w order by 1") == [(1,), (3,)]
    assert rows(context, "drop view staging.w; describe extended v")[0][1] == "Int64"


@pytest.mark.parametrize("failure", [OSError, KeyboardInterrupt])
def test_a_reader_that_has_ended_with_a_failure_is_refused(context, failure):
    def batches():
        raise failure("gone")
        yield

    inputs = {"r": pa.RecordBatchReader.from_batches(ORDERS.schema, batches())}
    with pytest.raises(InputError if failure is OSError else failure, match="gone"):
        context.sql("select count(*) from r", inputs)
    with pytest.raises(InputError, match="failed in an earlier call"):
        context.sql("select count(*) from r", inputs)


def test_a_reader_that_recovers_may_have_skipped_a_batch_and_is_refused(context):
    def checked(batch):
        if batch is None:
            raise TimeoutError("not yet")
        return batch

    batches = map(checked, [None, *ORDERS.to_batches()])
    inputs = {"r": pa.RecordBatchReader.from_batches(ORDERS.schema, batches)}
    with pytest.raises(InputError, match="not yet"):
        context.sql("select count(*) from r", inputs)
    with pytest.raises(InputError, match="failed in an earlier call"):
        context.sql("select count(*) from r", inputs)


def test_any_reader_is_refused_the_second_time(context):
    inputs = {"r": ORDERS.to_reader()}
    assert rows(context, "select count(*) from r", inputs) == [(100,)]
    with pytest.raises(InputError, match="already read"):
        context.sql("select count(*) from r", inputs)


def test_a_script_can_start_with_a_byte_order_mark(context):
    assert rows(context, "\ufeffcreate table t as select 1 as n;\r\nselect n from t") == [(1,)]
    assert context.schema("\ufeffselect n from t").names == ["n"]
