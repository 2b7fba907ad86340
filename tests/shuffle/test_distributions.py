"""Given partitions, broadcast, gather and ranges of ``node.shuffle``, against plain Python."""

import bisect
import datetime
import itertools
import uuid

import anyio
import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import laminar
from laminar.compute.key_types import aligned
from laminar.errors import ConfigError, PartitionerMismatchError, SchemaError, UnsupportedKeyError
from laminar.partition.fingerprint import Agreement
from tests.node.clusters import cluster
from tests.shuffle.partitioned.test_shuffle import AB, member, on_both

ROWS = 3000
BOUNDS = [-1, 20, 20, 70]


def rows_of(sender):
    """Repeated column names, as in the plans of engines: the key, the sender, a sequence number."""
    keys = np.random.default_rng(ord(sender)).integers(0, 100, ROWS)
    return pa.table([keys, [sender] * ROWS, range(ROWS)], names=["x", "x", "x"])


def tuples(reader):
    return list(zip(*(column.to_pylist() for column in reader.read_all().columns), strict=True))


def hashed(key):
    batch = pa.record_batch({"a": [key], "b": [key]})
    return laminar.HashPartitioner(["a", "b"], AB, 5).vnodes(batch)[0]


# The options, the partition argument of a table, and the (node, partition) pairs of a row.
DISTRIBUTIONS = {
    "per insert": ({"partitions": 5}, lambda _: 3, lambda *_: [("b", 3)]),
    "per row": (
        {"partitions": 300},
        lambda table: table.column(0).to_numpy() * 3,
        lambda key, _: [(AB[key * 3 % 2], key * 3)],
    ),
    "broadcast": ({"broadcast": True}, None, lambda *_: [("a", 0), ("b", 0)]),
    "gather": ({"gather": "b"}, None, lambda _, sender: [("b", AB.index(sender))]),
    "gather of runs": (
        {"gather": "a", "partitions": 100},
        lambda table: table.column(0),
        lambda key, _: [("a", key)],
    ),
    "ranges": (
        {"by": [0], "boundaries": pa.table({"bound": BOUNDS})},
        None,
        lambda key, _: [(AB[bisect.bisect(BOUNDS, key) % 2], bisect.bisect(BOUNDS, key))],
    ),
    "positions": (
        {"by": [0, 0], "partitions": 5},
        None,
        lambda key, _: [(AB[hashed(key) % 2], hashed(key))],
    ),
}


def check_placement(found, destinations):
    """Each partition has exactly its rows, and those of each sender in order."""
    places = {(key, sender): destinations(key, sender) for key in range(100) for sender in AB}
    for sender in AB:
        expected = {}
        for row in tuples(rows_of(sender).to_reader()):
            for place in places[row[:2]]:
                expected.setdefault(place, []).append(row)
        own = {at: [row for row in rows if row[1] == sender] for at, rows in found.items()}
        assert {at: rows for at, rows in own.items() if rows} == expected


@pytest.mark.parametrize("limit", ["8KiB", "1GiB"])
def test_rows_reach_their_partition_in_each_senders_order(limit):
    def work(node):
        results = {}
        for name, (options, partition, _) in DISTRIBUTIONS.items():
            with node.shuffle(name.replace(" ", "-"), nodes=AB, memory_limit=limit, **options) as s:
                for start in range(0, ROWS, 1000):
                    table = rows_of(node.id).slice(start, 1000)
                    s.insert(table.to_batches(300), partition and partition(table))
                s.finish()
                found = {number: tuples(reader) for number, reader in s}
                assert s.partition_rows == {at: len(rows) for at, rows in found.items() if rows}
                assert s.partition_bytes.keys() == s.partition_rows.keys()
                results[name] = {(node.id, at): rows for at, rows in found.items()}
        return results

    a, b = (future.result() for future in on_both(work))
    for name, (_, _, destinations) in DISTRIBUTIONS.items():
        check_placement(a[name] | b[name], destinations)


@pytest.mark.slow
@pytest.mark.anyio
async def test_async_nodes_have_the_same_distributions():
    found = {name: {} for name in DISTRIBUTIONS}

    async def work(node):
        for name, (options, partition, _) in DISTRIBUTIONS.items():
            async with node.shuffle(name.replace(" ", "-"), nodes=AB, **options) as shuffle:
                table = rows_of(node.id)
                await shuffle.insert(table, partition and partition(table))
                await shuffle.finish()
                found[name] |= {(node.id, at): tuples(reader) for at, reader in shuffle}

    async with cluster(*AB) as nodes, anyio.create_task_group() as tasks:
        for node in nodes:
            tasks.start_soon(work, node)
    for name, (_, _, destinations) in DISTRIBUTIONS.items():
        check_placement(found[name], destinations)


def test_schema_describes_a_shuffle_without_inserts_and_rows_may_have_no_columns():
    schema = rows_of("a").schema

    def work(node):
        for name, (options, _, _) in DISTRIBUTIONS.items():
            with node.shuffle(name.replace(" ", "-"), nodes=AB, schema=schema, **options) as s:
                s.finish()
                assert all(reader.read_all() == schema.empty_table() for _, reader in s)
        counts = []
        for limit in (0, 1 << 20):
            with node.shuffle(f"count-{limit}", nodes=AB, broadcast=True, memory_limit=limit) as s:
                s.insert([rows_of(node.id).select([])] * 2)
                s.finish()
                counts.append(sum(batch.num_rows for batch in s.reader(0)))
        return counts

    assert [future.result() for future in on_both(work)] == [[4 * ROWS] * 2] * 2


@pytest.mark.parametrize(
    ("ours", "theirs"),
    [
        ({"broadcast": True}, {"partitions": 1}),
        ({"gather": "a"}, {"gather": "b"}),
        ({"partitions": 2}, {"partitions": 3}),
        ({"by": 0}, {}),
        (
            {"by": 0, "boundaries": pa.table({"k": [1]})},
            {"by": 0, "boundaries": pa.table({"k": [2]})},
        ),
    ],
)
def test_nodes_with_different_distributions_fail(ours, theirs):
    def work(node):
        options = ours if node.id == "a" else theirs
        with node.shuffle("s", nodes=AB, schema=pa.schema({"k": "int64"}), **options) as shuffle:
            shuffle.finish()

    errors = [future.exception() for future in on_both(work, reconnect_timeout_s=1)]
    assert all(isinstance(error, laminar.LaminarError) for error in errors)
    assert any(isinstance(error, PartitionerMismatchError) for error in errors)


@pytest.mark.parametrize("frame_of", [pa.record_batch, pd.DataFrame, pl.DataFrame])
def test_boundaries_divide_any_sample_evenly(frame_of):
    boundaries = laminar.range_boundaries(frame_of({"k": range(90)}), {"k": "descending"}, 3)
    assert boundaries["k"].to_pylist() == [59, 29]


def test_misuse_is_refused():
    table = pa.table({"k": [1, 2]})
    cases = [
        ({"by": "k", "broadcast": True}, None, "by and broadcast are mutually exclusive"),
        ({"gather": "z"}, None, "gather must be one of the nodes"),
        ({"boundaries": table}, None, "boundaries requires by"),
        ({"by": "k", "boundaries": table, "partitions": 2}, None, "make 3 partitions, not 2"),
        ({"hash": "spark"}, None, "hash applies only"),
        ({"by": "k"}, 0, "omit partition"),
        ({"by": 1}, None, "the positions are 0 to 0"),
        ({}, None, "pass partition="),
        ({}, 64, "0 to 63, got 64"),
        ({}, [0, -1], "0 to 63, got -1"),
        ({}, [0.0, 1.0], "one integer per row"),
        ({}, pa.array([0, None]), "1 nulls"),
        ({}, [0], "1 values, but there are more rows"),
        ({}, [0, 1, 2], "3 values, but there are 2 rows"),
        ({"schema": pa.schema({"k": "string"})}, 0, "column 1 differs"),
        ({"by": "k", "spread": True}, None, "by and spread are mutually exclusive"),
        ({"spread": True}, 0, "omit partition"),
    ]
    with member("a") as node:
        for number, (options, partition, message) in enumerate(cases):
            with (
                pytest.raises((ConfigError, SchemaError, UnsupportedKeyError), match=message),
                node.shuffle(f"s{number}", nodes=["a"], **options) as shuffle,
            ):
                shuffle.insert(table, partition)


MOMENT = datetime.datetime(2024, 1, 1)  # noqa: DTZ001 - the point of the case
KEYS = {
    "uuid": pa.array([uuid.UUID(int=1).bytes], pa.uuid()),
    "text": pa.array([str(uuid.UUID(int=1))]),
    "view": pa.array(["a"], pa.string_view()),
    "naive": pa.array([MOMENT]),
    "date": pa.array([MOMENT.date()]),
    "utc": pa.array([MOMENT], pa.timestamp("us", "UTC")),
    "tokyo": pa.array([MOMENT], pa.timestamp("ns", "Asia/Tokyo")),
    "xy": pa.array([{"x": 1, "y": 2}]),
    "XY": pa.array([{"X": 1, "Y": 2}]),
    "xX": pa.array([{"x": 1, "X": 2}]),
    "Xx": pa.array([{"X": 2, "x": 1}]),
    "yx": pa.array([{"y": 2, "x": 1}]),
    "naive list": pa.array([[MOMENT]]),
    "utc list": pa.array([[MOMENT]], pa.list_(pa.timestamp("us", "UTC"))),
}
COMPATIBLE = [{"text", "view"}, {"naive", "date"}, {"utc", "tokyo"}, {"xy", "XY"}]


def test_keys_of_any_types_meet_in_a_single_partition():
    how = {"by": "k", "nodes": ["a"], "partitions": 1}
    tables = [pa.table({"k": KEYS[name]}) for name in ("uuid", "text")]
    with member("a") as node, node.shuffle("l", **how) as left, node.shuffle("r", **how) as right:
        for shuffle, table in zip((left, right), tables, strict=True):
            shuffle.insert(table)
            shuffle.finish()
        assert [reader.read_all() for _, both in left.zip(right) for reader in both] == tables


@pytest.mark.slow
def test_exchanges_zip_and_jobs_accept_the_same_key_types():
    def accepts(check, *arguments):
        try:
            check(*arguments)
        except (PartitionerMismatchError, UnsupportedKeyError):
            return False
        return True

    def exchange(*tables):
        agreement = Agreement("x", "a", laminar.HashPartitioner(["k"], AB), sends=True)
        for table in tables:
            agreement.learn(table.to_batches()[0])

    def job(left, right):
        aligned({"l": left.schema, "r": right.schema}, {"l": ["k"], "r": ["k"]})

    with member("a") as node:
        for number, pair in enumerate(itertools.combinations(KEYS, 2)):
            tables = [pa.table({"k": KEYS[name]}) for name in pair]
            with (
                node.shuffle(f"l{number}", by="k", nodes=["a"]) as left,
                node.shuffle(f"r{number}", by="k", nodes=["a"]) as right,
            ):
                for shuffle, table in zip((left, right), tables, strict=True):
                    shuffle.insert(table)
                    shuffle.finish()
                found = accepts(left.zip, right), accepts(exchange, *tables), accepts(job, *tables)
            assert found == (set(pair) in COMPATIBLE,) * 3, pair


@pytest.mark.parametrize("frame_of", [lambda it: pd.DataFrame(it, copy=False), pl.DataFrame])
def test_a_frame_may_change_after_it_is_sent(frame_of):
    def frames():
        values = np.zeros(100, np.int64)
        for day in range(5):
            values[:] = day
            yield frame_of({"day": values})
        values[:] = -1

    expected = [day for day in range(5) for _ in range(100)]
    with member("a") as node:
        with node.shuffle("s", by="day", nodes=["a"], partitions=1) as shuffle:
            for frame in frames():
                shuffle.insert(frame)
            shuffle.finish()
            assert shuffle.reader(0).read_all()["day"].to_pylist() == expected
        with node.exchange("x", laminar.SinglePartitioner("a")) as exchange:
            for frame in frames():
                exchange.send(frame)
            exchange.end()
            batches = [it.batch for _, it in exchange if isinstance(it, laminar.Data)]
        assert pa.Table.from_batches(batches)["day"].to_pylist() == expected
