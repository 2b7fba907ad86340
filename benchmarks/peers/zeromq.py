"""pyzmq PUSH/PULL: Arrow batches, and 32-byte messages blocking and on asyncio."""

from __future__ import annotations

import asyncio
import time

import pyarrow as pa
import zmq
import zmq.asyncio

from benchmarks.child import Link
from benchmarks.errors import ChildError
from benchmarks.workload import SMALL_MESSAGE_BYTES, check_last, stream_batches

COPY_BELOW_BYTES = 65_536
"""pyzmq's own advice: handing a small message over costs more than copying it."""
STREAM_QUEUE_MESSAGES = 1_000
SMALL_QUEUE_MESSAGES = 100_000


def stream_receiver(link: Link, *, rows: int, warm: int, count: int) -> None:
    """Pull ``warm`` and then ``count`` batches and decode each in place."""
    schema = stream_batches(1)[0].schema
    with zmq.Context() as context, context.socket(zmq.PULL) as pull:
        pull.set_hwm(STREAM_QUEUE_MESSAGES)
        link.report(address=pull.bind_to_random_port("tcp://127.0.0.1"))
        _decode(pull, schema, warm * rows)
        link.report(warm=True)
        last, ended = _decode(pull, schema, count * rows), time.monotonic()
        check_last(stream_batches(rows), count, last)
        link.report(ended=ended)


def _decode(pull: zmq.Socket[bytes], schema: pa.Schema, rows: int) -> pa.RecordBatch:
    seen = 0
    while seen < rows:
        body = pa.py_buffer(pull.recv(copy=False).buffer)
        batch = pa.ipc.read_record_batch(body, schema)
        seen += batch.num_rows
    return batch


def stream_sender(link: Link, *, address: int, rows: int, warm: int, count: int) -> None:
    """Encode and push ``warm`` and, on request, ``count`` batches."""
    batches = stream_batches(rows)
    copy = batches[0].nbytes < COPY_BELOW_BYTES
    with zmq.Context() as context, context.socket(zmq.PUSH) as push:
        push.set_hwm(STREAM_QUEUE_MESSAGES)
        push.connect(f"tcp://127.0.0.1:{address}")
        for turn in range(warm):
            push.send(batches[turn % len(batches)].serialize(), copy=copy)
        link.report(ready=True)
        link.receive()
        link.report(started=time.monotonic())
        for turn in range(count):
            push.send(batches[turn % len(batches)].serialize(), copy=copy)
        link.receive()


def small_receiver(link: Link, *, warm: int, count: int) -> None:
    """Pull 32-byte messages with a blocking socket."""
    with zmq.Context() as context, context.socket(zmq.PULL) as pull:
        pull.set_hwm(SMALL_QUEUE_MESSAGES)
        link.report(address=pull.bind_to_random_port("tcp://127.0.0.1"))
        for _ in range(warm):
            pull.recv()
        link.report(warm=True)
        for _ in range(count - 1):
            pull.recv()
        _check_small(pull.recv())
        link.report(ended=time.monotonic())


def _check_small(message: bytes) -> None:
    if message != bytes(SMALL_MESSAGE_BYTES):
        raise ChildError(f"the last message is {message!r}")


def small_sender(link: Link, *, address: int, warm: int, count: int) -> None:
    """Push 32-byte messages with a blocking socket."""
    message = bytes(SMALL_MESSAGE_BYTES)
    with zmq.Context() as context, context.socket(zmq.PUSH) as push:
        push.set_hwm(SMALL_QUEUE_MESSAGES)
        push.connect(f"tcp://127.0.0.1:{address}")
        for _ in range(warm):
            push.send(message)
        link.report(ready=True)
        link.receive()
        link.report(started=time.monotonic())
        for _ in range(count):
            push.send(message)
        link.receive()


def small_asyncio_receiver(link: Link, *, warm: int, count: int) -> None:
    """Pull 32-byte messages with pyzmq's asyncio socket."""

    async def receive() -> None:
        with zmq.asyncio.Context() as context, context.socket(zmq.PULL) as pull:
            pull.set_hwm(SMALL_QUEUE_MESSAGES)
            link.report(address=pull.bind_to_random_port("tcp://127.0.0.1"))
            for _ in range(warm):
                await pull.recv()
            link.report(warm=True)
            for _ in range(count - 1):
                await pull.recv()
            _check_small(await pull.recv())
            link.report(ended=time.monotonic())

    asyncio.run(receive())


def small_asyncio_sender(link: Link, *, address: int, warm: int, count: int) -> None:
    """Push 32-byte messages with pyzmq's asyncio socket."""
    message = bytes(SMALL_MESSAGE_BYTES)

    async def send() -> None:
        with zmq.asyncio.Context() as context, context.socket(zmq.PUSH) as push:
            push.set_hwm(SMALL_QUEUE_MESSAGES)
            push.connect(f"tcp://127.0.0.1:{address}")
            for _ in range(warm):
                await push.send(message)
            link.report(ready=True)
            link.receive()
            link.report(started=time.monotonic())
            for _ in range(count):
                await push.send(message)
            await asyncio.to_thread(link.receive)

    asyncio.run(send())
