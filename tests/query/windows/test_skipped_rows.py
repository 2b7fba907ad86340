"""Invariant: windows with ``IGNORE NULLS`` or ``FILTER`` are distributed, and keep the clause."""

import random

import pyarrow as pa
import pytest

from laminar.query.memory import Memory
from tests.query.keyed_tables import family, keyed_table, seeds, write
from tests.query.workers import assert_same, duckdb_alone, run

CALLS = [
    *["last_value(k ignore nulls)"] * 3,
    *("first_value(k ignore nulls)", "nth_value(k, 2 ignore nulls)", "last_value(k)"),
    *("lag(k ignore nulls)", "lead(k ignore nulls)", "lead(k, 2 ignore nulls)"),
    "array_agg(k) filter (where v % 3 = 0)",
]
FRAMES = [
    *["", "", "rows 2 preceding", "range between 5 preceding and 5 following"],
    "rows between unbounded preceding and 1 preceding",
    "rows between current row and unbounded following",
    "rows between unbounded preceding and unbounded following",
]


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(3, 600))
def test_windows_that_skip_rows_equal_duckdb(seed, tmp_path, monkeypatch):
    rng = random.Random(seed)
    inputs = {"t": write(keyed_table(rng, family(seed), 90, hot=0.6), tmp_path / "t")}
    calls = []
    for number in range(rng.randint(1, 3)):
        keys = rng.choice(["partition by j", "partition by j", ""])
        order = rng.choice(["v", "v desc"])
        frame = rng.choice(FRAMES)
        calls.append(f"{rng.choice(CALLS)} over ({keys} order by {order} {frame}) c{number}")
    text = f"select v, {', '.join(calls)} from t"
    monkeypatch.setattr(Memory, "batch_rows", lambda *_: 7 if seed % 2 else 1000)
    outcome = run(text, inputs, workers=2)
    assert_same(outcome.table, duckdb_alone(text, inputs), ordered=False)
    assert outcome.notes == (), text


@pytest.mark.parametrize(
    "text",
    [
        "select lag(s, 1, ')) IGNORE NULLS (') over (order by v) from t",
        "select lag(first_value(s) ignore nulls) over (order by v) from t group by v",
    ],
)
def test_the_words_in_an_operand_do_not_skip_nulls(text, tmp_path):
    inputs = {"t": write(pa.table({"v": range(3), "s": ["a", None, "b"]}), tmp_path / "t")}
    assert run(text, inputs).table[0].to_pylist()[1:] == ["a", None]
