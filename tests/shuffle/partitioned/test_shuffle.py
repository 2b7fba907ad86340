"""``node.shuffle`` against single-process DuckDB, and with every kind of failure."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import anyio
import duckdb
import numpy as np
import pyarrow as pa
import pytest

import laminar
from laminar.arrow.buffer import spill
from tests.node.clusters import cluster
from tests.wiring import eventually, limited, numbered

AB = ["a", "b"]
QUERIES = [
    "select l.k, l.v, r.v from l full join r on l.k = r.k",
    "select k, count(*), sum(v) from l group by k",
    "select distinct k, tag from l",
    "select v, rank() over (partition by k order by v) from r",
]


@contextmanager
def member(name, *seeds, **settings):
    # The window is far smaller than the inputs: inserting needs the background receiver.
    shuffle = laminar.ShuffleConfig(
        window_bytes=8192, target_frame_bytes=4096, coalesce_bytes=1, **settings
    )
    # Fast discovery, without declaring a node dead that only waits for the CPU.
    gossip = laminar.GossipConfig(interval_s=0.05, suspicion_intervals_max=500)
    with laminar.connect(
        laminar.NodeConfig(name, seeds=seeds, shuffle=shuffle, gossip=gossip)
    ) as node:
        yield node


def on_both(work, **settings):
    """The finished futures of ``work(node)`` on two nodes."""
    with (
        ThreadPoolExecutor() as threads,
        member("a", **settings) as a,
        member("b", a.local_addr, **settings) as b,
    ):
        assert a.ready(2, timeout_s=30) == b.ready(2, timeout_s=30)
        futures = [threads.submit(work, node) for node in (a, b)]
        for future in futures:
            future.exception(60)
        return futures


def random_table(seed, rows=6000):
    rng = np.random.default_rng(seed)
    keys = pa.array(rng.integers(0, rows // 2, rows), mask=rng.random(rows) < 0.01)
    tags = pa.array(rng.choice(["x", "y"], rows)).dictionary_encode()
    return pa.table({"k": keys, "v": range(rows), "tag": tags})


def answer(db, query, left, right):
    db.register("l", left).register("r", right)
    return [repr((query, row)) for row in db.sql(query).fetchall()]


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["16KiB", "1GiB"])
def test_queries_per_partition_equal_duckdb(limit):
    tables = random_table(1), random_table(2)

    def work(node):
        how = {"by": "k", "nodes": AB, "partitions": 5}
        with (
            duckdb.connect() as db,
            node.shuffle("l", **how, memory_limit=limit) as left,
            node.shuffle("r", **how, memory_limit=left.pool) as right,
        ):
            for shuffle, table in zip((left, right), tables, strict=True):
                shuffle.insert(table.to_batches(1000)[AB.index(node.id) :: 2])
                shuffle.finish()
                assert bool(shuffle.spilled_bytes) == (limit == "16KiB")
            assert left.pool.memory_bytes <= left.pool.memory_limit_bytes
            rows = [
                row for q in QUERIES for _, both in left.zip(right) for row in answer(db, q, *both)
            ]
        assert left.pool.memory_bytes == 0
        return rows

    with duckdb.connect() as db:
        expected = [row for query in QUERIES for row in answer(db, query, *tables)]
    assert sorted(row for done in on_both(work) for row in done.result()) == sorted(expected)


@pytest.mark.slow
@pytest.mark.every_loop
@pytest.mark.parametrize(("rows", "partitions"), [(0, 4), (1, 4), (100, 1)])
@limited
async def test_every_partition_has_the_schema(rows, partitions):
    table, found = pa.table(numbered(0, rows)).replace_schema_metadata({"m": "1"}), {}

    async def work(node):
        async with node.shuffle("s", by="row", nodes=AB, partitions=partitions) as shuffle:
            if node.id == "b":
                await shuffle.insert(table.to_reader())
            await shuffle.finish()
            found.update((partition, reader.read_all()) for partition, reader in shuffle)

    async with cluster(*AB) as nodes, anyio.create_task_group() as tasks:
        for node in nodes:
            tasks.start_soon(work, node)
    assert sorted(found) == list(range(partitions))
    assert all(part.schema.equals(table.schema, True) for part in found.values())
    assert pa.concat_tables(found.values()) == table


@pytest.mark.slow
@pytest.mark.every_loop
@limited
async def test_a_cancelled_finish_frees_the_rows_and_fails_the_peer():
    async with cluster(*AB) as (a, b), b.shuffle("s", by="row", nodes=AB) as peer:
        with anyio.CancelScope() as scope:
            async with a.shuffle("s", by="row", nodes=AB) as shuffle:
                await shuffle.insert(numbered(0, 100))
                await eventually(lambda: shuffle.pool.memory_bytes)
                scope.cancel()
                await shuffle.finish()
        assert shuffle.pool.memory_bytes == 0
        with pytest.raises(laminar.ChannelClosedError, match="interrupted"):
            await peer.finish()


def run(node, data, **options):
    with node.shuffle("s", by="row", nodes=AB, **options) as shuffle:
        shuffle.insert(data)
        shuffle.finish()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("data", "options", "message"),
    [
        (pa.table({"rwo": [1]}), {}, "column 'row'"),
        (numbered(0, 9, 1), {}, "the same columns"),
        (numbered(0, 9), {"partitions": 3}, "differ in vnodes"),
        (numbered(0, 9), {"hash": "spark"}, "differ in hash function"),
        ("orders.parquet", {}, "got str"),
    ],
)
def test_usage_error_on_one_node_is_reported_on_all(data, options, message):
    for done in on_both(
        lambda n: run(n, data, **options) if n.id == "a" else run(n, numbered(0, 9))
    ):
        assert message in str(done.exception())
        if options:
            assert isinstance(done.exception(), laminar.PartitionerMismatchError)
        elif "cast" in message:
            assert isinstance(done.exception(), laminar.SchemaError)


def test_a_peer_that_has_left_is_a_remote_error_of_that_shuffle_alone():
    with member("a") as a, a.shuffle("other", by="row", nodes=["a"]) as other:
        with member("b", a.local_addr):
            a.ready(2, timeout_s=30)
        with pytest.raises(laminar.RemoteError, match="peer b"):
            run(a, numbered(0, 9))
        other.insert(numbered(0, 9))
        other.finish()
        assert sum(other.partition_rows.values()) == 9


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="NOT TESTED: needs Linux's /dev/full")
def test_full_disk_on_one_node_is_reported_on_all(monkeypatch):
    files = []

    def full(**_):
        files.append(file := Path("/dev/full").open("r+b"))  # noqa: SIM115
        return file

    monkeypatch.setattr(spill, "TemporaryFile", full)
    limits = {"a": 0, "b": "1GiB"}
    a, b = on_both(lambda node: run(node, [numbered(0, 1000)] * 50, memory_limit=limits[node.id]))
    assert isinstance(a.exception(), laminar.SpillError)
    assert "No space left on device" in str(b.exception())
    assert all(file.closed for file in files)


def test_missing_spill_directory_on_one_node_is_reported_on_all(tmp_path):
    (tmp_path / "b").mkdir()
    a, b = on_both(
        lambda node: run(node, numbered(0, 9), spill_dir=tmp_path / node.id), reconnect_timeout_s=3
    )
    assert isinstance(a.exception(), laminar.SpillError)
    assert str(a.exception()) in str(b.exception())


def test_differing_column_of_a_wide_table_is_reported_on_all():
    common = {"row": [1]} | {f"column_{n}": [n] for n in range(60)}
    notes = {"a": [1.5], "b": ["text"]}
    for done in on_both(lambda node: run(node, pa.table(common | {"note": notes[node.id]}))):
        for part in ("column 62 ", "(note: double)", "(note: string)"):
            assert part in str(done.exception())


KILLED = """
import os, sys, time, laminar, pyarrow as pa
with laminar.connect(laminar.NodeConfig("b", seeds=(sys.argv[1],))) as node:
    nodes = node.ready(2)
    with node.shuffle("s", by="row", nodes=nodes, memory_limit=0, spill_dir=sys.argv[2]) as s:
        s.insert(pa.table({"row": range(100)}))
        node.flush()
        while not s.spilled_bytes:
            time.sleep(0.01)
        print(flush=True)
        sys.stdin.read()
"""


@pytest.mark.slow
def test_a_killed_peer_fails_the_shuffle_and_leaves_no_spill_file(tmp_path):
    with member("a", reconnect_timeout_s=0.5) as a:
        command = [sys.executable, "-c", KILLED, a.local_addr, tmp_path]
        with (
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as peer,
            a.shuffle("s", by="row", nodes=a.ready(2, timeout_s=60)) as shuffle,
        ):
            assert peer.stdout.readline()
            peer.kill()
            for call in (shuffle.finish, lambda: list(shuffle)):
                with pytest.raises(laminar.RemoteError, match="peer b"):
                    call()
    assert not list(tmp_path.iterdir())


def test_misuse_is_refused():
    how = {"by": "k", "nodes": ["a"]}
    with member("a") as a:
        for wrong in ({"nodes": ["b"]}, {"partitions": 0}, {"memory_limit": "much"}):
            with pytest.raises(laminar.ConfigError):
                a.shuffle("l", **how | wrong)
        with a.shuffle("l", **how) as left, a.shuffle("r", **how) as right:
            for shuffle, key in ((left, 1), (right, 1.0)):
                shuffle.insert(pa.table({"k": [key]}))
                with pytest.raises(laminar.ConfigError, match="call finish"):
                    list(shuffle)
                shuffle.finish()
            with pytest.raises(laminar.ClosedError, match="is finished"):
                left.insert(pa.table({"k": [2]}))
            with pytest.raises(laminar.PartitionerMismatchError, match="integer on l, float on r"):
                left.zip(right)
        with pytest.raises(laminar.ClosedError, match="not open"):
            list(left)
