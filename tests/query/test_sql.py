"""``laminar.sql`` with real worker processes."""

import random
import re
from importlib import metadata
from unittest.mock import Mock

import datafusion
import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable

import laminar
from laminar.errors import ConfigError, FunctionError, InputError, QueryError
from laminar.hosting.local import LocalHost
from laminar.query import planning
from laminar.query.plan.operators import NotDistributableError
from tests.query.kills import check_kill, write_input

SMALL = {"workers": 2, "memory_limit_bytes": 64 << 20}


@pytest.fixture
def undistributed(monkeypatch):
    """Put the whole query into one task, as an operator that cannot be distributed does."""
    monkeypatch.setattr(planning, "cut", Mock(side_effect=NotDistributableError("an operator")))


@pytest.fixture(scope="module")
def inputs(tmp_path_factory):
    return write_input(tmp_path_factory.mktemp("input"), 20_000)


@pytest.fixture(scope="module")
def hot(tmp_path_factory):
    """100 MB, which is more than the memory limit, of which most has one key."""
    path, rows = tmp_path_factory.mktemp("hot") / "hot.parquet", 800_000
    ids = np.random.default_rng(1).permutation(rows)
    text = pc.utf8_lpad(pa.array(ids).cast("string"), 110)
    table = pa.table({"id": ids, "k": pa.array(ids % 1000, mask=ids % 10 > 0), "text": text})
    pq.write_table(table, path, row_group_size=20_000)
    return {"hot": path}


@pytest.fixture
def no_workers(monkeypatch):
    monkeypatch.setattr(LocalHost, "start", lambda *_: pytest.fail("a worker was started"))


@pytest.fixture(autouse=True)
def leaves_no_files(tmp_path_factory, monkeypatch):
    folder = tmp_path_factory.mktemp("temporary")
    monkeypatch.setenv("TMPDIR", str(folder))
    yield
    assert list(folder.iterdir()) == []


def test_the_result_is_a_stream_in_the_order_of_the_query(inputs):
    snapshots, names = [], pd.DataFrame({"k": [3, 4], "name": ["three", "four"]})
    text = "select id, t.k, n.k, name from t left join names n on t.k = n.k order by id desc"
    options = {"threads": 2, "on_progress": snapshots.append, **SMALL}
    with laminar.sql(text, {**inputs, "names": names}, **options) as reader:
        result = reader.read_all()
    assert result.schema.names == ["id", "k", "k", "name"]
    assert result["id"].to_pylist() == list(range(80_000))[::-1]
    assert set(result["name"].to_pylist()) == {None, "three", "four"}
    *_, sampled, last = snapshots[-1].stages
    assert sampled.description.endswith("sample of id")
    assert sampled.rows == last.rows == 80_000
    assert all(stage.is_finished and stage.seconds > 0 for stage in snapshots[-1].stages)


@pytest.mark.slow
def test_a_sort_beyond_memory_spills_and_its_files_are_in_order(hot, tmp_path):
    text = "select id, text from hot order by text desc"
    summary = laminar.sql(text, hot, out=tmp_path / "out", file_bytes=2 << 20, **SMALL)
    files = sorted((tmp_path / "out").iterdir())
    ids = np.concatenate([pq.read_table(file)["id"].to_numpy() for file in files])
    assert len(files) > 1
    assert (ids == np.arange(800_000)[::-1]).all()
    assert summary.bytes_spilled > 64 << 20


@pytest.mark.slow
@pytest.mark.parametrize(("rows", "spills"), [(800_000, True), (100, False)])
@pytest.mark.usefixtures("undistributed")
def test_a_query_in_one_task_reports_the_spills_of_its_operators(rows, spills, hot, tmp_path):
    """Much memory would not prevent spills: DataFusion spills what waits for a slow thread."""
    text = """select count(*) as texts, sum(copies) as copies from (
        select count(*) as copies from hot group by text)"""
    path = tmp_path / "hot.parquet"
    pq.write_table(pq.read_table(hot["hot"])[:rows], path, row_group_size=20_000)
    options = {"workers": 1, "threads": 1, "memory_limit_bytes": 256 << 20}
    summary = laminar.sql(text, {"hot": path}, out=tmp_path / "out", **options)
    assert any("one task" in note for note in summary.notes)
    assert pq.read_table(tmp_path / "out").to_pylist() == [{"texts": rows, "copies": rows}]
    assert (summary.bytes_spilled > 0) == spills


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize(
    ("memory_mib", "threads", "windows"), [(1024, 1, 1), (128, 1, 3), (256, 1, 3), (512, 2, 2)]
)
@pytest.mark.usefixtures("undistributed")
def test_the_sorts_of_a_query_in_one_task_spill(memory_mib, threads, windows, hot):
    # Each window needs a sort of its own.
    moduli = [1, 7, 100][:windows]
    lags = [f"lag(id) over (partition by id % {n} order by text)" for n in moduli]
    text = f"select text, {', '.join(lags)} from hot order by text desc"
    options = {"workers": 1, "threads": threads, "memory_limit_bytes": memory_mib << 20}
    with laminar.sql(text, hot, **options) as reader:
        texts, *previous_ids = reader.read_all().columns
    ids = np.arange(800_000)[::-1]
    assert texts == pa.chunked_array([pc.utf8_lpad(pa.array(ids).cast("string"), 110)])
    for modulus, found in zip(moduli, previous_ids, strict=True):
        assert found == pa.chunked_array([pa.array(ids - modulus, mask=ids < modulus)])


@pytest.mark.slow
@pytest.mark.usefixtures("undistributed")
def test_a_function_gets_its_declared_type_in_a_query_that_sorts_in_one_task(hot):
    def trim(texts):
        assert texts.type == pa.string()
        return pc.utf8_trim_whitespace(texts)

    function = datafusion.udf(trim, [pa.string()], pa.string(), "immutable", name="trimmed")
    text = "select trimmed(lag(text) over (order by text)) from hot order by text"
    options = {"workers": 1, "threads": 1, "memory_limit_bytes": 256 << 20}
    with laminar.sql(text, hot, udfs=[function], **options) as reader:
        [found] = reader.read_all().columns
    assert found.to_pylist() == [None, *map(str, range(799_999))]


@pytest.mark.slow
def test_a_large_offset_spills(hot):
    text = "select id, text from hot order by text limit 1 offset 700000"
    assert laminar.sql(text, hot, **SMALL).read_all()["id"].to_pylist() == [700_000]


@pytest.mark.slow
def test_a_window_beyond_memory_names_the_operator(hot):
    with pytest.raises(QueryError, match="out of memory in a window function"):
        laminar.sql("select text, last_value(id) over (partition by k) from hot", hot, **SMALL)


@pytest.mark.slow
def test_a_null_key_beyond_memory_streams_through_a_join(hot, inputs):
    text = "select count(*), count(t.id), max(length(text)) from hot left join t on hot.k = t.id"
    result = laminar.sql(text, hot | inputs, **SMALL).read_all()
    assert [column[0].as_py() for column in result] == [800_000, 80_000, 110]


@pytest.mark.slow
def test_a_hot_key_on_both_sides_names_the_operator_and_publishes_nothing(hot, tmp_path):
    text = "select a.text x, b.text y from hot a full join hot b on a.id % 1 = b.id % 1"
    with pytest.raises(
        QueryError, match=r"stage \d .*out of memory in a hash join.*`memory_limit_bytes`"
    ):
        laminar.sql(text, hot, out=tmp_path / "out", **SMALL)
    assert list(tmp_path.iterdir()) == []


def test_an_empty_result_keeps_its_schema_in_a_table(inputs, tmp_path):
    table = tmp_path / "table"
    laminar.sql(
        "select * from t where id < 0", inputs, out=table / "a", table=f"delta:{table}", workers=1
    )
    assert [field.name for field in DeltaTable(table).schema().fields] == ["id", "k", "v"]


def functions():
    def double(values):
        print("doubling")  # noqa: T201
        return pa.array(values.to_pandas() * 2)

    class Sum(datafusion.Accumulator):
        total = 0

        def update(self, values):
            self.total += pc.sum(values, min_count=0).as_py()

        def merge(self, states):
            self.update(states[0])

        def state(self):
            return [self.evaluate()]

        def evaluate(self):
            return pa.scalar(self.total, pa.int64())

    integer = pa.int64()
    return [
        datafusion.udf(double, [integer], integer, "immutable", "twice"),
        datafusion.udaf(Sum, [integer], integer, [integer], "immutable", "total"),
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    "source", ["t", "(select id, sum(k) filter (where k > 0) over () s from t)"]
)
def test_python_functions_reach_the_workers(source, inputs, capfd):
    used = "" if source == "t" else "where s > 0"
    text = f"select total(twice(id)) from {source} {used}"
    result = laminar.sql(text, inputs, udfs=functions(), workers=2).read_all()
    assert result.column(0).to_pylist() == [2 * sum(range(80_000))]
    assert re.search(r"\[worker \d] doubling", capfd.readouterr().err)


@pytest.mark.slow
def test_an_error_in_a_function_fails_the_query(inputs):
    broken = datafusion.udf(lambda _: 1 / 0, [pa.int64()], pa.int64(), "immutable", "broken")
    with pytest.raises(
        QueryError, match=r"(?s)stage 1 \(t → result\): a function raised ZeroDivision"
    ):
        laminar.sql("select broken(id) from t", inputs, udfs=[broken], workers=1)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("select id\nform t", r"line 2, column 6: Expected"),
        ("select id from", r"line 1, column 15: Expected"),
        ("select 'nope', -- nope\n  nope from t", r"line 2, column 3: No field named nope"),
        ("select v from (select k from t where v > 0)", r"line 1, column 8: No field named v"),
        (
            "select a.k from (select k from t) a where a.v > (select max(v) from t)",
            r"column 45: No",
        ),
        ("select * from t join u using (k)", r"line 1, column 22: table .*u' not found"),
        ("select sqr(v) from t", r"line 1, column 8: Invalid function"),
        ("select 1 + k, k + true from t", r"line 1, column 17: Cannot coerce"),
        ("select sum(v > 1) from t", r"line 1, column 8: .*sum"),
        ("select v from t group by k", r"line 1, column 8: .*GROUP BY"),
        ("select k from t where k = 'x'", r"line 1, column 27: .*Cannot cast"),
        ("select k from t where k", r"line 1, column 17: .*non-boolean"),
        ("explain explain select k from t", "EXPLAIN can only start"),
        ('select K, "K" from t', r"column 11: No field named \"K\"(?!.*configuration)"),
        ("from t", r"selects no column"),
        ("copy t to 'elsewhere.csv'", r"COPY is not supported here: write a result with out"),
        ("create table u as select * from t", r"AS in a laminar.Context"),
    ],
)
def test_an_invalid_query_is_refused_with_its_position(text, message, inputs, no_workers):
    with pytest.raises(QueryError, match=f"(?s)^invalid query: .*{message}"):
        laminar.sql(text, inputs)


def test_invalid_options_are_refused_before_workers_start(inputs, tmp_path, no_workers):
    with pytest.raises(FunctionError, match="2 columns named 'k'"):
        laminar.sql("select a.k, b.k from t a, t b", inputs, out=tmp_path / "out")
    with pytest.raises(ConfigError, match="require out"):
        laminar.sql("select * from t", inputs, sort_by="k")
    with pytest.raises(ConfigError, match=r"datafusion\.udf"):
        laminar.sql("select * from t", inputs, udfs=[len])
    with pytest.raises(ConfigError, match="more than case"):
        laminar.sql("select * from t", {"t": inputs["t"], "T": inputs["t"]})
    with pytest.raises(InputError, match="missing"):
        laminar.sql("select * from t", {"t": tmp_path / "missing"})
    assert list(tmp_path.iterdir()) == []


def test_another_major_version_of_datafusion_is_refused(inputs, monkeypatch):
    monkeypatch.setattr(metadata, "version", lambda _: "56.1.0")
    with pytest.raises(ConfigError, match=r"DataFusion 55, but 56\.1\.0 is installed"):
        laminar.sql("select * from t", inputs)


def test_explain_shows_the_stages(inputs, no_workers):
    text = laminar.sql("select k, count(*) from t group by k order by 2", inputs, explain=True)
    stages = [line for line in text.splitlines() if not line.startswith(" ")]
    assert stages == [
        "stage 1: t → hash by k",
        "stage 2: stage 1 → sample of count(*)",
        "stage 3: stage 2 → ranges of count(*)",
        "stage 4: stage 3 → result",
    ]
    assert "DataSourceExec: t, projection=[k]" in text


@pytest.mark.slow
def test_a_late_value_changes_the_type_of_a_csv_column(tmp_path):
    (tmp_path / "t.csv").write_text("k\n" + "1\n" * 3_000_000 + "x\n")
    inputs = {"t": tmp_path / "t.csv"}
    result = laminar.sql("select distinct k from t", inputs, workers=1).read_all()
    assert sorted(result.column(0).to_pylist()) == ["1", "x"]


def test_a_file_that_changes_during_the_query_fails_it(tmp_path):
    inputs = write_input(tmp_path, 100)

    def replace_a_file(snapshot):
        if len(snapshot.stages) == 2:
            pq.write_table(pa.table({"id": [1], "k": [1], "v": [1.0]}), inputs["t"] / "0.parquet")

    with pytest.raises(InputError, match=r"0\.parquet"):
        laminar.sql("select sum(v) from t", inputs, workers=1, on_progress=replace_a_file)


def test_a_lost_worker_is_replaced(inputs, tmp_path):
    assert check_kill(inputs, tmp_path / "out", lambda snapshot: len(snapshot.stages) == 2, **SMALL)


@pytest.fixture(scope="module")
def large(tmp_path_factory):
    """An input, and the seconds that the query takes on it."""
    folder = tmp_path_factory.mktemp("large")
    inputs, seconds = write_input(folder, 600_000), []
    check_kill(inputs, folder / "out", lambda snapshot: seconds.append(snapshot.seconds), **SMALL)
    return inputs, seconds[-1]


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(30))
def test_a_query_survives_a_worker_kill_at_a_random_moment(seed, large, tmp_path):
    (inputs, seconds), rng = large, random.Random(seed)
    moment = rng.uniform(0, seconds)

    def is_due(snapshot):
        """At the latest when the last stage starts, so that every run has a kill."""
        is_last = snapshot.stages and snapshot.stages[-1].description.endswith("result")
        return snapshot.seconds >= moment or is_last

    assert check_kill(inputs, tmp_path / "out", is_due, rng.randrange(2), **SMALL)
