"""Every blocking object works from several threads, or raises a ``LaminarError``."""

import copy
import threading
from concurrent.futures import ThreadPoolExecutor

import pyarrow as pa
import pytest

import laminar
from laminar import BufferPool, ClosedError, Data, HashPartitioner, KeyedState, NodeConfig
from laminar.arrow.buffer.spill import SpillFile
from laminar.context.workers import WorkerPools
from tests.embedding.test_blocking_waits import node_with_silent_peer
from tests.embedding.threads import READS, THREADS, in_threads, keys_of, wait_until_inside

KEYS = list(range(4000))
ROWS = pa.table({"k": KEYS})
MEMORY_LIMITS = [0, 1 << 30]


def share(number):
    """The batches that one thread adds."""
    return ROWS.to_batches(100)[number::THREADS]


@pytest.fixture(scope="module")
def nodes():
    with (
        laminar.connect(NodeConfig("a")) as a,
        laminar.connect(NodeConfig("b", seeds=(a.local_addr,))) as b,
    ):
        a.ready(2)
        b.ready(2)
        yield a, b


@pytest.mark.parametrize("limit_bytes", MEMORY_LIMITS)
def test_threads_write_outputs_and_share_their_reader(nodes, limit_bytes, tmp_path):
    a, b = nodes
    with BufferPool(limit_bytes, tmp_path) as pool:
        outputs = in_threads(
            lambda number: a.write_shuffle("s", share(number), by="k", memory_limit=pool)
        )
        with b.read_shuffle(outputs) as reader:
            batches = iter(reader)
            assert keys_of(in_threads(lambda _: list(batches))) == KEYS
        a.drop_shuffle("s")


def test_closing_a_reader_ends_the_wait_of_every_thread(nodes):
    output = nodes[1].write_shuffle("silent", ROWS)
    output._holder = output._holder._replace(addr="")  # so that only the silent peer is dialled
    with node_with_silent_peer() as node, node.read_shuffle(output) as reader:
        with ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as other:
            reads = []
            for pool, function in (one, "_take"), (other, "_wait_for_lock"):
                thread = pool.submit(threading.current_thread).result()
                reads.append(pool.submit(list, reader))
                wait_until_inside(thread, function, unless=reads[-1].done)
            reader.close()
        assert [type(read.exception()) for read in reads] == [ClosedError] * 2


def test_threads_send_and_receive_on_one_exchange(nodes):
    a, b = nodes
    partitioner = HashPartitioner(["k"], ["b"])
    with (
        a.exchange("x", partitioner, inputs=["a"]) as outgoing,
        b.exchange("x", partitioner, inputs=["a"]) as incoming,
    ):
        in_threads(lambda number: list(map(outgoing.send, share(number))))
        outgoing.end()
        received = in_threads(
            lambda _: [message.batch for _, message in incoming if isinstance(message, Data)]
        )
    assert keys_of(received) == KEYS


def test_threads_write_keys_and_share_a_watch(nodes):
    kv = nodes[0].kv
    with kv.watch("thread") as events:
        in_threads(lambda number: kv.write(f"thread{number}", "value"))
        keys = in_threads(lambda _: next(events).key)
    assert sorted(keys) == [f"thread{number}" for number in range(THREADS)]


@pytest.mark.parametrize("limit_bytes", MEMORY_LIMITS)
def test_threads_insert_finish_and_iterate_one_shuffle(nodes, limit_bytes):
    options = {"by": "k", "nodes": ["a"], "partitions": 16, "memory_limit": limit_bytes}
    with nodes[0].shuffle(f"s{limit_bytes}", **options) as shuffle:
        in_threads(lambda number: shuffle.insert(share(number)))
        in_threads(lambda _: shuffle.finish())
        assert bool(shuffle.spilled_bytes) == (limit_bytes == 0)
        partitions, zipped = iter(shuffle), shuffle.zip(shuffle)
        read = in_threads(lambda _: [batch for _, reader in partitions for batch in reader])
        assert keys_of(read) == KEYS
        read = in_threads(lambda _: [batch for _, readers in zipped for batch in readers[1]])
        assert keys_of(read) == KEYS


@pytest.mark.parametrize("limit_bytes", MEMORY_LIMITS)
def test_threads_fill_a_buffer_and_share_its_reader(limit_bytes, tmp_path):
    with BufferPool(limit_bytes, tmp_path) as pool:
        buffer = pool.buffer(ROWS.schema)
        in_threads(lambda number: [buffer.add(batch, [(0, 0, 100)]) for batch in share(number)])
        for read in READS.values():
            reader = buffer.reader(0)
            assert keys_of(in_threads(lambda _, read=read, reader=reader: read(reader))) == KEYS


def test_threads_update_one_keyed_state():
    state = KeyedState(["k"])
    in_threads(lambda number: list(map(state.put, share(number))))
    assert keys_of([state.rows().to_batches()]) == KEYS
    clone = copy.deepcopy(state)  # its lock must not prevent this
    in_threads(lambda number: list(map(state.delete, share(number))))
    assert (len(state), len(clone.rows())) == (0, len(KEYS))


@pytest.mark.parametrize("method", ["get", "contains", "put", "delete"])
def test_another_thread_can_use_a_keyed_state_to_produce_its_input(method):
    def batches():
        found.append(thread.submit(state.contains, ROWS[:2]).result(60).tolist())
        yield from ROWS[:2].to_batches()

    state, found = KeyedState(["k"]), []
    state.put(ROWS[:1])
    with ThreadPoolExecutor(1) as thread:
        getattr(state, method)(pa.RecordBatchReader.from_batches(ROWS.schema, batches()))
    assert (found, len(state)) == ([[True, False]], {"put": 2, "delete": 0}.get(method, 1))


@pytest.mark.slow
def test_closing_a_context_does_not_wait_for_an_input_that_is_blocked(monkeypatch):
    monkeypatch.setattr("laminar.support.threads.CLEAN_UP_MAX_S", 1000)
    is_waiting, may_continue = threading.Event(), threading.Event()

    def batches():
        yield from ROWS.to_batches()
        is_waiting.set()
        may_continue.wait()

    rows = pa.RecordBatchReader.from_batches(ROWS.schema, batches())
    with ThreadPoolExecutor(1) as thread, laminar.Context(workers=1) as context:
        call = thread.submit(context.sql, "select count(*) from t", {"t": rows})
        assert is_waiting.wait(60)
        context.close()
        may_continue.set()
        assert isinstance(call.exception(60), ClosedError)


@pytest.mark.slow
def test_threads_share_a_context_its_result_and_the_input_of_a_function():
    def in_four_threads(t):
        batches = iter(t)
        return pa.table({"k": keys_of(in_threads(lambda _: list(batches)))})

    with laminar.Context({"t": ROWS}, workers=1) as context:
        query = f"select k from t where k % {THREADS} = $1"
        assert keys_of(in_threads(lambda n: list(context.sql(query, params=[n])))) == KEYS
        result = context.map_partitions(in_four_threads, ["t"], by="k", partitions=8)
        assert keys_of(in_threads(lambda _: list(result))) == KEYS


@pytest.mark.slow
def test_closing_a_context_ends_the_calls_of_other_threads_first(monkeypatch):
    is_running, may_continue, run = threading.Event(), threading.Event(), WorkerPools.run

    def run_later(*arguments):
        is_running.set()
        assert may_continue.wait(60)
        return run(*arguments)

    with laminar.Context({"t": ROWS}, workers=1) as context:
        monkeypatch.setattr(WorkerPools, "run", run_later)
        with ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as other:
            call = one.submit(context.sql, "select sum(k) from t")
            assert is_running.wait(60)
            thread = other.submit(threading.current_thread).result()
            closing = other.submit(context.close)
            wait_until_inside(thread, "_end_calls", unless=closing.done)
            wait_until_inside(thread, "wait", unless=closing.done)
            may_continue.set()
        closing.result()
        with pytest.raises(ClosedError, match="closed during this call"):
            call.result()


def test_a_buffer_that_is_closed_during_a_read_does_not_blame_the_disk(monkeypatch, tmp_path):
    read = SpillFile.read

    def close_then_read(*arguments):
        pool.close()  # as another thread might
        return read(*arguments)

    with BufferPool(0, tmp_path) as pool:
        buffer = pool.buffer(ROWS.schema)
        buffer.add(share(0)[0], [(0, 0, 100)])
        monkeypatch.setattr(SpillFile, "read", close_then_read)
        with pytest.raises(ClosedError, match="buffer is closed"):
            buffer.reader(0).read_all()
