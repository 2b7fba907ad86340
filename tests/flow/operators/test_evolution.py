"""State outlasts changes of its input. Added columns are checked in test_changed_job_results.py."""

import random
from collections import Counter
from dataclasses import replace

import pyarrow as pa
import pytest

from laminar.errors import SchemaError
from laminar.flow.execution_plan import make_plan
from laminar.flow.operators import windows
from tests.flow.operators.harness import LEFT, OTHER, OUT, RIGHT, TIMED, at, rows, start, tuples

LAYOUTS = [pa.string(), pa.large_string(), pa.string_view()]
ALL = {function: ("v", function) for function in ("min", "first", "last")}
STREAMS = {
    "running": TIMED.aggregate(**ALL, kinds=("v", "count_distinct")),
    "ttl": TIMED.ttl(99).aggregate(**ALL),
    "tumbling": TIMED.window(8).aggregate(**ALL),
    "hopping": TIMED.window(8, 4).aggregate(**ALL),
    "session": TIMED.session(2).aggregate(**ALL),
    "top": TIMED.window(8).top(2, "v"),
    "fold": TIMED.at_end().fold(lambda s, it: s.put(it.drop_columns("at")), {"v": pa.string()}),
    "join": TIMED.join(OTHER, within=3, how="left", right_columns={"v": pa.string()}),
    "asof": TIMED.join_asof(OTHER),
}


@pytest.mark.parametrize("name", STREAMS)
@pytest.mark.slow
def test_the_layout_of_text_does_not_change_results(name):
    def results(layouts):
        rng = random.Random(name)
        test = start(STREAMS[name], workers=2)
        for second in range(12):
            batch = rows(
                *((rng.choice("abc") * 20, second) for _ in "ab"), v=rng.sample("vwxyz", 2)
            )
            kinds = [layouts[(second + it) % len(layouts)] for it in range(2)]
            batch = batch.cast(pa.schema({"key": kinds[0], "at": batch["at"].type, "v": kinds[1]}))
            test.send(batch, RIGHT if name in ("join", "asof") and second % 2 else LEFT)
            test.advance_watermark(at(second))
            if second % 5 == 4:
                test.restart(1 + second % 3)
        test.finish()
        return Counter(str(row) for _, batch in test._written for row in batch.to_pylist())

    assert results(LAYOUTS) == results(LAYOUTS[:1]) != Counter()


def test_a_column_cannot_change_its_type():
    test = start(TIMED.join(OTHER))
    test.send(rows(("a", 1), v=[1]), LEFT)
    with pytest.raises(SchemaError, match="'v' is int64 in the state, and string here"):
        test.send(rows(("a", 1), v=["1"]), LEFT)


def test_a_ttl_that_is_added_starts_now_for_the_stored_keys():
    test = start(TIMED.deduplicate())
    test.send(rows(("a", 0), ("b", 0)))
    test.advance_watermark(at(100))
    (test._plan.stages[0].operator,) = (
        it.operator for it in make_plan(TIMED.ttl(8).deduplicate().write(OUT)).stages
    )
    test.restart()
    test.send(rows(("a", 105)))
    test.advance_watermark(at(110))
    test.send(rows(("a", 110), ("b", 110)))
    assert tuples(test) == [("a", 0), ("b", 0), ("b", 110)]


@pytest.mark.parametrize("workers", [1, 3])
@pytest.mark.parametrize(
    ("after", "expected"),
    [
        ({"n": "count", "total": ("v", "sum")}, [(3, 15), (1, 2)]),
        ({"n": "count"}, [(3,), (1,)]),
        ({"n": "count", "total": ("v", "sum"), "most": ("v", "max")}, [(3, 15, 8), (1, 2, None)]),
        (
            {"n": "count", "total": ("v", "sum"), "kinds": ("v", "count_distinct")},
            [(3, 15, 1), (1, 2, 0)],
        ),
    ],
)
def test_buffered_partial_aggregates_resume_in_a_changed_job(after, expected, workers, monkeypatch):
    monkeypatch.setattr(windows, "STORED_PARTIALS_MIN", 1)
    test = start(TIMED.window(10).aggregate(n="count", total=("v", "sum")), workers=2)
    test.send(rows(("a", 1), ("b", 1), ("a", 11), ("b", 12), v=[0, 0, 3, 2]))
    test.send(rows(("a", 13), v=[4]))
    test.advance_watermark(at(10))
    emitted = len(tuples(test))
    changed = make_plan(TIMED.window(10).aggregate(**after).write(OUT))
    test._plan.stages[0].operator = changed.stages[0].operator
    (branch,) = test._plan.sources[0].outputs
    combiner = changed.sources[0].outputs[0].operations[1:]
    test._plan.sources[0].outputs = [replace(branch, operations=(branch.operations[0], *combiner))]
    assert all(not len(core.states["0-state"]) for (core,) in test._cores)
    test.restart(workers)
    test.send(rows(("a", 14), v=[8]))
    test.finish()
    results = [row for _, batch in test._written for row in batch.to_pylist()][emitted:]
    results.sort(key=lambda row: row["key"])
    assert [tuple(map(row.get, after)) for row in results] == expected
