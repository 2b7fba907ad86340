"""Invariant: a query returns what DuckDB returns, or is refused; and few are refused."""

import pytest

from laminar.query.corrections.rewriting import rewrite
from tests.query.generated.comparison import compare_all

SEEDS = range(20)
"""The seeds of the query generator that run here; ``make compare-sql`` runs many more."""
SEEDS_PER_TEST = 10


@pytest.mark.sampled
@pytest.mark.parametrize("start", SEEDS[::SEEDS_PER_TEST])
@pytest.mark.slow
def test_generated_queries_equal_duckdb(start, typed_tables):
    """Replay a seed with ``python -m tests.query.generated SEED``."""
    failures = {}

    def record_failure(seed, verdict, details):
        if verdict not in ("unchanged", "corrected"):
            failures[seed] = verdict, details

    counts, _ = compare_all(range(start, start + SEEDS_PER_TEST), typed_tables, record_failure)
    assert failures == {}
    assert counts.total() == SEEDS_PER_TEST


@pytest.mark.nightly
def test_the_comparison_fails_without_the_corrections(typed_tables, monkeypatch):
    def without_faults(*arguments):
        return rewrite(*arguments)._replace(faults=frozenset())

    monkeypatch.setattr("laminar.query.compiling.rewrite", without_faults)
    results = (compare_all([seed], typed_tables, lambda *_: None) for seed in range(200))
    assert any(counts["different"] for counts, _ in results)
