"""Each blocking call that waits for a peer ends at its ``timeout_s``, or at an interrupt."""

import socket
import sys
import threading
from contextlib import ExitStack, contextmanager
from itertools import count

import anyio
import pyarrow as pa
import pytest

import laminar
from laminar import CheckpointBarrier, ConfigError, NodeConfig, ShuffleConfig, SinglePartitioner
from laminar.arrow.buffer.spill import SpillFile
from laminar.support.interrupts import passes_interrupts
from laminar.support.loop_thread import Call, LoopThread, Reply, result_of
from tests.embedding.signals import INTERRUPTS, interrupt, interrupted_by

ROWS = pa.table({"k": range(100_000)})
CONFIG = ShuffleConfig(
    window_bytes=64 << 10, target_frame_bytes=8 << 10, coalesce_bytes=1, control_frames_max=8
)


@pytest.fixture(scope="module")
def remote_output():
    with laminar.connect(NodeConfig("b")) as node:
        return node.write_shuffle("s", ROWS)


@contextmanager
def node_with_silent_peer():
    """Node ``a``, whose peer ``b`` accepts connections and never answers."""
    with socket.create_server(("127.0.0.1", 0)) as silent, ExitStack() as stack:
        peers = {"b": f"127.0.0.1:{silent.getsockname()[1]}"}
        node = laminar.connect(NodeConfig("a", peers=peers, shuffle=CONFIG)).__enter__()
        stack.callback(node.__exit__, ValueError, ValueError("do not flush"), None)
        yield node


def to_b(node, **timeout):
    return node.exchange("x", SinglePartitioner("b"), inputs=["a"], **timeout)


def receive(node, _, **timeout):
    with node.exchange("x", SinglePartitioner("a"), inputs=["b"], **timeout) as exchange:
        next(exchange)


def send_watermarks(node, _, **timeout):
    with to_b(node) as exchange:
        for timestamp in count():
            exchange.watermark(timestamp, **timeout)


def send_barriers(node, _, **timeout):
    with to_b(node, **timeout) as exchange:
        for number in count(1):
            exchange.barrier(CheckpointBarrier(number))


def flush(node, _, **timeout):
    to_b(node).send(ROWS.slice(0, 1))
    node.flush(**timeout)


def insert(node, _, **timeout):
    with node.shuffle("s", gather="b", nodes=["a", "b"], **timeout) as shuffle:
        shuffle.insert(ROWS)


def finish(node, _, **timeout):
    with node.shuffle("s", by="k", nodes=["a", "b"]) as shuffle:
        shuffle.finish(**timeout)


def watch_members(node, _, **timeout):
    with node.watch_members(**timeout) as changes:
        list(changes)


def watch_kv(node, _, **timeout):
    with node.kv.watch("unused", **timeout) as changes:
        next(changes)


def read(node, output, **timeout):
    with node.read_shuffle(output, **timeout) as reader:
        reader.read_all()


WAITS = {
    "ready": lambda node, _, **timeout: node.ready(3, **timeout),
    "send": lambda node, _, **timeout: to_b(node).send(ROWS, **timeout),
    "send_stream": lambda node, _, **timeout: to_b(node, **timeout).send(ROWS.to_reader()),
    "copy": lambda node, output, **timeout: node.copy_output(output, **timeout),
    "merge": lambda node, output, **timeout: node.merge_outputs([output], **timeout),
    "call": lambda node, _, **timeout: node.call(lambda node: node.ready(3), **timeout),
} | {
    wait.__name__: wait
    for wait in (
        receive,
        send_watermarks,
        send_barriers,
        flush,
        insert,
        finish,
        watch_members,
        watch_kv,
        read,
    )
}


def assert_idle_and_usable(node):
    """No call still runs, and the node holds no rows."""

    async def wait_for_other_calls(_):
        def calls():
            return [task for task in anyio.get_running_tasks() if task.name.endswith("Call._run")]

        while len(calls()) > 2:  # noqa: ASYNC110 - those are the node's block, and this call
            await anyio.sleep(0.001)
        return len(calls())

    assert node.call(wait_for_other_calls, timeout_s=20) == 2
    assert node._retained.store.list_outputs(None) == []
    rows = ROWS.slice(0, 10)
    assert node.read_shuffle(node.write_shuffle("later", rows)).read_all() == rows


@pytest.mark.slow
@pytest.mark.parametrize("name", WAITS)
def test_a_wait_ends_at_its_timeout(name, remote_output):
    with node_with_silent_peer() as node:
        with pytest.raises(TimeoutError, match=r"has waited timeout_s \(0.05 s\) for"):
            WAITS[name](node, remote_output, timeout_s=0.05)
        assert_idle_and_usable(node)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "make_error"),
    [
        pytest.param(name, make, marks=[] if kind in (0, number % 6) else [pytest.mark.nightly])
        for number, name in enumerate(WAITS)
        for kind, make in enumerate(INTERRUPTS)
    ],
)
def test_an_interrupt_reaches_the_caller_and_cancels_the_wait(
    name, make_error, remote_output, monkeypatch
):
    def wait_or_interrupt(reply, timeout_s=float("inf")):
        is_main = threading.current_thread() is threading.main_thread()
        if is_main and not real_wait(reply, 0.05):
            patch.undo()
            interrupt()
        return real_wait(reply, timeout_s)

    real_wait = Reply.wait
    with node_with_silent_peer() as node, monkeypatch.context() as patch:
        patch.setattr(Reply, "wait", wait_or_interrupt)
        with interrupted_by(make_error()):
            WAITS[name](node, remote_output)
        assert_idle_and_usable(node)


@pytest.mark.parametrize("name", sorted(WAITS.keys() - {"ready"}))
def test_an_invalid_timeout_is_refused(name, remote_output):
    with node_with_silent_peer() as node, pytest.raises(ConfigError, match="timeout_s must be"):
        WAITS[name](node, remote_output, timeout_s="1")
    with node_with_silent_peer() as node, pytest.raises(ConfigError, match="more than 0 seconds"):
        WAITS[name](node, remote_output, timeout_s=0)


def test_iteration_continues_after_a_timeout_but_a_send_fails_its_exchange():
    with laminar.connect(NodeConfig("a", shuffle=CONFIG)) as node:
        exchange = node.exchange("x", SinglePartitioner("a"), timeout_s=0.05)
        with pytest.raises(TimeoutError, match="a message of exchange 'x'"):
            next(exchange)
        exchange.send(ROWS.slice(0, 3), timeout_s=30)
        exchange._timeout_s = 30
        assert next(exchange)[1].batch["k"].to_pylist() == [0, 1, 2]
        with pytest.raises(TimeoutError, match="consumers of exchange 'x'"):
            exchange.send(pa.concat_tables([ROWS] * 4), timeout_s=0.05)
        with pytest.raises(TimeoutError, match="consumers of exchange 'x'"):
            list(exchange)


def test_a_reader_raises_the_interrupt_that_an_engine_has_replaced(remote_output, monkeypatch):
    with (
        node_with_silent_peer() as node,
        interrupted_by(INTERRUPTS[1]()),
        node.read_shuffle(remote_output) as reader,
    ):
        monkeypatch.setattr(Reply, "wait", lambda *_: (monkeypatch.undo(), interrupt()))
        pa.RecordBatchReader.from_stream(reader).read_all()


@pytest.mark.parametrize("make_error", INTERRUPTS)
def test_an_interrupted_write_to_disk_is_no_disk_failure(make_error, tmp_path, monkeypatch):
    folders = [tmp_path / "first", tmp_path / "second"]
    for folder in folders:
        folder.mkdir()
    with laminar.connect(NodeConfig("a")) as node:
        with monkeypatch.context() as patch, interrupted_by(make_error()):
            patch.setattr("os.pwrite", lambda *_: (patch.undo(), interrupt()))
            node.write_shuffle("s", ROWS, memory_limit=0, spill_dir=folders)
        assert_idle_and_usable(node)


def test_an_interrupted_read_from_disk_is_no_lost_output(monkeypatch):
    with laminar.connect(NodeConfig("a")) as node:
        output = node.write_shuffle("s", ROWS, memory_limit=0)
        with monkeypatch.context() as patch, interrupted_by(TimeoutError()):
            patch.setattr(SpillFile, "read_cached", lambda *_: None)
            patch.setattr("os.preadv", lambda *_: interrupt())
            node.read_shuffle(output).read_all()
        assert node.read_shuffle(output).read_all() == ROWS


def test_an_interrupted_decoding_is_no_invalid_data(monkeypatch):
    with laminar.connect(NodeConfig("a")) as node:
        output = node.write_shuffle("s", ROWS)
        with interrupted_by(TimeoutError()), node.read_shuffle(output) as rows:
            monkeypatch.setattr(pa.ipc, "read_record_batch", lambda *_: interrupt())
            rows.read_all()


@pytest.mark.parametrize("use_uvloop", [False, True])
def test_an_interrupt_at_any_line_of_a_call_reaches_the_caller(use_uvloop):
    """A trace function gets the frame that it interrupts, as a signal handler does."""
    unreleased = []

    async def acquire():
        await anyio.lowlevel.checkpoint()
        unreleased.append(token := object())
        return token

    async def release(token):
        unreleased.remove(token)

    def trace(frame, event, _):
        if event == "line" and next(lines) == line and frame.f_code.co_name != "result":
            raised.append(TimeoutError())
            raise raised[0]
        return trace

    with LoopThread("test", "test", use_uvloop=use_uvloop) as thread:
        for line in count():  # noqa: B007 - trace() reads it
            lines, raised, caught = count(), [], []
            call, outer_trace = Call(thread, acquire, undo=release), sys.gettrace()
            sys.settrace(trace)
            try:
                result_of(call)
            except TimeoutError as error:
                caught.append(error)
            finally:
                sys.settrace(outer_trace)
            assert caught == raised
            call.cancel()
            assert call.wait(20)
            while unreleased:
                thread.call(anyio.sleep, 0.001)
            if not raised:
                break
    assert line > 15


def test_only_an_interrupt_of_this_call_replaces_its_error():
    @passes_interrupts
    def translate(function):
        try:
            function()
        except OSError as error:
            raise ConfigError("translated") from error

    def fail():
        raise TimeoutError

    with interrupted_by(TimeoutError()):
        translate(interrupt)
    with interrupted_by(TimeoutError()):
        try:
            interrupt()
        finally:
            with pytest.raises(ConfigError, match="translated"):
                translate(fail)
