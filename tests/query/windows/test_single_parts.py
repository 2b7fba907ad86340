"""Invariant: a construct that cannot be distributed takes only its own stage."""

import datafusion
import pyarrow as pa
import pyarrow.compute as pc
import pytest

from tests.query.keyed_tables import write
from tests.query.test_reruns import host_with_kill
from tests.query.workers import assert_same, duckdb_alone, run, without_memory

SPINE = "with recursive r(n) as (select 0 union all select n + 1 from r where n < 9)"
ENDLESS = "with recursive r(n) as (select 0 union all select n + 1 from r)"
TREE = """
with recursive edges as (select j, v from t group by j, v),
r(n) as (select max(j) from t union select v from r join edges on j = n)
"""
QUERIES = [
    f"{SPINE} select n, count(v) from r left join t on j = n group by n",
    f"{SPINE} select v from t where v in (select a.n + b.n from r a, r b)",
    f"{TREE} select n, s from r join t on v = n",
    f"{TREE} select n from r",
    "select v, array_agg(distinct j) filter (where v > 9) over (partition by j) from t",
    "select s from t join (select max(v) v from t group by map([j], [1])) using (v)",
]


@pytest.fixture(scope="module")
def inputs(tmp_path_factory):
    table = pa.table({"v": range(60), "j": [v // 3 for v in range(60)], "s": ["a", "b"] * 30})
    return {"t": write(table, tmp_path_factory.mktemp("parts") / "t")}


@pytest.mark.slow
@pytest.mark.parametrize("text", QUERIES)
def test_the_rest_of_the_query_is_distributed(text, inputs, spilling):
    outcome = run(text, inputs, workers=2)
    assert_same(outcome.table, duckdb_alone(text, inputs), ordered=False)
    assert [stage.output for stage in outcome.stages if stage.plan is None] == ["spread"]
    assert len(outcome.notes) == (0 if SPINE in text else 1)


@pytest.mark.parametrize(
    "text",
    [
        "select v from t join (select n from r limit 3) on v = n",
        "select n from r where n >= (select min(v) from t) limit 3",
    ],
)
def test_a_limit_still_ends_an_endless_recursion(text, inputs):
    assert sorted(run(f"{ENDLESS} {text}", inputs).table[0].to_pylist()) == [0, 1, 2]


def test_a_part_has_the_functions_and_parameters_of_its_query(inputs):
    negated = datafusion.udf(lambda x: pc.negate(x), [pa.int64()], pa.int64(), "immutable", "neg")  # noqa: PLW0108
    recursion = "select min(v) from t union all select n + 1 from r where neg(n) > $least"
    text = f"with recursive r(n) as ({recursion}) select sum(v) from r join t on v = n"
    assert run(text, inputs, udfs=[negated], params={"least": -3}).table[0].to_pylist() == [6]


@pytest.mark.slow
@pytest.mark.parametrize("zone", [None, "Asia/Tokyo"])
def test_all_parts_see_the_same_time(zone, inputs):
    clocks = "now() a, current_time b, current_date c"
    recursion = f"select 0 n, {clocks} union all select n + 1, a, b, c from r where n < 1"
    same = "a = current_timestamp and b = current_time and c = current_date"
    text = f"with recursive r as ({recursion}) select {clocks} from r join t on v = n where {same}"
    table = run(text, inputs, time_zone=zone).table
    assert len(table) == 2
    assert table.schema == run(f"select {clocks}", {}, time_zone=zone).table.schema


@pytest.mark.slow
def test_a_lost_part_runs_again(inputs, monkeypatch):
    without_memory(monkeypatch)
    text = QUERIES[0]
    host, tasks = host_with_kill(run(text, inputs, workers=2).stages[-1].number)
    outcome = run(text, inputs, workers=2, host=host)
    assert_same(outcome.table, duckdb_alone(text, inputs), ordered=False)
    assert len(tasks) > len(set(tasks))
