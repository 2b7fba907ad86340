"""Composed expressions give the same rows as with Ibis's DuckDB backend."""

import pytest

from tests.ibis_backend.generated import Generator, compare, connect

pytestmark = [
    pytest.mark.filterwarnings("ignore:The .future.infer_string"),  # set by Ibis
    pytest.mark.filterwarnings("ignore::DeprecationWarning:ibis.backends.duckdb"),
]


@pytest.fixture(scope="module")
def backends():
    ours, oracle = connect()
    yield ours, oracle
    ours.disconnect()
    oracle.disconnect()


@pytest.mark.parametrize(
    "first",
    [
        pytest.param(first, marks=pytest.mark.nightly if first else pytest.mark.slow)
        for first in range(0, 2000, 40)
    ],
)
def test_generated_expressions_match_duckdb(first, backends):
    for seed in range(first, first + 40):
        compare(Generator(seed).program(), *backends)
