"""TPC-H and TPC-DS against DuckDB, on several workers."""

from functools import cache

import pytest

from laminar.query.memory import Memory
from tests import tpc
from tests.query.workers import assert_same, duckdb_alone, run

pytestmark = pytest.mark.tpc


@pytest.fixture(autouse=True)
def few_pieces(spilling, monkeypatch):
    """With no memory at all, each join of a chain would multiply the number of tasks."""
    if spilling:
        monkeypatch.setattr(Memory, "task_bytes", 1 << 17)
        monkeypatch.setattr(Memory, "build_bytes", 1 << 19)


@pytest.fixture(scope="session")
def suites(tmp_path_factory):
    @cache
    def suite(name, scale):
        return tpc.queries(name), tpc.generate(name, scale, tmp_path_factory.mktemp(name))

    return suite


@pytest.mark.parametrize("number", range(1, 23))
def test_tpch_equals_duckdb(number, spilling, suites):
    queries, inputs = suites("tpch", 0.05)
    expected = duckdb_alone(queries[number], inputs)
    outcome = run(queries[number], inputs)
    assert len(expected) > 0
    assert_same(outcome.table, expected, ordered=True, tolerance=2e-6)
    assert (outcome.notes, outcome.spilled_bytes > 0) == ((), spilling)


@pytest.mark.parametrize("number", range(1, 100))
@pytest.mark.timeout(360)  # query 72 takes 90 s on two cores when it spills
def test_tpcds_equals_duckdb(number, spilling, suites):
    queries, inputs = suites("tpcds", 0.05)
    expected = duckdb_alone(queries[number], inputs)
    outcome = run(queries[number], inputs, workers=2)
    assert_same(outcome.table, expected, ordered=True, tolerance=2e-6)
    assert outcome.notes == ()
