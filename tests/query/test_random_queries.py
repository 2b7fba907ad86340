"""Invariant: distributing a query does not change its result."""

import pytest

from laminar.query.plan import stages
from tests.query.random_queries import query, write_tables
from tests.query.workers import assert_same, datafusion_alone, duckdb_alone, run, without_memory


@pytest.fixture(scope="module")
def tables(tmp_path_factory):
    return write_tables(tmp_path_factory.mktemp("tables"))


def check(seed, tables, monkeypatch):
    """DataFusion's optimizer gets about one of these queries in a hundred wrong by itself."""
    text, is_ordered = query(seed)
    if seed % 3 == 0:
        without_memory(monkeypatch)
    elif seed % 3 == 1:  # these tables are tiny: measure them, as large ones are
        monkeypatch.setattr(stages, "TINY_BYTES", -1)
    found, expected = run(text, tables).table, duckdb_alone(text, tables)
    try:
        assert_same(found, expected, ordered=is_ordered)
    except AssertionError:
        with pytest.raises(AssertionError):
            assert_same(datafusion_alone(text, tables, 3), expected, ordered=is_ordered)


@pytest.mark.parametrize("seed", range(60))
def test_a_random_query_equals_duckdb(seed, tables, monkeypatch):
    check(seed, tables, monkeypatch)


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(60, 2000))
def test_many_random_queries_equal_duckdb(seed, tables, monkeypatch):
    check(seed, tables, monkeypatch)
