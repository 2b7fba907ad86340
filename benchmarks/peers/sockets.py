"""The plain loop: how fast Python moves batches over a socket that does nothing else.

Batches go to ``sendmsg`` as they lie in memory, and come into a new buffer each, which pyarrow
decodes. There is no window, no second channel, no resume and no authentication: what they cost is
the difference.
"""

from __future__ import annotations

import io
import socket
import struct
import time
from typing import cast

import pyarrow as pa

from benchmarks.child import Link
from benchmarks.workload import check_last, stream_batches

LENGTH = struct.Struct("<Q")


def stream_receiver(link: Link, *, rows: int, warm: int, count: int) -> None:
    """Receive ``warm`` and then ``count`` batches and count their rows."""
    schema = stream_batches(1)[0].schema
    with socket.create_server(("127.0.0.1", 0)) as server:
        link.report(address=server.getsockname()[1])
        connection, _ = server.accept()
    with connection:
        _receive(connection, schema, warm * rows)
        link.report(warm=True)
        last, ended = _receive(connection, schema, count * rows), time.monotonic()
        check_last(stream_batches(rows), count, last)
        link.report(ended=ended)


def _receive(connection: socket.socket, schema: pa.Schema, rows: int) -> pa.RecordBatch:
    length, seen = memoryview(bytearray(LENGTH.size)), 0
    while seen < rows:
        _fill(connection, length)
        body = pa.allocate_buffer(*LENGTH.unpack(length))
        _fill(connection, memoryview(body).cast("B"))
        batch = pa.ipc.read_record_batch(body, schema)
        seen += batch.num_rows
    return batch


def _fill(connection: socket.socket, buffer: memoryview) -> None:
    while buffer:
        count = connection.recv_into(buffer)
        if not count:
            raise EOFError("the sender is gone")
        buffer = buffer[count:]


def stream_sender(link: Link, *, address: int, rows: int, warm: int, count: int) -> None:
    """Encode and send ``warm`` and, on request, ``count`` batches."""
    batches = stream_batches(rows)
    sink = _Sink()
    writer = pa.ipc.new_stream(pa.PythonFile(cast(io.IOBase, sink), "w"), batches[0].schema)
    writer.write_batch(batches[0])  # the schema comes with the first one; the receiver has it
    with socket.create_connection(("127.0.0.1", address)) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

        def send(count: int) -> None:
            for turn in range(count):
                sink.written.clear()
                writer.write_batch(batches[turn % len(batches)])
                length = LENGTH.pack(sum(map(len, sink.written)))
                _send(connection, [length, *sink.written])

        send(warm)
        link.report(ready=True)
        link.receive()
        link.report(started=time.monotonic())
        send(count)
        link.receive()


def _send(connection: socket.socket, buffers: list[bytes | pa.Buffer]) -> None:
    pending = [memoryview(buffer).cast("B") for buffer in buffers]
    while pending:
        sent = connection.sendmsg(pending)
        while pending and sent >= len(pending[0]):
            sent -= len(pending.pop(0))
        if sent:
            pending[0] = pending[0][sent:]


class _Sink:
    """A file that keeps the buffers written to it."""

    closed = False

    def __init__(self) -> None:
        self.written: list[bytes | pa.Buffer] = []
        self.write = self.written.append

    def flush(self) -> None:
        """Nothing is buffered."""

    def close(self) -> None:
        self.closed = True
