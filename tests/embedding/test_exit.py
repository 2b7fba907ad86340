"""A program exits promptly whatever it leaves open, and its peers learn of it."""

import time

import pyarrow as pa
import pytest

import laminar
from laminar import Data, SinglePartitioner
from laminar.cluster.gossip.member import MemberState
from laminar.support.loop_thread import EXIT_CANCEL_S, EXIT_LEAVE_S
from tests.embedding.programs import output_of, run_program
from tests.node.clusters import config_of

LEAVES_ALL_OPEN = """
import multiprocessing, sys, threading
import pyarrow as pa
import laminar
from tests.node.clusters import config_of

ROWS = pa.table({"k": range(1000)})
kept = []

def work(seed, ending):
    node = laminar.connect(config_of("guest", seed)).__enter__()
    node.ready(2)
    exchange = node.exchange("x", laminar.SinglePartitioner("host"), inputs=["guest"]).__enter__()
    shuffle = node.shuffle("s", by="k", nodes=["guest"], memory_limit=0).__enter__()
    shuffle.insert(ROWS)
    reader = node.read_shuffle(node.write_shuffle("o", ROWS)).__enter__()
    watch = node.watch_members()
    kept.extend([node, exchange, shuffle, reader, watch, watch.__enter__()])
    exchange.send(ROWS)
    exchange.end()
    if ending == "raises":
        raise ValueError("the program's own error")

if __name__ == "__main__":
    seed, ending, start_method = sys.argv[1:]
    if start_method == "main":
        work(seed, ending)
    else:
        child = multiprocessing.get_context(start_method).Process(target=work, args=[seed, ending])
        child.start()
        child.join()
        sys.exit(child.exitcode)
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ending", "process"),
    [
        ("returns", "main"),
        ("raises", "fork"),
        pytest.param("raises", "main", marks=pytest.mark.nightly),
        pytest.param("returns", "fork", marks=pytest.mark.nightly),
        pytest.param("returns", "spawn", marks=pytest.mark.nightly),
        pytest.param("raises", "forkserver", marks=pytest.mark.nightly),
    ],
)
def test_an_open_node_delivers_its_rows_and_leaves(ending, process, tmp_path):
    with (
        laminar.connect(config_of("host")) as host,
        host.exchange("x", SinglePartitioner("host"), inputs=["guest"], timeout_s=30) as exchange,
        host.watch_members(timeout_s=30) as changes,
    ):
        ended = run_program(LEAVES_ALL_OPEN, tmp_path, host.local_addr, ending, process)
        assert ended.returncode == (ending == "raises"), ended.stderr
        assert ended.stderr.splitlines()[-1:] == ["ValueError: the program's own error"] * (
            ending == "raises"
        )
        batches = [message.batch for _, message in exchange if isinstance(message, Data)]
        assert pa.Table.from_batches(batches)["k"].to_pylist() == list(range(1000))
        assert next(it.state for it in changes if it.state.gone) is MemberState.LEFT


@pytest.mark.slow
def test_rows_that_cannot_be_delivered_delay_the_exit_briefly_and_are_reported(tmp_path):
    program = """
import socket, time
import pyarrow as pa
import laminar

silent = socket.create_server(("127.0.0.1", 0))
peers = {"b": "127.0.0.1:%d" % silent.getsockname()[1]}
node = laminar.connect(laminar.NodeConfig("a", peers=peers)).__enter__()
node.exchange("x", laminar.SinglePartitioner("b"), inputs=["a"]).send(pa.table({"k": [1]}))
print(time.monotonic())
"""
    ended = run_program(program, tmp_path)
    assert time.monotonic() - float(ended.stdout) < 2 * (EXIT_LEAVE_S + EXIT_CANCEL_S)
    assert ended.returncode == 0
    assert "exits with an open node" in ended.stderr
    assert "rows that it sent may be lost" in ended.stderr


@pytest.mark.slow
def test_an_exit_hook_of_the_program_can_use_the_node_even_if_it_was_registered_first(tmp_path):
    program = """
import atexit
atexit.register(lambda: print(list(node.members()), node.__exit__(None, None, None)))
import laminar
node = laminar.connect(laminar.NodeConfig("a")).__enter__()
"""
    assert output_of(program, tmp_path) == ["['a'] None"]


@pytest.mark.slow
def test_an_open_context_in_a_child_of_multiprocessing_deletes_its_files(tmp_path):
    program = """
import multiprocessing, os, psutil
import pyarrow as pa
import laminar

def work():
    global context
    context = laminar.Context({"t": pa.table({"k": [1]})}, workers=1, dashboard="127.0.0.1:0")
    print(len(os.listdir("tmp")), len(psutil.Process().children()))

child = multiprocessing.get_context("fork").Process(target=work)
child.start()
child.join()
print(child.exitcode, os.listdir("tmp"))
"""
    assert run_program(program, tmp_path).stdout.splitlines() == ["1 1", "0 []"]


@pytest.mark.nightly
def test_a_worker_of_the_join_example_exits(tmp_path):
    program = """
import laminar
from examples.tpch_join import node_config, worker_node

with laminar.connect(node_config("driver")) as driver:
    print(len(worker_node(driver.local_addr).ready(2)))
"""
    assert output_of(program, tmp_path) == ["2"]


def test_a_node_that_is_dropped_without_leaving_its_block_stops():
    node = laminar.connect(config_of("a")).__enter__()
    thread = node._thread
    del node
    assert thread._ended.wait(30)


QUERY_AT_EXIT = """
import atexit
import pyarrow as pa, pyarrow.parquet as pq
import laminar

def count():
    try:
        print(context.sql("select count(*) as n from t").read_all()["n"][0], flush=True)
    except laminar.ClosedError as error:
        print("before the main thread ends" in str(error))

pq.write_table(pa.table({"k": [1, 2]}), "t.parquet")
context = laminar.Context({"t": "t.parquet"}, workers=1)
atexit.register(count)
count()
"""


@pytest.mark.slow
def test_a_query_in_an_exit_hook_says_why_it_cannot_run(tmp_path):
    assert output_of(QUERY_AT_EXIT, tmp_path) == ["2", "True"]
