"""The fabric from ordinary synchronous code, and from several threads of it."""

import asyncio
import linecache
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import anyio
import duckdb
import pyarrow as pa
import pytest

import laminar
from laminar import (
    Barrier,
    CheckpointBarrier,
    ClosedError,
    Data,
    End,
    NodeConfig,
    PeerLostError,
    ShuffleConfig,
    SinglePartitioner,
)
from laminar.blocking import BlockingIterator
from laminar.config import GossipConfig
from tests.wiring import numbered, rows_of

GOSSIP = GossipConfig(interval_s=0.05)


def member(name, *seeds):
    shuffle = ShuffleConfig(close_timeout_s=5)
    return laminar.connect(NodeConfig(name, seeds=seeds, gossip=GOSSIP, shuffle=shuffle))


@contextmanager
def pair():
    """Nodes ``a`` and ``b``, and each one's end of an exchange from ``a`` to ``b``."""
    with member("b") as b, member("a", b.local_addr) as a:
        for node in (a, b):
            assert node.ready(2, timeout_s=10) == ["a", "b"]
        yield a, b, *(n.exchange("x", SinglePartitioner("b"), inputs=["a"]) for n in (a, b))


def test_rows_barriers_and_ends_are_delivered_in_order():
    barrier = CheckpointBarrier(1, 1)
    with pair() as (_, _, outgoing, incoming):
        outgoing.send(numbered(0, 10))
        outgoing.barrier(barrier)
        outgoing.send(numbered(10, 10))
        outgoing.end()
        (_, first), checkpoint, (_, second), end = incoming
        assert rows_of(first.batch) + rows_of(second.batch) == list(range(20))
        assert checkpoint == (None, Barrier(barrier, "x"))
        assert end == ("a", End("x"))


@pytest.mark.parametrize("closes", [False, True])
def test_a_stranger_is_reported_to_a_consumer_that_stops_at_the_last_end(closes):
    with member("c") as c:
        consumer = c.exchange("x", SinglePartitioner("c"), inputs=["a"]).__enter__()
        for name in "ab":
            with member(name, c.local_addr) as node:
                node.ready(2, timeout_s=10)
                with node.exchange("x", SinglePartitioner("c"), inputs=[name]) as producer:
                    producer.send(numbered(0, 10))
                    producer.end()
        while not isinstance(next(consumer)[1], laminar.End):
            pass
        with pytest.raises(laminar.ConfigError, match="peer b sends"):
            consumer.close() if closes else consumer.__exit__(None, None, None)


def test_a_consumer_that_stops_early_gets_no_error_that_was_only_prefetched():
    with pair() as (_, b, sending, receiving):
        sending.send(numbered(0, 10))
        sending.end()
        sending.close()
        assert list(receiving)
        receiving._ahead.append(laminar.PeerRestartedError("peer a restarted", peer="a"))
        receiving.close()
        assert b.members().keys() == {"a", "b"}


def test_members_and_kv_are_available_synchronously():
    with pair() as (a, b, _, _):
        assert a.members().keys() == {"a", "b"}
        with b.kv.watch("greeting") as changes:
            a.kv.write("greeting", "hello")
            assert next(changes).value == "hello"
        assert b.kv.read_from("a", "greeting") == "hello"
        assert b.kv.scan("greeting") == {"a": {"greeting": "hello"}}
        with pytest.raises(TimeoutError):
            a.ready(3, timeout_s=0.01)


class Interruption(BaseException):
    """A stand-in for ``KeyboardInterrupt``."""


@contextmanager
def interrupted_waits(every_s):
    """Interrupt this thread repeatedly, whenever it waits for the event loop's thread."""

    def interrupt(_, frame):
        # Python's own locks are not interrupt-safe at other lines.
        if "waiter.acquire(" in linecache.getline(frame.f_code.co_filename, frame.f_lineno):
            raise Interruption

    before = signal.signal(signal.SIGALRM, interrupt)
    signal.setitimer(signal.ITIMER_REAL, every_s, every_s)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)


def test_interrupting_a_blocked_receive_loses_no_message():
    batches, received, interrupted = 300, [], 0
    was_interrupted = threading.Event()
    with pair() as (_, _, outgoing, incoming), ThreadPoolExecutor() as threads:

        def send():
            for number in range(batches):
                if number % 25 == 0:  # however the threads are scheduled, some waits are cut short
                    was_interrupted.clear()
                    was_interrupted.wait(30)
                outgoing.send(numbered(number, 1))

        sending = threads.submit(send)
        with interrupted_waits(every_s=0.002):
            while len(received) < batches:
                try:
                    _, message = next(incoming)
                except Interruption:
                    interrupted += 1
                    was_interrupted.set()
                else:
                    received += rows_of(message.batch)
        sending.result()
    assert received == list(range(batches))
    assert interrupted > 10


def test_a_call_is_cancelled_if_interrupted_before_the_loop_starts_it():
    busy, resume, cancelled = threading.Event(), threading.Event(), threading.Event()

    async def wait():
        try:
            await anyio.sleep_forever()
        finally:
            cancelled.set()

    with member("a") as a, ThreadPoolExecutor() as threads:
        threads.submit(a._thread.call, lambda: (busy.set(), resume.wait()))
        busy.wait()
        with interrupted_waits(every_s=0.002), pytest.raises(Interruption):
            a._thread.call(wait)
        resume.set()
        assert cancelled.wait(30)


def test_no_thread_waits_for_the_source_while_an_item_is_prefetched():
    unsent, callers, arrived = [1, 2], [], anyio.Event()

    class Source:
        """Two items that arrive together, and no more."""

        async def __anext__(self):
            if not arrived.is_set():
                await arrived.wait()
            return unsent.pop() if unsent else await anyio.sleep_forever()

    class Items(BlockingIterator):
        async def _take(self):
            callers.append(None)
            if len(callers) == 2:  # the items arrive once both threads have found none
                asyncio.get_running_loop().call_soon(arrived.set)
            await super()._take()

    with ThreadPoolExecutor() as threads, member("a") as a:
        items = Items(a._thread, Source())
        taking = [threads.submit(next, items) for _ in range(2)]
        assert {taken.result(30) for taken in taking} == {1, 2}


@pytest.mark.slow
def test_several_threads_share_an_exchange():
    with pair() as (_, _, outgoing, incoming), ThreadPoolExecutor(8) as threads:

        def take(_):
            return [row for _, m in incoming if isinstance(m, Data) for row in rows_of(m.batch)]

        taking = [threads.submit(take, number) for number in range(4)]
        list(threads.map(lambda number: outgoing.send(numbered(number, 1)), range(1000)))
        outgoing.end()
        rows = [row for taken in taking for row in taken.result(10)]
    assert sorted(rows) == list(range(1000))


def test_rows_sent_before_a_peer_loss_are_delivered_before_the_error():
    with member("b") as b:
        with member("a", b.local_addr) as a:
            b.ready(2, timeout_s=10)
            a.ready(2, timeout_s=10)
            incoming = b.exchange("x", SinglePartitioner("b"), inputs=["a"])
            outgoing = a.exchange("x", SinglePartitioner("b"), inputs=["a"])
            outgoing.send(numbered(0, 5))
        assert rows_of(next(incoming)[1].batch) == list(range(5))
        with pytest.raises(PeerLostError, match="peer a left"):
            next(incoming)
        assert list(incoming) == []  # no input is left


def test_closing_a_node_fails_blocked_and_later_calls():
    with ThreadPoolExecutor() as threads:
        with member("a") as a:
            incoming = a.exchange("x", SinglePartitioner("a"), inputs=["a", "b"])
            waiting = [threads.submit(next, incoming), threads.submit(a.ready, 2)]
        for each in waiting:
            with pytest.raises(ClosedError):
                each.result(10)
    for call in (a.members, a.ready, incoming.end, lambda: next(incoming), lambda: a.kv):
        with pytest.raises(ClosedError):
            call()


def test_an_exception_in_the_block_propagates_unchanged_and_ends_the_thread():
    earlier = set(threading.enumerate())  # a shared context of other tests has one
    with pytest.raises(ValueError, match="the user's own"), member("a"):
        raise ValueError("the user's own")
    assert not [
        thread for thread in {*threading.enumerate()} - earlier if thread.name.startswith("laminar")
    ]


def test_an_exchange_is_closed_with_its_block_and_reopens_in_the_next_epoch():
    to_itself = SinglePartitioner("a")
    with member("a") as a:
        for epoch in range(3):
            with a.exchange("x", to_itself, epoch=epoch) as exchange:
                exchange.send(numbered(epoch, 1))
                assert rows_of(next(exchange)[1].batch) == [epoch]
            with pytest.raises(ClosedError):
                exchange.send(numbered(epoch, 1))


def test_a_reader_is_pulled_in_the_calling_thread():
    def batches():
        assert threading.current_thread() is caller
        yield numbered(0, len(a.members()))

    caller = threading.current_thread()
    with pair() as (a, _, outgoing, incoming):
        outgoing.send(pa.RecordBatchReader.from_batches(numbered(0, 0).schema, batches()))
        assert rows_of(next(incoming)[1].batch) == [0, 1]


def test_one_exchange_feeds_the_next_through_duckdb():
    with pair() as (_, b, outgoing, incoming), duckdb.connect() as db:
        with outgoing.sending():
            outgoing.send(numbered(0, 100))
        batches = (message.batch for _, message in incoming if isinstance(message, Data))
        db.register("t", pa.RecordBatchReader.from_batches(numbered(0, 0).schema, batches))
        with b.exchange("y", SinglePartitioner("b")) as second:
            second.send(db.sql("select max(row) as row from t"))
            assert rows_of(next(second)[1].batch) == [99]


def raise_between_sends(exchange):
    with exchange.sending():
        raise OSError("no such input")


def raise_in_the_reader(exchange):
    batches = (numbered(0, 1 // n) for n in (1, 0))
    exchange.send(pa.RecordBatchReader.from_batches(numbered(0, 0).schema, batches))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mistake", "error"),
    [
        (lambda exchange: exchange.send(pa.table({"rwo": [1]})), laminar.UnsupportedKeyError),
        (lambda exchange: exchange.send([1]), TypeError),
        (lambda exchange: exchange.barrier(1), TypeError),
        (raise_in_the_reader, ZeroDivisionError),
        (raise_between_sends, OSError),
    ],
)
def test_an_error_in_the_sending_thread_fails_every_consumer(mistake, error):
    by = laminar.HashPartitioner(["row"], ["a", "b"])
    with (
        ThreadPoolExecutor() as threads,
        pair() as (a, b, _, _),
        a.exchange("y", by) as at_a,
        b.exchange("y", by) as at_b,
    ):
        consumers = [threads.submit(list, exchange) for exchange in (at_a, at_b)]
        with pytest.raises(error):
            mistake(at_a)
        with pytest.raises(error):
            consumers[0].result(20)
        with pytest.raises(laminar.ChannelClosedError, match=error.__name__):
            consumers[1].result(20)


def test_a_consumer_with_enough_rows_stops_an_endless_sender():
    def endless():
        while True:
            yield numbered(0, 100)

    def produce(exchange):
        with exchange, exchange.sending():
            exchange.send(pa.RecordBatchReader.from_batches(numbered(0, 1).schema, endless()))
            return exchange.needs_rows

    with pair() as (_, _, outgoing, incoming), ThreadPoolExecutor(1) as pool:
        produced = pool.submit(produce, outgoing)
        with incoming:
            assert isinstance(next(incoming)[1], Data)
            incoming.stop_receiving()
            assert list(incoming) == []
        assert produced.result() is False


def test_the_exit_of_a_stopped_consumer_waits_only_for_its_timeout():
    with member("b") as b:
        incoming = b.exchange("x", SinglePartitioner("b"), inputs=["a"], timeout_s=0.01)
        with pytest.raises(TimeoutError, match="the end of the inputs"), incoming:
            incoming.stop_receiving()


def test_an_idle_input_does_not_hold_back_the_watermark():
    with pair() as (a, b, _, _):
        idle, active = (n.exchange("y", SinglePartitioner("b"), inputs=["a", "b"]) for n in (a, b))
        idle.idle()
        active.watermark(3)
        assert next(active) == (None, laminar.Watermark(3, "y"))
