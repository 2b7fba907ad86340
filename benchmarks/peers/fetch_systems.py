"""Three ways to hold partitioned rows in one process, and to read them in another."""

from __future__ import annotations

import socket
import struct
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from itertools import accumulate, pairwise
from threading import Thread
from typing import Any, NamedTuple, Protocol

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import flight
from xxhash import xxh3_64, xxh3_64_intdigest

import laminar
from benchmarks.errors import ChildError

KEY = "k"
SLICE_BYTES = 256 << 10
STEP_BYTES_MIN, STEP_BYTES_MAX = 8 << 20, 64 << 20
"""A hand-written shuffle sorts enough rows at once for slices of that size, within these limits."""
SEND_BUFFERS_MAX = 1024
"""Linux's ``IOV_MAX``."""
REQUEST, RESPONSE = struct.Struct("I"), struct.Struct("QQ")
"""The plain loop sends a partition number, and gets the size and the checksum of the rows."""

Read = Callable[[Any, int], pa.Table]
"""Takes the result of :meth:`Holder.write`, and a partition. Only one thread uses each."""


class Holder(Protocol):
    address: str

    def write(self, tables: Sequence[pa.Table], partitions: int) -> Any:
        """Replace the held rows with one output for each table; return what a reader needs."""


class LaminarHolder:
    def __init__(self, stack: ExitStack, proxy: str | None, limit_bytes: int) -> None:
        config = laminar.NodeConfig("holder", advertise=proxy)
        self._node = stack.enter_context(laminar.connect(config))
        self.address, self._limit_bytes = self._node.local_addr, limit_bytes

    def write(self, tables: Sequence[pa.Table], partitions: int) -> list[laminar.ShuffleOutput]:
        self._node.drop_shuffle("rows")
        options = {"by": KEY, "partitions": partitions, "memory_limit": self._limit_bytes}
        return [self._node.write_shuffle("rows", table, **options) for table in tables]


def laminar_reads(stack: ExitStack, address: str, is_proxy: bool) -> Iterator[Read]:
    """All threads share a node. Behind a proxy there is none, because gossip needs UDP."""
    read_shuffle = laminar.read_shuffle
    if not is_proxy:
        node = stack.enter_context(laminar.connect(laminar.NodeConfig("reader", seeds=(address,))))
        node.ready(2)
        read_shuffle = node.read_shuffle
    while True:
        yield lambda outputs, partition: read_shuffle(outputs, [partition]).read_all()


class _SliceHolder:
    """The writing side of both hand-written shuffles."""

    def __init__(self) -> None:
        self.slices: dict[int, list[pa.RecordBatch]] = defaultdict(list)

    def write(self, tables: Sequence[pa.Table], partitions: int) -> pa.Schema:
        self.slices.clear()
        step_bytes = min(max(partitions * SLICE_BYTES, STEP_BYTES_MIN), STEP_BYTES_MAX)
        for table in tables:
            for step in table.to_batches(step_bytes * len(table) // table.nbytes):
                numbers = _partition_numbers(step[KEY].to_numpy(), partitions)
                rows = pc.take(step, np.argsort(numbers, kind="stable"), boundscheck=False)
                cuts = accumulate(np.bincount(numbers, minlength=partitions).tolist(), initial=0)
                for partition, (start, stop) in enumerate(pairwise(cuts)):
                    self.slices[partition].append(rows.slice(start, stop - start))
        return tables[0].schema


def _partition_numbers(keys: Any, partitions: int) -> Any:
    """SplitMix64's two multiplications. numpy sorts the narrow result by radix."""
    hashes = keys.view(np.uint64)
    hashes = (hashes ^ (hashes >> 30)) * 0xBF58476D1CE4E5B9
    hashes = (hashes ^ (hashes >> 27)) * 0x94D049BB133111EB
    return ((hashes >> 32) * partitions >> 32).astype(np.min_scalar_type(partitions - 1))


class FlightHolder(_SliceHolder):
    def __init__(self, stack: ExitStack, proxy: str | None, limit_bytes: int) -> None:
        super().__init__()
        slices = self.slices

        class Server(flight.FlightServerBase):
            def do_get(self, context: Any, ticket: Any) -> Any:
                return flight.RecordBatchStream(pa.Table.from_batches(slices[int(ticket.ticket)]))

        self.address = f"127.0.0.1:{stack.enter_context(Server('grpc://127.0.0.1:0')).port}"


def flight_reads(stack: ExitStack, address: str, is_proxy: bool) -> Iterator[Read]:
    """Each thread has a client."""

    def connected() -> Read:
        client = stack.enter_context(flight.connect(f"grpc://{address}"))
        return lambda _, partition: client.do_get(flight.Ticket(b"%d" % partition)).read_all()

    while True:
        yield connected()


class _Buffers(list[Any]):
    """A file for Arrow's writer, which collects its buffers without copying them."""

    closed = False
    write = list.append


class PlainHolder(_SliceHolder):
    def __init__(self, stack: ExitStack, proxy: str | None, limit_bytes: int) -> None:
        super().__init__()
        listener = socket.create_server(("127.0.0.1", 0))
        self.address = "{}:{}".format(*listener.getsockname())
        Thread(target=self._accept, args=[listener], daemon=True).start()

    def _accept(self, listener: socket.socket) -> None:
        while True:
            Thread(target=self._serve, args=[listener.accept()[0]], daemon=True).start()

    def _serve(self, connection: socket.socket) -> None:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        buffers, writer = _Buffers(), None
        while request := connection.recv(REQUEST.size, socket.MSG_WAITALL):
            slices = self.slices[REQUEST.unpack(request)[0]]
            if writer is None:
                writer = pa.ipc.new_stream(buffers, slices[0].schema)
                writer.write_batch(slices[0])  # brings out the schema, which the reader has
                buffers.clear()
            for rows in slices:
                writer.write_batch(rows)
            checksum = xxh3_64()
            for buffer in buffers:
                checksum.update(buffer)
            buffers.insert(0, RESPONSE.pack(sum(map(len, buffers)), checksum.intdigest()))
            for start in range(0, len(buffers), SEND_BUFFERS_MAX):
                connection.sendmsg(buffers[start : start + SEND_BUFFERS_MAX])
            buffers.clear()


def plain_reads(stack: ExitStack, address: str, is_proxy: bool) -> Iterator[Read]:
    """Each thread has a connection."""
    host, port = address.split(":")

    def connected() -> Read:
        connection = stack.enter_context(socket.create_connection((host, int(port))))
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return lambda schema, partition: _plain_read(connection, schema, partition)

    while True:
        yield connected()


def _plain_read(connection: socket.socket, schema: pa.Schema, partition: int) -> pa.Table:
    connection.sendall(REQUEST.pack(partition))
    size, checksum = RESPONSE.unpack(connection.recv(RESPONSE.size, socket.MSG_WAITALL))
    data = pa.allocate_buffer(size)
    connection.recv_into(data, size, socket.MSG_WAITALL)
    if xxh3_64_intdigest(data) != checksum:
        raise ChildError(f"partition {partition} is damaged")
    messages = pa.ipc.MessageReader.open_stream(data)
    rows = pa.Table.from_batches([pa.ipc.read_record_batch(it, schema) for it in messages])
    rows.validate()
    return rows


class System(NamedTuple):
    holder: Callable[[ExitStack, str | None, int], Holder]
    """Takes the address of the proxy through which it is read, if any, and a memory limit."""
    reads: Callable[[ExitStack, str, bool], Iterator[Read]]
    """Yields a function for each reading thread."""


OURS, FLIGHT, PLAIN = "Laminar", "Arrow Flight", "plain loop"
SYSTEMS = {
    OURS: System(LaminarHolder, laminar_reads),
    FLIGHT: System(FlightHolder, flight_reads),
    PLAIN: System(PlainHolder, plain_reads),
}
