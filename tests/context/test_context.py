import gc
import importlib
import inspect
import os
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import psutil
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest
from datafusion import udf

import laminar
from laminar.errors import ClosedError, ConfigError, FunctionError, InputError, QueryError

ORDERS = pa.table({"id": range(1000), "year": [2025, 2026] * 500})
JOIN = "select a.year, count(*) n from orders a join orders b using (id) group by 1 order by 1"


@pytest.fixture(scope="module")
def orders(tmp_path_factory):
    folder = tmp_path_factory.mktemp("orders")
    for part in range(4):
        pq.write_table(ORDERS.slice(250 * part, 250), folder / f"{part}.parquet")
    return {"orders": folder}


@pytest.fixture(scope="module")
def context(orders):
    with laminar.Context(orders, workers=2) as context:
        yield context


def value(context, query, *inputs, **options):
    return context.sql(query, *inputs, **options).read_all()[0][0].as_py()


def pids(context):
    seen = []
    context.sql("select count(*) from orders", on_progress=seen.append).read_all()
    return seen[-1].pids


@pytest.mark.slow
def test_queries_and_functions_run_on_the_same_workers(context):
    before = pids(context)
    assert context.sql(JOIN).read_all().to_pydict() == {"year": [2025, 2026], "n": [500, 500]}
    found = context.map_partitions(lambda orders: pa.table({"pid": [os.getpid()]}), by="id")
    assert set(found.read_all()["pid"].to_pylist()) <= set(before)
    assert pids(context) == before


def test_views_last_until_they_are_dropped(context):
    context.sql("create view recent as select * from orders where year = 2026")
    context.sql("create view early as select * from recent where id < 10")
    assert value(context, "select count(*) from early") == 5
    context.sql("create or replace view recent as select * from orders")
    assert value(context, "select count(*) from early") == 10
    with pytest.raises(QueryError, match="the view early reads recent: drop both"):
        context.sql("drop view recent")
    with pytest.raises(QueryError, match="recent already exists"):
        context.sql("create view recent as select 1")
    context.sql("drop view recent, early")
    with pytest.raises(QueryError, match="early"):
        context.sql("select * from early")


@pytest.mark.parametrize(
    "text",
    [
        "create view v as select missing from orders",
        "create view v as select * from v",
        "create view v as select * from orders; select 1 / (id - 500) from v",
    ],
)
def test_a_call_that_fails_creates_no_view(context, text):
    with pytest.raises(QueryError):
        context.sql(text)
    with pytest.raises(QueryError, match="there is no view v"):
        context.sql("drop view v")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("create or replace view Orders as select 1", "orders is an input of the context"),
        ("create view v as select * from orders where id = $n", "a view outlasts params"),
        ("create view v as select 1; create or replace view v as from v", "cannot read itself"),
    ],
)
def test_views_that_would_mislead_are_refused(context, text, message):
    with pytest.raises(QueryError, match=message):
        context.sql(text, params={"n": 1})


def test_errors_name_the_view(context):
    more = {"more": pa.table({"id": [1]})}
    context.sql("create view inner_view as select id from more", more)
    context.sql("create view outer_view as select id from inner_view", more)
    with pytest.raises(QueryError, match=r"view inner_view is invalid.* line 1, column 42: .*more"):
        context.sql("select * from outer_view")
    with pytest.raises(QueryError, match=r"^invalid query: line 1, column 8"):
        context.sql("select other from outer_view", more)
    with pytest.raises(QueryError, match="view inner_view is invalid"):
        context.map_partitions(lambda outer_view: None, ["outer_view"], by="id")
    context.sql("drop view outer_view, inner_view")


def test_a_query_depends_only_on_the_inputs_that_it_names(orders, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with laminar.Context({**orders, "Later": "later"}, workers=1) as context:
        assert value(context, "select count(*) from orders") == 1000
        with pytest.raises(InputError, match="later"):
            context.sql("select * from later")
        for folder in (tmp_path, tmp_path / "other"):
            (folder / "later").mkdir(parents=True)
            pq.write_table(ORDERS, folder / "later" / "a.parquet")
        assert value(context, 'select count(*) from "Later"') == 1000
        monkeypatch.chdir(tmp_path / "other")
        assert value(context, "select count(*) from orders") == 1000
        with pytest.raises(ConfigError, match="'Later' is relative to"):
            context.sql("select * from later")
        with pytest.raises(ConfigError, match="'Later' is relative to"):
            context.map_partitions(lambda **_: None, by="id")


@pytest.mark.slow
def test_local_workers_have_the_current_environment(context, monkeypatch):
    def read(orders):
        return pa.table({"token": [os.environ["TOKEN"]]})

    for token in ("old", "new"):
        monkeypatch.setenv("TOKEN", token)
        assert set(context.map_partitions(read, by="id").read_all()["token"].to_pylist()) == {token}


def test_a_progress_callback_cannot_call_it(context):
    with pytest.raises(ConfigError, match="on_progress cannot call the context"):
        context.sql(JOIN, on_progress=lambda _: context.sql("select 1"))
    assert value(context, "select 1") == 1


def test_a_forked_child_cannot_call_it(context, monkeypatch):
    monkeypatch.setattr(context, "_pid", os.getppid())
    with pytest.raises(ClosedError, match="belongs to the parent process"):
        context.sql("select 1")


@pytest.mark.slow
def test_every_call_sees_the_files_as_they_are(context, tmp_path):
    def sums():
        inputs = {"t": tmp_path}
        rows = context.map_partitions(lambda t: t, inputs, by="x").read_all()
        return {value(context, "select sum(x) from t", inputs), pc.sum(rows["x"]).as_py()}

    def write(name, number):
        pq.write_table(pa.table({"x": [number]}), tmp_path / name)

    write("a.parquet", 1)
    assert sums() == {1}
    write("b.parquet", 10)
    assert sums() == {11}
    before = (tmp_path / "a.parquet").stat()
    write("a.parquet", 2)  # as rsync would: with the same size and time
    os.utime(tmp_path / "a.parquet", ns=(before.st_atime_ns, before.st_mtime_ns))
    assert sums() == {12}
    assert value(context, "select count(*) from t where x = 2", {"t": tmp_path}) == 1
    (tmp_path / "b.parquet").unlink()
    write("a.parquet", 0.5)
    assert sums() == {0.5}
    (tmp_path / "a.parquet").unlink()
    with pytest.raises(InputError):
        sums()


@pytest.mark.slow
def test_a_redefined_function_replaces_the_old_one(context):
    for step in (1, 2):
        add = udf(lambda x, step=step: pc.add(x, step), [pa.int64()], pa.int64(), "immutable", "f")
        assert value(context, "select min(f(id)) from orders", udfs=[add]) == step
        found = context.map_partitions(lambda orders, n=step: pa.table({"n": [n]}), by="id")
        assert set(found.read_all()["n"].to_pylist()) == {step}
    with pytest.raises(QueryError, match="'f'"):
        context.sql("select f(id) from orders")


@pytest.mark.slow
def test_a_reloaded_module_replaces_the_old_one(context, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(sys.modules, "scoring", None)
    for score in (1, 200):
        text = f"import pyarrow\ndef score(orders): return pyarrow.table({{'n': [{score}]}})"
        (tmp_path / "scoring.py").write_text(text)
        del sys.modules["scoring"]
        importlib.invalidate_caches()
        found = context.map_partitions(importlib.import_module("scoring").score, by="id")
        assert set(found.read_all()["n"].to_pylist()) == {score}


@pytest.mark.slow
def test_it_stays_usable_after_errors(context, tmp_path):
    with pytest.raises(FunctionError, match="ZeroDivisionError"):
        context.map_partitions(lambda orders: 1 / 0, by="id", out=tmp_path / "out")
    with pytest.raises(QueryError, match="zero"):
        context.sql("select 1 / (id - 500) from orders", out=tmp_path / "out")
    assert not os.listdir(tmp_path)
    assert context.sql("select * from orders", out=tmp_path / "out").rows == 1000


@pytest.mark.slow
def test_it_stays_usable_after_ctrl_c(context, tmp_path):
    def hang(orders, driver=os.getpid()):  # noqa: B008 - that of the test
        os.kill(driver, signal.SIGINT)
        time.sleep(3600)

    with pytest.raises(KeyboardInterrupt):
        context.map_partitions(hang, by="id", out=tmp_path / "out", partitions=1)
    assert not os.listdir(tmp_path)
    assert context.sql(JOIN).read_all()["n"].to_pylist() == [500, 500]


@pytest.mark.slow
def test_workers_that_die_between_calls_are_replaced(context):
    context.map_partitions(lambda orders: None, by="id")
    killed = set(pids(context)) - {0}
    for pid in killed:
        os.kill(pid, signal.SIGKILL)
    assert context.sql(JOIN).read_all()["n"].to_pylist() == [500, 500]
    assert not killed & set(pids(context))


@pytest.mark.slow
def test_calls_from_several_threads_get_their_own_results(context):
    def count(limit):
        return value(context, "select count(*) from orders where id < $1", params=[limit])

    with ThreadPoolExecutor(4) as threads:
        assert list(threads.map(count, range(8))) == list(range(8))


def test_a_call_can_add_and_replace_inputs(context):
    more = {"more": pa.table({"id": [1, 2, -1]})}
    assert value(context, "select count(*) from orders join more using (id)", more) == 2
    assert value(context, "select count(*) from orders", {"orders": more["more"]}) == 3
    assert value(context, "select count(*) from orders") == 1000
    with pytest.raises(ConfigError, match="there is no input 'more': the context has orders"):
        context.map_partitions(lambda more: more, ["more"], by="id")


def test_each_option_belongs_to_the_context_or_to_a_call(context):
    def options(function):
        return set(inspect.signature(function).parameters) - {"self"}

    assert options(laminar.Context) | options(context.sql) == options(laminar.sql)
    both = options(laminar.Context) | options(context.map_partitions)
    assert both == options(laminar.map_partitions) | {"into"}
    with pytest.raises(TypeError, match="workers"):
        context.sql("select 1", workers=3)
    with pytest.raises(TypeError, match="overwrite"):
        laminar.Context(overwrite=True)


@pytest.mark.slow
@pytest.mark.parametrize("is_dropped", [False, True], ids=["closed", "dropped"])
def test_its_end_stops_the_workers_and_keeps_results(orders, is_dropped):
    context = laminar.Context(orders, workers=1)
    (pid,), result = pids(context), context.sql("select id from orders")
    if is_dropped:
        del context
        gc.collect()
    else:
        context.close()
        context.close()
        with pytest.raises(ClosedError, match="this context is closed"):
            context.sql("select 1")
    assert not psutil.pid_exists(pid)
    assert len(result.read_all()) == 1000


@pytest.mark.timeout(900)
@pytest.mark.parametrize("calls", [20, pytest.param(1000, marks=pytest.mark.nightly)])
@pytest.mark.slow
def test_resources_stay_flat(orders, calls, tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))

    def call(number):
        if number % 10 == 1:
            context.map_partitions(lambda orders: orders, by="id").read_all()
        elif number % 10 == 2:
            with pytest.raises(QueryError):
                context.sql("select 1 / (id - 500) from orders")
        else:
            context.sql(JOIN.replace("group by", f"where id <> {number} group by")).read_all()

    def used():
        gc.collect()
        processes = [psutil.Process(), *map(psutil.Process, pids(context))]
        return (
            sum(it.num_fds() for it in processes),
            len(list(tmp_path.rglob("*"))),
            max(it.memory_info().rss for it in processes[1:]),
            processes[0].memory_info().rss,
        )

    with laminar.Context(orders, workers=1) as context:
        for number in range(max(10, calls // 10)):
            call(number)
        before = used()
        for number in range(calls):
            call(number)
        descriptors, files, worker, driver = (b - a for a, b in zip(before, used(), strict=True))
    assert descriptors <= 0
    assert files == 0
    assert max(worker, driver) < 32 << 20
    assert not os.listdir(tmp_path)


@pytest.mark.fresh_processes
@pytest.mark.slow
def test_pyarrow_knows_pandas_in_a_function_although_the_worker_started_without():
    pd = pytest.importorskip("pandas")

    def nulls(t):
        return pa.table({"nulls": [pa.array(pd.Series([1.0, float("nan")])).null_count]})

    with laminar.Context({"t": pa.table({"k": [1]})}, workers=1) as context:
        result = context.map_partitions(nulls, by="k", partitions=1).read_all()
    assert result["nulls"].to_pylist() == [1]


def test_a_call_can_turn_off_the_union_by_name_of_its_context(tmp_path):
    pq.write_table(pa.table({"a": [1]}), tmp_path / "0.parquet")
    pq.write_table(pa.table({"a": [2], "b": [3]}), tmp_path / "1.parquet")
    with laminar.Context({"t": tmp_path}, workers=1, union_by_name=True) as context:
        assert value(context, "select sum(b) from t") == 3
        with pytest.raises(InputError, match="union_by_name"):
            context.sql("select sum(b) from t", union_by_name=False)
        with pytest.raises(InputError, match="union_by_name"):
            context.map_batches(lambda batch: batch, "t", union_by_name=False)
