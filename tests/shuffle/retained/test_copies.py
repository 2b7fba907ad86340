"""Reads that change to a copy, holders that wait for their readers, and declared deaths."""

import logging
import pickle
import random
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pyarrow as pa
import pytest

import laminar
from laminar import OutputLostError
from tests.shuffle.retained.nodes import member, members, table

SMALL = {"network_memory_bytes": 200_000}
"""A read of a few MB then takes many requests."""
PATIENT = {"reconnect_timeout_s": 1000, "close_timeout_s": 1000, "stall_warning_s": 1000}
"""A call that waits for a timeout fails its test."""
ROWS = table(200_000)


def rest_of(reader, *first):
    return pa.Table.from_batches([*first, *reader], reader.schema)


@pytest.mark.parametrize("seed", range(6))
def test_a_read_has_each_row_once_while_any_copy_is_left(tmp_path, seed):
    rng = random.Random(seed)
    with members("abc", **SMALL) as nodes:
        groups = []
        for task in range(3):
            rows = table(30_000, 30_000 * task)
            output = rng.choice(nodes).write_shuffle("s", rows, by="id", partitions=4)
            copy = rng.choice(nodes).copy_output(output, memory_limit=0)
            groups.append(rng.sample([output, copy, nodes[0].copy_output(copy, store=tmp_path)], 3))
        wanted, part = rng.sample(range(4), 3), rng.choice([None, (1, 2)])
        expected = nodes[0].read_shuffle([it[0] for it in groups], wanted, part=part).read_all()
        doomed = [output for group in groups for output in rng.sample(group, 2)]
        rng.shuffle(doomed)
        outputs = [output for group in groups for output in group]
        batches = []
        for batch in nodes[0].read_shuffle(outputs, wanted, part=part):
            batches.append(batch)
            if doomed and rng.random() < 0.5:
                nodes[1].drop_outputs([doomed.pop()])
        assert pa.Table.from_batches(batches) == expected
        assert nodes[0].statistics().retained.failed_reads == 0


def test_an_error_names_only_outputs_without_a_copy_left():
    with members("ab") as (a, b):
        saved, gone = (a.write_shuffle("s", table(10)) for _ in range(2))
        outputs = [saved, b.copy_output(saved), gone, gone_copy := b.copy_output(gone)]
        a.drop_outputs([saved, gone, gone_copy])
        with pytest.raises(OutputLostError) as failure:
            b.read_shuffle(outputs).read_all()
        assert failure.value.outputs == [gone, gone_copy]


def test_only_copies_stand_in_for_a_merged_output():
    with members("a") as (a,):
        sources = [a.write_shuffle("s", table(5, start)) for start in (0, 5)]
        merged = a.merge_outputs(sources)
        copy = pickle.loads(pickle.dumps(a.copy_output(a.copy_output(merged))))
        with pytest.raises(laminar.ConfigError, match="would be duplicated"):
            a.read_shuffle([merged, a.merge_outputs(sources[::-1])])
        with pytest.raises(laminar.ConfigError, match="copies of others"):
            a.merge_outputs([merged, copy])
        a.drop_output(merged)
        assert a.read_shuffle([merged, copy]).read_all() == table(10)


@pytest.mark.parametrize("has_node", [True, False])
def test_a_read_continues_from_the_copy_when_its_holder_leaves(has_node):
    with members("ab", **SMALL, **PATIENT) as (heir, node):
        config = {} if has_node else {"config": laminar.ShuffleConfig(**SMALL, **PATIENT)}
        read = node.read_shuffle if has_node else laminar.read_shuffle
        with member("c", heir.local_addr, close_timeout_s=0.1) as leaving:
            output = leaving.write_shuffle("s", ROWS)
            outputs = [output, heir.copy_output(output)]
            reader = read(outputs, **config)
            first = reader.read_next_batch()
        assert rest_of(reader, first) == read(outputs, **config).read_all() == ROWS


@contextmanager
def closing_holder(seed, **settings):
    """Yield an output, and a function that starts to close its holder in a thread."""
    with ExitStack() as stack, ThreadPoolExecutor(1) as thread:
        holder = stack.enter_context(member("c", seed.local_addr, **settings))
        server = holder._retained._server

        def close():
            while not any(reader.lease for reader in list(server._readers)):
                holder.members()
            return thread.submit(stack.pop_all().close)

        yield holder.write_shuffle("s", ROWS), close


@pytest.mark.slow
def test_a_closing_holder_waits_for_a_paused_read_that_has_not_reached_it():
    with members("ab", **SMALL) as (a, b), closing_holder(a, **PATIENT) as (output, close):
        reader = b.read_shuffle([a.write_shuffle("s", ROWS), output])
        closed = close()
        with pytest.raises(TimeoutError):
            closed.result(0.5)
        assert reader.read_all() == pa.concat_tables([ROWS, ROWS])
        closed.result(60)


def test_a_closing_holder_waits_for_a_read_whose_copy_is_gone(tmp_path):
    with member("a", **SMALL) as a, closing_holder(a, **PATIENT) as (output, close):
        a.drop_output(copy := a.copy_output(output, store=tmp_path))
        reader = a.read_shuffle([output, copy])
        closed = close()
        assert reader.read_all() == ROWS
        closed.result(60)


@pytest.mark.parametrize("end", ["close", "abandon", "exit"])
def test_a_closing_holder_does_not_wait_for_a_read_that_has_ended(end):
    with member("a") as a, closing_holder(a, **PATIENT) as (output, close), ExitStack() as stack:
        readers = [stack.enter_context(member("b", a.local_addr, **SMALL)).read_shuffle(output)]
        closed = close()
        if end == "close":
            readers[0].close()
        elif end == "abandon":
            readers.clear()
        else:
            stack.close()
        closed.result(60)


def test_a_holder_closes_after_its_timeout_and_names_the_reader(caplog):
    with member("a", **SMALL) as a, closing_holder(a, close_timeout_s=0.2) as (output, close):
        reader = a.read_shuffle(output)
        with caplog.at_level(logging.WARNING):
            close().result(60)
        assert "although a still read its outputs" in caplog.text
        with pytest.raises(OutputLostError):
            reader.read_all()


HOLDER = """
import pickle, sys, laminar
from tests.shuffle.retained.nodes import member, table
with member("c", sys.argv[1]) as node:
    pickle.dump([node.write_shuffle("s", table(200_000)) for _ in range(2)], sys.stdout.buffer)
    sys.stdout.flush()
    sys.stdin.read()
"""


@pytest.mark.slow
def test_a_declared_death_ends_the_waits_of_all_nodes_and_spares_a_replacement():
    with members("ab", **SMALL, **PATIENT) as (scheduler, b), ThreadPoolExecutor() as threads:
        command = [sys.executable, "-c", HOLDER, scheduler.local_addr]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
            try:
                copied, single = pickle.load(holder.stdout)
                outputs = [copied, scheduler.copy_output(copied)]
                readers = b.read_shuffle(outputs), b.read_shuffle(single)
                firsts = [reader.read_next_batch() for reader in readers]
                holder.send_signal(signal.SIGSTOP)  # nothing else tells this from a pause
                saved, failed = map(threads.submit, [rest_of] * 2, readers, firsts)
                scheduler.declare_dead(copied)
                assert saved.result(60) == b.read_shuffle(outputs).read_all() == ROWS
                assert failed.exception(60).outputs == [single]
                for node in scheduler, b:
                    with pytest.raises(OutputLostError, match="declared dead"):
                        node.read_shuffle(single).read_all()
                b.drop_outputs(single)
            finally:
                holder.kill()
        with member("c", scheduler.local_addr) as replacement:
            output = replacement.write_shuffle("s", table(10))
            scheduler.declare_dead(single)
            assert scheduler.read_shuffle(output).read_all() == table(10)
        with pytest.raises(laminar.ConfigError, match="pass handles"):
            scheduler.declare_dead("c")
