"""Every Nexmark query gives DuckDB's result, across a restart with another worker count."""

from collections import Counter

import duckdb
import numpy as np
import polars as pl
import pyarrow as pa
import pytest

from benchmarks.nexmark_answers import ANSWERS, UPSERT_KEYS
from benchmarks.nexmark_queries import QUERIES
from laminar import flow

PEOPLE, AUCTIONS, BIDS, BATCHES = 40, 300, 1500, 4


@pytest.fixture(scope="module")
def tables():
    """Nexmark's tables, with bursts of events at several times of two days."""
    rng = np.random.default_rng(0)

    def times(count):
        hours = rng.choice([7, 12, 23, 24], count)
        offsets = np.sort(hours * 3_600_000 + rng.choice(60_000, count, replace=False))
        return np.datetime64("2024-01-01", "ms") + offsets

    opened = times(AUCTIONS)
    urls = ["https://example.org/a/b/c/item?q=1&channel_id=77&x=2", "https://example.org/d/e"]
    person = {
        "id": range(PEOPLE),
        "name": [f"person {n}" for n in range(PEOPLE)],
        "city": rng.choice(["bend", "boise"], PEOPLE),
        "state": rng.choice(["or", "id", "ca", "wa"], PEOPLE),
        "date_time": times(PEOPLE),
    }
    auction = {
        "id": range(AUCTIONS),
        "item_name": [f"item {n}" for n in range(AUCTIONS)],
        "date_time": opened,
        "expires": opened + rng.integers(0, 50_000_000, AUCTIONS),
        "seller": rng.zipf(1.3, AUCTIONS) % PEOPLE,
        "category": rng.integers(10, 14, AUCTIONS),
    }
    bid = {
        "auction": (rng.zipf(1.1, BIDS) + 120) % AUCTIONS,
        "bidder": rng.integers(0, PEOPLE, BIDS),
        "price": rng.integers(1, 10, BIDS) * 10 ** rng.integers(2, 8, BIDS),
        "channel": rng.choice(["Apple", "Google", "Facebook", "Baidu", "channel-7"], BIDS),
        "url": rng.choice(urls, BIDS),
        "date_time": times(BIDS),
        "extra": rng.choice(["", "abc", "cocoa"], BIDS),
    }
    return {"person": pa.table(person), "auction": pa.table(auction), "bid": pa.table(bid)}


@pytest.mark.parametrize("name", QUERIES)
@pytest.mark.slow
def test_query_matches_duckdb(name, tables):
    inputs = []

    def read(table, *columns):
        inputs.append((flow.files(table), tables[table].select(columns)))
        return flow.read(inputs[-1][0])

    test = flow.JobTester(QUERIES[name](read).write(flow.parquet("out")), workers=2)
    for number in range(BATCHES):
        for source, table in inputs:
            size = table.num_rows // BATCHES
            test.send(table.slice(number * size, size), source)
        test.advance_clock(6)
        if number == 1:
            test.restart(3)
    test.finish()
    found = pl.DataFrame(test.output())
    if name in UPSERT_KEYS:
        found = found.unique(UPSERT_KEYS[name], keep="last")
    if name == "q12":
        assert found["window"].n_unique() > 1
        found = found.group_by("bidder").agg(pl.sum("bids"))
    with duckdb.connect(config={"threads": 1}) as database:
        for table, rows in tables.items():
            database.register(table, rows)
        expected = database.execute(ANSWERS[name]).fetchall()
    assert expected
    assert Counter(found.rows()) == Counter(expected)
