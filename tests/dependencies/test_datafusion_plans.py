"""Undocumented properties of DataFusion's memory pool, metrics and descriptions of plans."""

import datafusion
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.io.memory_budget import MIB
from laminar.query.engine import Engine, plan_metrics
from laminar.query.memory import Memory
from laminar.query.plan import operators
from laminar.query.plan.fields import Kind
from laminar.query.plan.windows import restored
from laminar.query.script import Session


@pytest.fixture
def engine(tmp_path):
    """An engine with one partition and a pool of 12 MiB."""
    engine = Engine(tmp_path, Memory(24 * MIB), 1, 1024, Session())
    engine.context.sql("set datafusion.execution.target_partitions = 1")
    return engine


@pytest.fixture
def table_path(tmp_path):
    pq.write_table(pa.table({"k": range(10)}), tmp_path / "t.parquet")
    return tmp_path / "t.parquet"


def run_for_metrics(engine, text):
    plan = engine.query(text).execution_plan()
    for _ in engine.execute(plan, 0):
        pass
    return plan_metrics(plan)


def test_idle_sorts_limit_a_sort_to_a_third_of_the_pool(engine):
    def spills(reserved_mib):
        rows = reserved_mib * MIB // 16  # a sort reserves twice its input
        spilled_bytes, _ = run_for_metrics(engine, f"select * from range({rows}) order by 1 desc")
        return spilled_bytes > 0

    assert not spills(5)
    engine.prepare_spilling()
    assert spills(5)
    assert not spills(3)


def test_the_metrics_of_a_plan_identify_its_parquet_scans(engine, table_path):
    engine.context.register_parquet("t", table_path)
    _, scan_ns = run_for_metrics(engine, "select k from t")
    assert scan_ns != 0
    assert run_for_metrics(engine, "select * from range(9) where value > 1") == (0, 0)


def test_scans_are_recognized_so_that_their_filters_rule_out_files(tmp_path):
    for day in (1, 2, 3):
        (tmp_path / f"day={day}").mkdir()
        pq.write_table(pa.table({"k": [day]}), tmp_path / f"day={day}" / "0.parquet")
    (tmp_path / "day=2" / "0.parquet").write_bytes(b"not a Parquet file")
    plan = laminar.sql("select k from t where day = 1", {"t": tmp_path}, explain=True)
    assert "DataSourceExec: t," in plan


@pytest.mark.parametrize(("volatility", "runs_once"), [("volatile", True), ("immutable", False)])
def test_the_volatility_of_a_function_is_detected(volatility, runs_once, table_path):
    function = datafusion.udf(lambda values: values, [pa.int64()], pa.int64(), volatility, "draw")
    text = "with a as (select draw(k) r from t) select r from a union all select r from a"
    plan = laminar.sql(text, {"t": table_path}, udfs=[function], explain=True)
    assert ("a volatile relation" in plan) == runs_once


def test_a_reversed_window_is_detected_by_its_column_name(engine, table_path):
    engine.context.register_parquet("t", table_path)
    text = "select lag(k) over (order by k desc), lag(k) over (order by k) from t"
    encoded = engine.query(text).execution_plan().to_bytes(engine.context)
    nodes = operators.walk(operators.decode(encoded))
    reversed_window, plain_window = (node for node in nodes if node.kind is Kind.WINDOW)
    restored(plain_window)
    with pytest.raises(operators.NotDistributableError, match="reverse order"):
        restored(reversed_window)
