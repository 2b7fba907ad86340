"""Outputs that are dropped, damaged or gone with their holder, and what they leave behind."""

import gc
import os
import pickle
import random
import subprocess
import sys
import weakref
from contextlib import ExitStack, closing
from signal import default_int_handler

import anyio
import duckdb
import polars as pl
import pyarrow as pa
import pytest

import laminar
from laminar import OutputLostError
from laminar.shuffle.retained.decoder import RowDecoder
from tests.arrow_memory import reachable_bytes
from tests.node.clusters import cluster
from tests.shuffle.disks import disk_bytes, flip_byte, limit_disks, needs_proc, open_files
from tests.shuffle.retained.nodes import GOSSIP, member, members, table
from tests.wiring import limited

PATIENT = {"reconnect_timeout_s": 1000}
"""A read that waits for a timeout fails its test."""


def lost(node, outputs, message):
    reader = node.read_shuffle(outputs)
    for _ in range(2):  # it does not end short at the second call
        with pytest.raises(OutputLostError, match=message) as failure:
            reader.read_all()
    return pickle.loads(pickle.dumps(failure.value)).outputs


def test_the_error_names_all_dropped_outputs_even_beyond_the_prefetch(monkeypatch):
    monkeypatch.setattr("laminar.shuffle.retained.fetcher.LOSS_CHECK_TIMEOUT_S", 1000)
    with members("abc", network_memory_bytes=100_000) as (a, b, c):
        outputs = [(a, b, c)[n % 3].write_shuffle("s", table(2000), by="id") for n in range(12)]
        other = a.write_shuffle("t", table(10))
        a.drop_shuffle("s")
        b.drop_output(outputs[10])
        c.drop_output(outputs[8])
        assert lost(c, outputs, "it was dropped") == [outputs[n] for n in (0, 3, 6, 8, 9, 10)]
        assert c.read_shuffle(other).read_all() == table(10)
        assert c.statistics().retained.failed_reads == 1
        with pytest.raises(laminar.ConfigError, match="drop it on a"):
            c.drop_output(other)


def test_a_copy_outlives_its_holder_and_a_restarted_one_has_only_new_outputs():
    with member("a", **PATIENT) as a:
        with member("b", a.local_addr) as b:
            old = b.write_shuffle("s", table(5000), by="id")
            rows, copy = a.read_shuffle(old).read_all(), a.copy_output(old)
        with a.watch_members() as changes:
            next(it for it in changes if it.state.gone)
        assert lost(a, [old], "b has died or left") == [old]
        assert (copy.node, a.read_shuffle(copy).read_all()) == ("a", rows)
        with member("b", a.local_addr) as b:
            new = b.write_shuffle("s", table(5000, 1), by="id")
            assert a.read_shuffle(new).read_all().sort_by("id") == table(5000, 1)
            assert lost(a, [new, old], "restarted|died") == [old]
        a.flush()  # the losses of fetches are no concern of other channels


HOLDER = """
import pickle, sys, laminar, numpy as np, pyarrow as pa
gossip = laminar.GossipConfig(interval_s=0.05)
with laminar.connect(laminar.NodeConfig("b", seeds=(sys.argv[1],), gossip=gossip)) as node:
    rows = pa.table({"id": np.arange(2_000_000)})
    output = node.write_shuffle("s", rows, by="id", memory_limit=0, spill_dir=sys.argv[2])
    pickle.dump(output, sys.stdout.buffer)
    sys.stdout.flush()
    sys.stdin.read()
"""


@pytest.mark.slow
def test_a_holder_that_is_killed_during_a_read_fails_it_and_leaves_no_file(tmp_path):
    shuffle = laminar.ShuffleConfig(network_memory_bytes=8 << 20, **PATIENT)
    gossip = laminar.GossipConfig(interval_s=0.05, suspicion_intervals_max=60)
    with laminar.connect(laminar.NodeConfig("a", shuffle=shuffle, gossip=gossip)) as a:
        command = [sys.executable, "-c", HOLDER, a.local_addr, tmp_path]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
            output = pickle.load(holder.stdout)
            reader = a.read_shuffle([output])
            assert reader.read_next_batch().num_rows
            holder.kill()
        with pytest.raises(OutputLostError) as failure:
            reader.read_all()
        assert (failure.value.outputs, failure.value.peer) == ([output], "b")
        assert isinstance(failure.value, laminar.RemoteError)
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
@needs_proc
@pytest.mark.parametrize("settings", [{}, {"network_memory_bytes": 20_000}, {"compression": "lz4"}])
def test_any_damaged_byte_loses_just_its_output(tmp_path, settings):
    rows = table(3000).append_column("tag", pa.array(["x", "y"] * 1500).dictionary_encode())
    with members("ab", **settings) as (a, b):
        # A reader does not load a dictionary again that it already has.
        other_tags = pa.array(["y", "x"] * 1500).dictionary_encode()
        other_rows = rows.drop_columns("tag").append_column("tag", other_tags)
        intact = a.write_shuffle("s", other_rows, by="id", partitions=4)
        output = a.write_shuffle(
            "s", rows, by="id", partitions=4, memory_limit=0, spill_dir=tmp_path
        )
        (fd,) = open_files(tmp_path)
        for offset in [0, 5, *random.Random(0).sample(range(os.fstat(fd).st_size), 8)]:
            flip_byte(fd, offset)
            for node in (a, b):
                assert lost(node, [intact, output], "damaged") == [output]
            flip_byte(fd, offset)
        resident = a.write_shuffle("s", rows, by="id", partitions=4)
        assert b.read_shuffle(output).read_all() == b.read_shuffle(resident).read_all()
        os.ftruncate(fd, 1000)
        with pytest.raises(OutputLostError, match="truncated"):
            b.copy_output(output)
        assert b.statistics().retained.outputs == 0


def in_duckdb(rows):
    with closing(duckdb.connect()) as db:
        db.register("r", rows).sql("select sum(id) from r").fetchall()


@pytest.mark.parametrize("engine", [in_duckdb, pl.DataFrame, pa.table])
def test_a_with_block_raises_the_loss_that_an_engine_has_replaced(engine):
    with member("a") as a:
        output = a.write_shuffle("s", table(10))
        a.drop_output(output)
        with pytest.raises(OutputLostError) as failure, a.read_shuffle(output) as rows:
            engine(rows)
        assert failure.value.outputs == [output]


def join_in_duckdb(readers):
    with closing(duckdb.connect()) as db:
        for number, reader in enumerate(readers):
            db.register(f"r{number}", reader)
        db.sql("select count(*) from r0 join r1 using (id) join r2 using (id)").fetchall()


def read_backwards(readers):
    return [reader.read_all() for reader in readers[::-1]]


@pytest.mark.parametrize("seed", range(6))
def test_an_error_names_exactly_the_lost_outputs_of_all_reads_that_it_ends(seed, tmp_path):
    rng = random.Random(seed)
    with members("ab") as nodes:
        stores = [None, None, tmp_path]
        outputs = [
            rng.choice(nodes).write_shuffle("s", table(10), store=rng.choice(stores))
            for _ in range(12)
        ]
        dropped = rng.sample(outputs, rng.choice([1, 2, 5]))
        nodes[0].drop_outputs(dropped)
        with pytest.raises(OutputLostError) as failure, ExitStack() as stack:  # noqa: PT012
            reads = [rng.choice([*nodes, laminar]).read_shuffle(outputs[n::3]) for n in range(3)]
            engine = rng.choice(
                [join_in_duckdb, read_backwards, lambda it: list(map(pa.table, it))]
            )
            engine(list(map(stack.enter_context, reads)))
        assert sorted(failure.value.outputs, key=repr) == sorted(dropped, key=repr)


def test_an_error_that_is_no_loss_leaves_the_blocks_unchanged():
    with member("a") as a:
        a.drop_output(dropped := a.write_shuffle("s", table(10)))
        with pytest.raises(KeyError) as failure, a.read_shuffle(dropped), a.read_shuffle(dropped):
            raise KeyError("own")
        assert pickle.loads(pickle.dumps(failure.value)).args == ("own",)


@limited
async def test_an_async_block_adds_its_lost_outputs_to_the_error_of_another_read():
    async with cluster("a", "b", gossip=GOSSIP) as (a, b):
        outputs = [await a.write_shuffle("s", table(10)) for _ in range(3)]
        await a.drop_outputs(outputs[:2])
        with pytest.raises(OutputLostError) as failure:
            async with b.read_shuffle(outputs[1:]), b.read_shuffle(outputs[0]) as inner:
                await inner.read_all()
        assert failure.value.outputs == outputs[:2]


@needs_proc
def test_statistics_follow_the_bytes_and_nothing_remains(tmp_path):
    rows, how = table(200_000), {"by": "id", "memory_limit": "4MiB", "spill_dir": tmp_path}
    before = reachable_bytes()
    with members("ab") as (a, b):
        outputs = [a.write_shuffle("s", rows, **how)]
        assert not open_files(tmp_path)
        outputs += [a.write_shuffle(name, rows, **how) for name in "st"]
        assert b.read_shuffle(outputs, range(16)).read_all().num_rows
        held = a.statistics().retained
        assert held.outputs == 3
        assert held.held_bytes == pytest.approx(3 * rows.nbytes, rel=0.1)
        assert held.spilled_bytes == pytest.approx(disk_bytes(tmp_path), rel=0.1)
        assert held.served_bytes == b.statistics().retained.fetched_bytes
        assert held.served_bytes == pytest.approx(3 * rows.nbytes / 4, rel=0.1)
        a.drop_shuffle("s")
        assert a.statistics().retained.held_bytes == pytest.approx(rows.nbytes, rel=0.1)
        assert disk_bytes(tmp_path) < 1.1 * rows.nbytes
    assert not open_files(tmp_path)
    assert reachable_bytes() - before < 100_000


@needs_proc
def test_a_failed_write_leaves_nothing_and_harms_no_other(tmp_path, monkeypatch):
    limit_disks(monkeypatch, {tmp_path: 1 << 20})
    how = {"by": "id", "memory_limit": "4MiB", "spill_dir": tmp_path}

    def interrupted(action):
        yield table(10)
        action()
        yield table(10)

    with member("a") as a:
        kept = a.write_shuffle("kept", table(200_000), **how)
        before = a.statistics().retained
        for rows, error in [
            (table(150_000), laminar.SpillError),
            (interrupted(lambda: 1 / 0), ZeroDivisionError),
            (interrupted(lambda: a.drop_shuffle("s")), laminar.ClosedError),
            ([table(1), table(1).select([0])], laminar.SchemaError),
        ]:
            with pytest.raises(error):
                a.write_shuffle("s", rows, **how)
            assert (a.statistics().retained, open_files(tmp_path)) == (before, [])
        assert a.read_shuffle(kept).read_all().sort_by("id") == table(200_000)


@pytest.mark.every_loop
@limited
async def test_a_cancelled_write_leaves_nothing_and_a_closed_node_fails_its_reads():
    scope = anyio.CancelScope()

    async def rows():
        yield table(10)
        scope.cancel()
        await anyio.sleep_forever()

    async with cluster("a", "b", gossip=GOSSIP) as (a, b):
        with scope:
            await a.write_shuffle("s", rows())
        assert a.statistics().retained.outputs == 0
        reader = b.read_shuffle(await a.write_shuffle("s", table(10)))
    with pytest.raises(laminar.ClosedError):
        await reader.read_all()
    with pytest.raises(laminar.ClosedError):
        await a.write_shuffle("s", table(10))


@pytest.mark.parametrize("engine", [pl.DataFrame, list])
def test_a_failed_read_keeps_nothing_of_its_caller(engine):
    def task(local):
        with pytest.raises(OutputLostError), a.read_shuffle(output) as rows:
            engine(rows)
        return weakref.ref(local)

    with member("a") as a:
        a.drop_output(output := a.write_shuffle("s", table(10)))
        local = task(set())
        gc.collect()
        assert local() is None


def test_an_interrupt_is_not_replaced_by_an_engine(monkeypatch):
    monkeypatch.setattr(RowDecoder, "batches", lambda *_: default_int_handler(0, None))
    with member("a") as a:
        output = a.write_shuffle("s", table(10))
        with pytest.raises(KeyboardInterrupt), a.read_shuffle(output) as rows:
            in_duckdb(rows)


def test_invalid_values_are_not_a_loss_that_a_retry_could_repair():
    midnight = pa.table({"t": pa.array([86_400], pa.int32()).view(pa.time32("s"))})
    with members("ac") as (a, c), member("b", a.local_addr, validate="full") as b:
        output = a.write_shuffle("s", midnight)
        with pytest.raises(laminar.ProtocolError, match="written with invalid Arrow data"):
            b.read_shuffle(output).read_all()
        assert c.read_shuffle(output).read_all() == midnight


@limited
async def test_a_write_of_a_slow_stream_is_cancelled_before_its_step_is_full(monkeypatch):
    monkeypatch.setattr("laminar.shuffle.offload.ADVANCE_S", -1)
    scope, numbers = anyio.CancelScope(), iter(range(100))

    def rows():
        for number in numbers:
            if number == 3:
                anyio.from_thread.run_sync(scope.cancel)
            yield table(1)

    async with cluster("a") as (a,):
        with scope:
            await a.write_shuffle("s", rows())
    assert next(numbers) == 4


def test_a_node_of_another_cluster_with_the_id_of_the_holder_does_not_answer_for_it():
    with member("a", cluster="other") as holder, members("ab") as nodes:
        output = holder.write_shuffle("s", table(50))
        for node in nodes:
            with pytest.raises(laminar.HandshakeRefusedError, match="in the cluster 'other'"):
                node.read_shuffle(output).read_all()
            with pytest.raises(laminar.RemoteError, match="in the cluster 'other'"):
                node.drop_outputs(output)
        assert laminar.read_shuffle(output).read_all() == table(50)
