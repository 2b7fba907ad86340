"""Blocking callers collect rows in their own thread, and keep their order."""

import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from itertools import count

import pyarrow as pa
import pytest

import laminar
from laminar import (
    Barrier,
    CheckpointBarrier,
    CustomPartitioner,
    Data,
    HashPartitioner,
    NodeConfig,
    ShuffleConfig,
    SinglePartitioner,
    Watermark,
)
from laminar.errors import ChannelEndedError, ClosedError, UnsupportedKeyError
from laminar.support.loop_thread import LoopThread
from tests.shuffle.exchange.stepping import by_parity, keyed
from tests.test_blocking import GOSSIP, Interruption
from tests.wiring import KIB, TEST_LIMIT_S, rows_of


def connect(name, *seeds, **settings):
    shuffle = ShuffleConfig(close_timeout_s=5, **settings)
    return laminar.connect(NodeConfig(name, seeds=seeds, gossip=GOSSIP, shuffle=shuffle))


def exchange_of(node, partitioner):
    return node.exchange("x", partitioner, inputs=["a"], timeout_s=TEST_LIMIT_S)


def rows_in(events):
    return [row for _, each in events if isinstance(each, Data) for row in rows_of(each.batch)]


@pytest.fixture
def node():
    with connect("a") as node:
        yield node


@pytest.fixture
def crossings(monkeypatch):
    """The calls for which a thread has waited for an event loop."""
    calls, call = [], LoopThread.call

    def counted(self, function, *arguments, **options):
        calls.append(function)
        return call(self, function, *arguments, **options)

    monkeypatch.setattr(LoopThread, "call", counted)
    return calls


@contextmanager
def stopped_loop(node):
    """Keep the event loop busy, so that no timer ends a step."""
    has_stopped, may_go = threading.Event(), threading.Event()

    def stop():
        has_stopped.set()
        may_go.wait(TEST_LIMIT_S / 6)

    node._thread.post(stop)
    assert has_stopped.wait(TEST_LIMIT_S)
    try:
        yield
    finally:
        may_go.set()


@pytest.mark.parametrize("shape", ["batch", "table", "stream"])
@pytest.mark.parametrize("kind", ["hash", "custom"])
def test_a_send_that_has_room_does_not_cross_and_needs_no_flush(node, crossings, kind, shape):
    partitioner = HashPartitioner(["key"], ["a"])
    if kind == "custom":
        partitioner = CustomPartitioner(lambda batch: [0] * len(batch), ["a"])
    with exchange_of(node, partitioner) as exchange:
        exchange.send(keyed(0))
        crossings.clear()
        with stopped_loop(node):
            for start in range(4, 400, 4):
                table = pa.table(batch := keyed(start))
                exchange.send({"batch": batch, "table": table, "stream": table.to_reader()}[shape])
                exchange.watermark(start)
                assert not crossings
        events = [next(exchange) for _ in range(3)]
        assert rows_in(events) == list(range(400))
        assert events[-1] == (None, Watermark(396, "x"))


def is_interrupted(call, point):
    """Raise in ``call`` at the given one of the points where a signal handler may run."""
    left = [point]

    def interrupt(frame, event, function):
        # No handler runs between `__enter__` and its block, except by a fault of Python 3.14.
        if event == "c_return" and function.__name__ == "__enter__":
            return
        if event in ("call", "c_return") and frame.f_globals["__name__"].startswith("laminar."):
            left[0] -= 1
            if left[0] < 0:
                raise Interruption

    sys.setprofile(interrupt)
    try:
        call()
    except Interruption:
        return True
    finally:
        sys.setprofile(None)
    return False


def test_an_interrupted_send_costs_no_later_watermark_and_no_memory(node):
    with exchange_of(node, SinglePartitioner("a")) as exchange:
        exchange.send(keyed(0))
        for point in count():
            exchange.barrier(CheckpointBarrier(2 * point + 1, 1))
            with stopped_loop(node):
                was_interrupted = is_interrupted(partial(exchange.send, keyed(0)), point)
                is_held = exchange._exchange._steps.pending.add_watermark(point)
            exchange.barrier(barrier := CheckpointBarrier(2 * point + 2, 1))
            events = list(iter(exchange.__next__, (None, Barrier(barrier, "x"))))
            assert ((None, Watermark(point, "x")) in events) == is_held
            if not was_interrupted:
                break
        assert point > 5
        assert exchange._exchange._sender._budget.collected_bytes == 0


def test_an_insert_that_has_room_does_not_cross(node, crossings):
    with node.shuffle("s", by="key", nodes=["a"], partitions=2) as shuffle:
        shuffle.insert(keyed(0))
        crossings.clear()
        for start in range(4, 400, 4):
            shuffle.insert(keyed(start))
        assert not crossings
        shuffle.finish()
        rows = [row for _, reader in shuffle for batch in reader for row in rows_of(batch)]
    assert sorted(rows) == list(range(400))


def test_a_receive_takes_what_is_ready_in_one_crossing(node, crossings):
    with exchange_of(node, SinglePartitioner("a")) as exchange:
        for number in range(1, 301):
            exchange.send(keyed(number, 1))
            exchange.barrier(CheckpointBarrier(number, 1))
        exchange.end()
        crossings.clear()
        events = [next(exchange) for _ in range(601)]
        assert len(crossings) == 1
        assert not list(exchange)
    assert rows_in(events) == list(range(1, 301))


def test_a_wrong_key_is_raised_by_the_send_that_has_it(node):
    with exchange_of(node, HashPartitioner(["key"], ["a"])) as exchange:
        for start in (0, 4, 8):
            exchange.send(keyed(start))
        with pytest.raises(UnsupportedKeyError):
            exchange.send(keyed(12).drop_columns("key"))


@pytest.mark.parametrize("how", ["end", "close", "fail", "node"])
def test_no_row_is_held_once_it_cannot_be_sent(how):
    with connect("a") as node:
        exchange = exchange_of(node, SinglePartitioner("a"))
        for start in (0, 4, 8):
            exchange.send(keyed(start))
        if how != "node":
            exchange.fail(ClosedError("broken")) if how == "fail" else getattr(exchange, how)()
            with pytest.raises(ChannelEndedError if how == "end" else ClosedError):
                exchange.send(keyed(12))
    with pytest.raises(ClosedError):
        exchange.send(keyed(12))


@pytest.mark.parametrize("kind", ["hash", "custom"])
def test_threads_that_share_an_exchange_keep_their_own_order(kind):
    partitioner = HashPartitioner(["key"], ["a", "b"]) if kind == "hash" else by_parity(["a", "b"])
    threads, rows = 4, 3000

    def produce(first):
        for start in range(first, first + rows, 60):
            batches = [keyed(row, 20) for row in range(start, start + 60, 20)]
            table = pa.Table.from_batches(batches)
            for data in (batches, batches, [table], [table.to_reader()])[start // 60 % 4]:
                sending.send(data)
            if first == 0:
                sending.barrier(CheckpointBarrier(start + 60, 1))

    with (
        connect("b", window_bytes=32 * KIB) as b,
        connect("a", b.local_addr, window_bytes=32 * KIB) as a,
        ThreadPoolExecutor(threads + 2) as pool,
    ):
        a.ready(2, timeout_s=TEST_LIMIT_S)
        with exchange_of(a, partitioner) as sending, exchange_of(b, partitioner) as receiving:
            consumers = [pool.submit(list, each) for each in (sending, receiving)]
            with sending.sending():
                list(pool.map(produce, range(0, threads * rows, rows)))
            received = [consumer.result() for consumer in consumers]
    assert sorted(row for events in received for row in rows_in(events)) == [*range(threads * rows)]
    for events in received:
        assert sorted(rows_in(events), key=lambda row: row // rows) == sorted(rows_in(events))
        covered = 0
        for event in events:
            if isinstance(event[1], Barrier):
                covered = event[1].barrier.checkpoint_id
            assert all(covered <= row < covered + 60 for row in rows_in([event]) if row < rows)
