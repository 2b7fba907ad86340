"""Every receive call can be cancelled, and loses no message when it is.

A call that dequeues a message and then awaits anything can lose it: asyncio's native cancellation,
unlike that of trio and anyio, ignores shields. So such calls checkpoint first and dequeue last.
"""

import asyncio
import re
import time
from contextlib import asynccontextmanager
from functools import partial
from itertools import chain, count
from pathlib import Path
from types import SimpleNamespace

import anyio
import pytest
import trio
from anyio.lowlevel import checkpoint

import laminar
from laminar.arrow.codec import BatchEncoder
from laminar.checkpoint.exchange import JobExchange, _Forwarder
from laminar.config import ShuffleConfig
from laminar.partition.keyless_partitioners import SinglePartitioner
from laminar.shuffle.exchange.exchange import Exchange
from laminar.shuffle.inbound.inbox import Inbox
from laminar.shuffle.inbound.session import InboundSession
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.support.watching import Watcher, Watchers
from laminar.wire import control
from laminar.wire.frames import Flag, Frame, Kind
from laminar.wire.messages import Data, Hello, Watermark
from tests.node.clusters import cluster
from tests.shuffle.retained.nodes import GOSSIP
from tests.wiring import KIB, MIB, TEST_LIMIT_S, numbered, rows_of

pytestmark = pytest.mark.every_loop

MESSAGES = 12


class Stream:
    """A peer's channel into an inbox; each batch is numbered, and every third has a new schema."""

    def __init__(self, inbox):
        config = ShuffleConfig(window_bytes=64 * KIB, target_frame_bytes=8 * KIB, coalesce_bytes=1)
        hello = Hello("laminar", "a", 1, 1)
        self.session = InboundSession(hello, config, lambda channel: inbox)
        self.session.attach(hello, "b", 1)
        opening = Frame(Kind.OPEN, 0, 0, 0, control.encode_channel_name("x"))
        self.session.on_frames([opening])
        self.encoder = BatchEncoder(MIB)
        self.sent = 0

    def feed(self):
        """Send the next batch; returns the values that the receiver should get."""
        number, self.sent = self.sent, self.sent + 1
        batch = numbered(number, 1, 4 * KIB if number // 3 % 2 else 0)
        starts, buffers, _ = self.encoder.encode(batch)
        body = b"".join(map(bytes, buffers))
        flags = Flag.STREAM_START if starts else 0
        self.session.on_frames([Frame(Kind.DATA, flags, 0, self.sent, body)])
        return [number]


def first_row(envelope):
    message = envelope[1]
    assert isinstance(message, Data)
    return rows_of(message.batch)[0]


@asynccontextmanager
async def inbox():
    target = Inbox()
    yield Stream(target).feed, target.recv, first_row


@asynccontextmanager
async def receiver():
    async with ShuffleReceiver.bind("b") as target:
        yield Stream(aiter(target)).feed, target.recv, first_row


@asynccontextmanager
async def exchange():
    sender, partitioner = ShuffleSender("b"), SinglePartitioner("b")
    async with ShuffleReceiver.bind("b") as target:
        aligned = Exchange(
            "x", sender=sender, receiver=target, partitioner=partitioner, inputs=["a"]
        )
        yield Stream(target.channel("x")).feed, aligned.__anext__, first_row


@asynccontextmanager
async def job_exchange():
    participant = SimpleNamespace(use=lambda: None)
    async with exchange() as (feed, receive, read):
        job = JobExchange(
            participant,
            receive.__self__,
            sends=False,
            receives=False,
            forwards=True,
            restore=None,
            save=None,
        )
        yield feed, job.__anext__, read


@asynccontextmanager
async def forwarder():
    async with job_exchange() as (feed, receive, read):
        yield feed, receive.__self__.forward().__anext__, read


@asynccontextmanager
async def watcher():
    watchers, numbers = Watchers(), count()

    def feed():
        number = next(numbers)
        watchers.changed(number, number)
        return [number]

    async with watchers.watch({}) as changes:
        yield feed, changes.__anext__, lambda change: change


RECEIVERS = {
    Inbox: inbox,
    ShuffleReceiver: receiver,
    Exchange: exchange,
    JobExchange: job_exchange,
    _Forwarder: forwarder,
    Watcher: watcher,
}
"""Every class with ``recv`` or ``__anext__`` that can be fed, and how."""


@pytest.mark.slow
def test_every_class_with_a_receive_method_is_covered():
    found, within = set(), ""
    for path in Path(laminar.__file__).parent.rglob("*.py"):
        for line in path.read_text().splitlines():
            if name := re.match(r"class (\w+)", line):
                within = name[1]
            elif re.match(r"    async def (__anext__|recv)\b", line):
                found.add(within)
    assert found == {kind.__name__ for kind in (*RECEIVERS, laminar.ShuffleReader)}


@asynccontextmanager
async def within_limit():
    """Fail instead of waiting forever for a lost message."""
    with anyio.fail_after(TEST_LIMIT_S):
        yield


class Interrupted:
    """Awaits a call, and acts each time before it waits."""

    def __init__(self, call, act):
        self.call, self.act = call, act

    def __await__(self):
        proceed, value = self.call.send, None
        for number in count(1):
            try:
                waits_for = proceed(value)
            except StopIteration as done:
                return done.value
            self.act(number)
            try:
                proceed, value = self.call.send, (yield waits_for)
            except BaseException as error:  # noqa: BLE001 - the call's to handle
                proceed, value = self.call.throw, error
        raise AssertionError("unreachable")


async def cancelled_at(call, wait, at_first_wait=lambda: None):
    """Cancel ``call`` at its ``wait``-th wait, natively; what it returned, in a list, if it did.

    ``at_first_wait`` is called about then.
    """
    received = []

    async def run(cancel):
        def act(number):
            if number == 1:
                soon(at_first_wait)
            if number == wait:
                cancel()

        received.append(await Interrupted(call, act))

    try:
        soon = asyncio.get_running_loop().call_soon
    except RuntimeError:
        soon = trio.lowlevel.current_trio_token().run_sync_soon
        with anyio.CancelScope() as scope:
            await run(scope.cancel)
    else:
        task = asyncio.ensure_future(run(lambda: task.cancel()))  # noqa: PLW0108 - not there yet
        await asyncio.wait([task])
        if not task.cancelled():
            task.result()
    return received


@pytest.mark.slow
@pytest.mark.parametrize("wait", [1, 2, 3])
@pytest.mark.parametrize("kind", RECEIVERS, ids=lambda kind: kind.__name__)
async def test_a_cancelled_receive_loses_no_queued_message(kind, wait):
    async with within_limit(), RECEIVERS[kind]() as (feed, receive, read):
        expected = list(chain.from_iterable(feed() for _ in range(MESSAGES)))
        received, cancelled = [], 0
        while len(received) < len(expected):
            taken = await cancelled_at(receive(), wait)
            cancelled += not taken
            received += map(read, taken or [await receive()])
        assert received == expected
        assert cancelled or wait > 1, "the call never yields to the event loop"


@pytest.mark.slow
@pytest.mark.parametrize("wait", [1, 2, 3])
@pytest.mark.parametrize("kind", RECEIVERS, ids=lambda kind: kind.__name__)
async def test_a_cancelled_receive_loses_no_concurrently_arriving_message(kind, wait):
    async with within_limit(), RECEIVERS[kind]() as (feed, receive, read):
        expected, received = [], []
        for _ in range(MESSAGES):
            known = len(expected)
            received += map(
                read, await cancelled_at(receive(), wait, lambda: expected.extend(feed()))
            )
            while len(expected) == known:
                await checkpoint()
            while len(received) < len(expected):
                received.append(read(await receive()))
        assert received == expected


@pytest.mark.slow
@pytest.mark.parametrize("wait", [1, 2, 3, 4])
async def test_a_cancelled_read_of_retained_output_loses_no_batch(wait):
    shuffle = ShuffleConfig(network_memory_bytes=20 * KIB)  # each output is a fetch of its own
    async with within_limit(), cluster("a", "b", shuffle=shuffle, gossip=GOSSIP) as nodes:
        outputs = [
            await nodes[n % 2].write_shuffle("s", numbered(n, 1, 4 * KIB), memory_limit=0)
            for n in range(MESSAGES)
        ]
        reader = nodes[0].read_shuffle(outputs)
        for number in range(MESSAGES):
            (batch,) = await cancelled_at(anext(reader), wait) or [await anext(reader)]
            assert rows_of(batch) == [number]


@pytest.mark.parametrize("through", [ShuffleSender, Exchange], ids=lambda kind: kind.__name__)
async def test_a_sender_that_never_blocks_yields_to_the_event_loop(through):
    """Otherwise it would fill the window before anything is sent, and could not be cancelled."""
    async with ShuffleReceiver.bind("b") as local, ShuffleSender("a") as sender:
        sender.register_peer("b", local.local_addr)
        mark = Watermark(0, "x")
        send = partial(sender.send_to, "b", mark)
        if through is Exchange:
            aligned = Exchange(
                "x", sender=sender, receiver=local, partitioner=SinglePartitioner("b"), inputs=[]
            )
            send = partial(aligned.send, numbered(0, 1))

        async def fill_half_a_window():
            """In one task: between two tasks the loop would run, and send what has collected."""
            for _ in range(sender.config.control_frames_max // 2):
                await send()

        await send()
        assert not await cancelled_at(fill_half_a_window(), 1), "the sender made no pause"


@pytest.mark.slow
async def test_small_sends_on_many_channels_yield_to_the_event_loop():
    """Each channel coalesces thousands of batches before its window is full."""
    rows, sent, others_ran_at = numbered(0, 1), 0, 0

    async def others():
        nonlocal others_ran_at
        while True:
            others_ran_at = sent
            await checkpoint()

    async with (
        ShuffleReceiver.bind("b") as local,
        ShuffleSender("a") as sender,
        anyio.create_task_group() as tasks,
    ):
        sender.register_peer("b", local.local_addr)
        tasks.start_soon(others)
        messages = [Data(rows, f"channel {number}") for number in range(100)]
        for message in messages * 1500:
            await sender.send_to("b", message)
            sent += 1
            assert sent - others_ran_at < 60_000
        tasks.cancel_scope.cancel()


@pytest.mark.parametrize("kind", RECEIVERS, ids=lambda kind: kind.__name__)
async def test_a_timeout_cancels_a_receiver_that_never_blocks(kind):
    async with RECEIVERS[kind]() as (feed, receive, _):
        deadline = time.monotonic() + 5
        with anyio.move_on_after(0.005) as scope:
            while time.monotonic() < deadline:
                for _ in feed():
                    await receive()
        assert scope.cancelled_caught


@pytest.mark.parametrize("wait", [1, 2, 3])
async def test_an_exchange_whose_block_is_cancelled_is_closed(wait):
    """Also during ``__aenter__``: otherwise its name would never be released."""
    async with ShuffleReceiver.bind("b") as local, ShuffleSender("b") as sender:
        sender.register_peer("a", local.local_addr)
        ends = {"sender": sender, "receiver": local, "partitioner": SinglePartitioner("a")}

        async def participate():
            async with Exchange("x", **ends) as aligned:
                await aligned.watermark(1)
                await anext(aligned)

        with anyio.fail_after(5):
            assert not await cancelled_at(participate(), wait)
        async with Exchange("x", **ends, epoch=1):
            pass
