"""``examples/engine.py`` gives DuckDB's result while its workers are killed, drained and added."""

import importlib
import random
from contextlib import contextmanager
from itertools import count
from pathlib import Path

import duckdb
import pytest

import laminar

EXAMPLES = Path(__file__).parent.parent / "examples"


@pytest.fixture
def example(monkeypatch):
    monkeypatch.syspath_prepend(EXAMPLES)  # spawned workers inherit the path
    return importlib.import_module("engine")


@contextmanager
def started(example, after_task):
    """An engine that calls ``after_task`` with itself and the number of ended tasks."""
    ended = count(1)
    with laminar.connect(laminar.NodeConfig("driver")) as driver:
        engine = example.Engine(driver, lambda: after_task(engine, next(ended)))
        try:
            engine.add("first")
            engine.add("second")
            yield engine
        finally:
            for pool in engine.workers.values():
                pool.shutdown()


def check_result(example, rows):
    tables = {"orders": example.ORDERS, "customers": example.CUSTOMERS, "nations": example.NATIONS}
    tables["rows"] = example.JOIN
    definitions = ", ".join(f"{name} as ({sql})" for name, sql in tables.items())
    expected = duckdb.sql(f"with {definitions} {example.SORT}").to_arrow_table()
    assert rows.drop_columns("amount") == expected.drop_columns("amount")
    assert repr(rows["amount"].to_pylist()) == repr(expected["amount"].to_pylist())  # with NaN


def test_the_example_is_short():
    assert len((EXAMPLES / "engine.py").read_text().splitlines()) <= 200


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(3))
def test_the_result_survives_killed_drained_and_added_workers(example, seed):
    rng = random.Random(seed)
    events = dict(zip(sorted(rng.sample(range(3, 28), 3)), rng.sample("kkd", 3), strict=True))

    def disturb(engine, ended):
        if ended not in events:
            return
        victim = rng.choice(list(engine.workers))
        engine.add(heir := f"added-{ended}")
        if events.pop(ended) == "d":
            engine.drain(victim, heir)
            return
        for process in list((engine.workers[victim]._processes or {}).values()):
            process.kill()

    with started(example, disturb) as engine:
        check_result(example, example.query(engine))
    assert not events
    assert max(engine.attempts.values()) > 1


@pytest.mark.slow
def test_a_drain_during_the_joins_repeats_no_task(example):
    def drain(engine, ended):
        if ended == 8:
            engine.drain("first", "second")

    with started(example, drain) as engine:
        check_result(example, example.query(engine))
    assert set(engine.attempts.values()) == {1}
    assert list(engine.workers) == ["second"]
