"""Invariant: a query returns what DuckDB returns, or is refused; and few are refused."""

from collections import Counter

import pytest

from tests.query.generated.comparison import compare_all

SEEDS = range(300)
PER_TEST = 10


@pytest.mark.parametrize("start", SEEDS[::PER_TEST])
def test_generated_queries_equal_duckdb(start, typed_tables):
    """Replay a seed with ``python -m tests.query.generated SEED``."""
    failures = {}

    def report(seed, verdict, details):
        if verdict not in ("unchanged", "corrected"):
            failures[seed] = verdict, details

    counts = compare_all(range(start, start + PER_TEST), typed_tables, report)
    assert failures == {}
    assert counts.total() == PER_TEST


def test_the_comparison_fails_without_the_corrections(typed_tables, monkeypatch):
    monkeypatch.setattr("laminar.query.corrections.rewriting._RULES", ())
    verdicts = Counter()
    for seed in SEEDS:
        verdicts += compare_all([seed], typed_tables, lambda *_: None)
        if verdicts["different"]:
            break
    assert verdicts["different"]
