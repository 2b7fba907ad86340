"""A forked child cannot use, keep open or clean up anything of its parent."""

import fcntl
import os
import socket
import threading
from contextlib import closing

import pytest

from laminar.io.commit.file_operations import file_lock, folder_lock
from laminar.storage.local.disk import FolderDisk
from laminar.support import forks
from tests.embedding.programs import FORKING, output_of, run_program
from tests.embedding.resources import descriptors

pytestmark = pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")

BLOCKING = """
from tests.embedding.resources import descriptors
from tests.node.clusters import config_of

SPILL = {"memory_limit": 0, "spill_dir": "tmp"}
with (
    laminar.connect(config_of("a")) as a,
    laminar.connect(config_of("b", a.local_addr)) as b,
    a.exchange("x", laminar.SinglePartitioner("a"), inputs=["a"]) as exchange,
    a.shuffle("s", by="k", nodes=["a"], partitions=1, memory_limit=0, spill_dir=".") as shuffle,
    a.shuffle("u", by="k", nodes=["a"]) as unfinished,
    a.watch_members() as members,
    a.kv.watch() as changes,
):
    b.ready(2)
    output = a.write_shuffle("o", ROWS, **SPILL)
    assert b.read_shuffle(output).read_all() == ROWS
    for part in (ROWS.slice(0, 1), ROWS.slice(1)):
        exchange.send(part)
        exchange.watermark(len(part))
    first = next(exchange)[1].batch  # the next ones are prefetched
    shuffle.insert(ROWS)
    shuffle.finish()
    partition, kv, write = shuffle.reader(0), a.kv, a.write_shuffle
    with b.read_shuffle(output) as reader:
        if fork():
            assert_refused(
                write=lambda: a.write_shuffle("o", ROWS),
                bound_write=lambda: write("o", ROWS),
                read=lambda: a.read_shuffle(output),
                reader=reader.read_all,
                copy=lambda: b.copy_output(output),
                merge=lambda: a.merge_outputs([output]),
                drop=lambda: a.drop_output(output),
                drop_shuffle=lambda: a.drop_shuffle("o"),
                outputs=a.list_outputs,
                statistics=a.statistics,
                ready=a.ready,
                flush=a.flush,
                members=lambda: next(members),
                changes=lambda: next(changes),
                kv=lambda: kv.write("key", "value"),
                exchange=lambda: a.exchange("y", laminar.SinglePartitioner("a")),
                send=lambda: exchange.send(ROWS),
                end=exchange.end,
                receive=lambda: next(exchange),
                shuffle=lambda: a.shuffle("t", by="k", nodes=["a"]),
                insert=lambda: unfinished.insert(ROWS),
                finish=shuffle.finish,
                unfinished=lambda: list(unfinished),
            )
            assert partition.read_all() == shuffle.reader(0).read_all() == ROWS
            assert not [name for name in descriptors() if os.path.abspath("tmp") in name]
            import psutil
            assert psutil.Process().net_connections("inet") == []

            with laminar.connect(config_of("child", a.local_addr)) as own:
                own.ready(3)
                assert own.read_shuffle(output).read_all() == ROWS
            print("child")
            gc.collect()
            sys.exit()  # leaves all the blocks
        assert reader.read_all() == ROWS
    assert b.read_shuffle(output).read_all() == partition.read_all() == ROWS
    exchange.end()
    rest = [message.batch for _, message in exchange if isinstance(message, laminar.Data)]
    assert pa.Table.from_batches([first, *rest]) == ROWS
    print("parent")
"""

ASYNC = """
import anyio, multiprocessing
from tests.node.clusters import cluster

def child(a, exchange, reader, address, send_to, kv, watch):
    run = lambda call, *arguments: lambda: anyio.run(call, *arguments, backend="asyncio")
    message = laminar.Data(ROWS.to_batches()[0])
    assert_refused(
        write=lambda: a.write_shuffle,
        bound_send=run(send_to, "b", message),
        receive=lambda: a.receiver,
        send=lambda: exchange.send,
        iterate=lambda: anyio.run(type(exchange).__anext__, exchange),
        read=run(reader.read_all),
        kv=lambda: kv.write,
        watch=run(anext, watch),
    )
    anyio.run(a.__aexit__, None, None, None)
    print(a.id, a.local_addr == address)

async def main():
    async with cluster("a", "b") as (a, b), a.watch_members() as watch:
        output = await b.write_shuffle("o", ROWS)
        async with a.exchange("x", laminar.SinglePartitioner("b"), inputs=["a"]) as exchange:
            await exchange.send(ROWS)
            reader = a.read_shuffle(output)
            arguments = a, exchange, reader, a.local_addr, a.sender.send_to, a.kv, watch
            process = multiprocessing.get_context("fork").Process(target=child, args=arguments)
            await anyio.to_thread.run_sync(process.start)
            await anyio.to_thread.run_sync(process.join)
            print(process.exitcode, await reader.read_all() == ROWS)

anyio.run(main)
"""

OUTLIVING_CHILD = """
import psutil, select, signal, socket
from laminar.net.address import parse_addr
from tests.node.clusters import config_of

parent_ended, in_parent = os.pipe()
node = laminar.connect(config_of("a")).__enter__()
context = laminar.Context(workers=1)
worker_exits = [os.pidfd_open(worker.pid) for worker in psutil.Process().children()]
connection = socket.create_connection(parse_addr(node.local_addr))
if os.fork():
    os.kill(os.getpid(), signal.SIGKILL)
os.close(in_parent)
os.read(parent_ended, 1)
connection.settimeout(30)
try:
    print(connection.recv(1) == b"")
except ConnectionResetError:
    print(True)
print(len(worker_exits), all(select.select([ended], [], [], 30)[0] for ended in worker_exits))
with laminar.connect(config_of("a", listen=node.local_addr)) as successor:
    print(successor.local_addr == node.local_addr)
"""

CONTEXT = """
os.mkdir("staging")
with laminar.Context({"t": ROWS}, workers=1) as context:
    context.sql("create table kept as select * from t", staging="staging")
    result = context.sql("select * from t order by k")
    if fork():
        assert_refused(
            sql=lambda: context.sql("select 1"),
            function=lambda: context.map_partitions(lambda t: t, ["t"], by="k"),
            register=lambda: context.register("u", ROWS),
            schema=lambda: context.schema("select 1"),
            cancel=context.cancel,
        )
        assert result.read_all()["k"] == ROWS["k"]
        del result
        context.close()
        gc.collect()
        sys.exit()
    print(result.read_all()["k"] == ROWS["k"])
    print(context.sql("select count(*) as n from t join kept using (k)").read_all()["n"][0])
print(os.listdir("tmp"), os.listdir("staging"))
"""

ENDPOINTS = """
import anyio, asyncio, multiprocessing

async def child(receiver, inbox, exchange):
    for call in (receiver, inbox, exchange):
        try:
            await anext(aiter(call))
        except laminar.ClosedError as error:
            print(str(error).partition(" belongs to the parent")[0], flush=True)
    for block in (exchange, sender, receiver):
        await block.__aexit__(None, None, None)

async def main():
    global sender
    async with laminar.ShuffleReceiver.bind("a") as receiver, laminar.ShuffleSender("a") as sender:
        ends = {"sender": sender, "receiver": receiver}
        async with laminar.Exchange("x", partitioner=laminar.SinglePartitioner("a"), **ends) as x:
            await x.send(ROWS)
            inbox = receiver.channel("y")
            process = multiprocessing.get_context("fork").Process(
                target=asyncio.run, args=[calls := child(receiver, inbox, x)]
            )
            process.start()
            calls.close()
            process.join()
            print(process.exitcode, (await anext(x))[1].batch.num_rows)

anyio.run(main)
"""

TEXT_KEYS = """
import polars as pl

words = pa.array([f"a word of more than twelve bytes {n % 5000}" for n in range(30_000)])
keys = [words, words.cast(pa.string_view()), words.dictionary_encode()]

def partition_rows():
    with laminar.connect(laminar.NodeConfig("a")) as node:
        for key in keys:
            for hash in ("laminar", "spark"):
                rows = pa.table({"n": range(len(key)), "k": key})
                output = node.write_shuffle("s", rows, by=["n", "k"], partitions=8, hash=hash)
                yield node.read_shuffle(output, 3).read_all()["k"].to_pylist()

pl.DataFrame({"k": words}).sort("k")  # starts its threads
expected = list(partition_rows())
if fork():
    print(list(partition_rows()) == expected)
"""

QUERIES = """
import datafusion

def query():
    try:
        rows = laminar.sql("select sum(k) as s from t", {"t": "t.parquet"}, workers=1)
        return rows.read_all()["s"][0].as_py()
    except laminar.ConfigError as error:
        assert "'spawn'" in str(error)
        return "refused"

import pyarrow.parquet
pyarrow.parquet.write_table(ROWS, "t.parquet")
"""


@pytest.mark.slow
def test_a_child_is_refused_by_a_blocking_node_and_disturbs_nothing(tmp_path):
    assert output_of(FORKING + BLOCKING, tmp_path) == ["child", "parent"]


@pytest.mark.slow
def test_a_child_is_refused_by_an_async_node(tmp_path):
    assert output_of(FORKING + ASYNC, tmp_path) == ["a True", "0 True"]


@pytest.mark.slow
def test_a_child_is_refused_by_endpoints_without_a_node(tmp_path):
    refused = ["this receiver", "this inbox", "this exchange"]
    assert output_of(FORKING + ENDPOINTS, tmp_path) == [*refused, "0 1000"]


@pytest.mark.slow
def test_a_child_is_refused_by_a_context_and_deletes_none_of_its_files(tmp_path):
    assert output_of(FORKING + CONTEXT, tmp_path) == ["True", "1000", "[] []"]


@pytest.mark.parametrize(
    "hold",
    [file_lock, folder_lock, lambda path: closing(FolderDisk(path))],
    ids=["file", "folder", "log"],
)
def test_a_child_holds_no_lock_of_its_parent(hold, tmp_path):
    path = tmp_path / "lock" if hold is file_lock else tmp_path
    parents_end, childs_end = socket.socketpair()
    with parents_end, childs_end:
        with hold(path):
            contender = os.open(path, os.O_RDONLY)
            if not (pid := os.fork()):
                parents_end.close()
                childs_end.send(b"started")
                os._exit(len(childs_end.recv(1)))
            parents_end.recv(16)
        fcntl.flock(contender, fcntl.LOCK_EX | fcntl.LOCK_NB)
        os.close(contender)
    assert os.waitpid(pid, 0)[1] == 0


@pytest.mark.slow
def test_a_child_does_not_hide_the_death_of_its_parent(tmp_path):
    ended = run_program(FORKING + OUTLIVING_CHILD, tmp_path)
    assert (ended.stdout.splitlines(), ended.stderr) == (["True", "1 True", "True"], "")


@pytest.mark.slow
def test_a_new_node_hashes_text_although_polars_has_lost_its_threads(tmp_path):
    assert output_of(FORKING + TEXT_KEYS, tmp_path) == ["True"]


@pytest.mark.slow
def test_a_query_runs_in_a_child_unless_its_parent_has_run_one(tmp_path):
    steps = """
if fork():
    print(query())
    sys.exit()
print(query())
if fork():
    print(query())
    result = laminar.map_partitions(lambda t: t, {"t": "t.parquet"}, by="k", workers=1)
    print(result.read_all().sort_by("k") == ROWS)
"""
    assert output_of(FORKING + QUERIES + steps, tmp_path) == ["499500", "499500", "refused", "True"]


@pytest.mark.slow
def test_a_query_is_refused_in_a_child_if_the_program_has_used_datafusion_itself(tmp_path):
    steps = "datafusion.SessionContext().sql('select 1').collect()\nif fork():\n    print(query())"
    assert output_of(FORKING + QUERIES + steps, tmp_path) == ["refused"]


RESULTS = """
def numbers(t):
    for batch in t:
        yield from pa.Table.from_batches([batch]).to_batches(10)

def ids(batches):
    return sorted(k for batch in batches for k in batch["k"].to_pylist())

rows = ROWS.append_column("tag", pa.array("ab" * 500).dictionary_encode())
result = laminar.map_partitions(numbers, {"t": rows}, by="k", partitions=3, workers=1)
first = result.read_next_batch()
for _ in range(2):
    if fork():
        print(ids([first, *result]) == list(range(1000)), flush=True)
        sys.exit()
parent_is_done, in_parent = os.pipe()
if not os.fork():
    os.read(parent_is_done, 1)
    try:
        result.read_all()
    except laminar.ClosedError as error:
        print("deleted its rows" in str(error))
    sys.exit()
print(ids([first, *result]) == list(range(1000)), flush=True)
os.write(in_parent, b"x")
os.wait()
"""


@pytest.mark.slow
def test_children_read_a_result_until_their_parent_has_deleted_it(tmp_path):
    assert output_of(FORKING + RESULTS, tmp_path) == ["True"] * 4


BUFFERS = """
import threading

pool = laminar.BufferPool(0, "tmp")
buffer, (batch,) = pool.buffer(ROWS.schema), ROWS.to_batches()
buffer.add(batch, [(0, 0, 1000)])
if fork():
    print(buffer.reader(0).read_all() == ROWS, flush=True)
    assert_refused(spill=lambda: buffer.add(batch, [(1, 0, 1000)]))
    pool.close()
    sys.exit()

is_held, may_release = threading.Event(), threading.Event()
def hold():
    with buffer._lock:
        is_held.set()
        may_release.wait()
threading.Thread(target=hold).start()
is_held.wait()
if fork():
    assert_refused(read=lambda: buffer.reader(0))
    sys.exit()
may_release.set()
print(buffer.reader(0).read_all() == ROWS)
"""


@pytest.mark.slow
def test_a_child_reads_a_buffer_unless_another_thread_was_changing_it(tmp_path):
    assert output_of(FORKING + BUFFERS, tmp_path) == ["True", "True"]


def test_a_fork_waits_until_a_new_socket_is_private():
    is_open, children = threading.Event(), []

    def fork():
        is_open.wait()
        if not (pid := os.fork()):
            os._exit(f"socket:[{inodes[0]}]" in descriptors())
        children.append(pid)

    def open_slowly():
        sock = socket.socket()
        inodes.append(os.fstat(sock.fileno()).st_ino)
        is_open.set()
        forking.join(0.05)
        return sock

    inodes = []
    forking = threading.Thread(target=fork)
    forking.start()
    with forks.open_private(open_slowly):
        forking.join()
    assert os.waitpid(children[0], 0)[1] == 0
