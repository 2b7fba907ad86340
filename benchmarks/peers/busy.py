"""Streams, fetches and barriers of Laminar and Arrow Flight, beside a thread that runs Python.

Each contest has a server and a client. The server reports its address, and the client that it is
ready. On request, the client works for a fixed time and reports its result.
"""

from __future__ import annotations

import mmap
import pickle
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from itertools import count, cycle
from pathlib import Path
from threading import Thread
from typing import Any

import anyio
import anyio.to_thread
import numpy as np
import pyarrow as pa
from pyarrow import flight

import laminar
from benchmarks.child import Link
from benchmarks.errors import ChildError
from benchmarks.peers.laminar import CONFIG
from benchmarks.workload import check_last, stream_batches

STREAM_ROWS = 10_000
WARM_BATCHES = 64
PARTITIONS, PARTITION_ROWS = 32, 128 << 10
FLIGHT_BATCH_ROWS = 32 << 10
HOST_THREADS = 4
MIB = 1 << 20


@dataclass(frozen=True)
class Side:
    """The settings of one process."""

    seconds: float
    certificates: str | None = None
    """The folder of the certificates; ``None`` without TLS."""
    counter: str | None = None
    """The file in which a busy thread counts its rounds; ``None`` without such a thread."""
    interval_s: float | None = None
    shortens: bool = True
    large_records: bool = True

    def start_busy_thread(self) -> None:
        if self.interval_s is not None:
            sys.setswitchinterval(self.interval_s)
        if self.counter is not None:
            Thread(target=_count_rounds, args=[self.counter], daemon=True).start()

    def config(self, node: str) -> laminar.ShuffleConfig:
        config = replace(CONFIG, shorten_switch_interval=self.shortens)
        if self.certificates is None:
            return config
        names = f"{node}.pem", f"{node}-key.pem", "authority.pem"
        files = [str(Path(self.certificates, name)) for name in names]
        return replace(config, tls=laminar.TlsConfig(*files, large_records=self.large_records))

    def node(self, name: str, *seeds: str) -> laminar.BlockingNode:
        return laminar.connect(laminar.NodeConfig(name, seeds=seeds, shuffle=self.config(name)))

    def flight_server(self, kind: type[flight.FlightServerBase]) -> flight.FlightServerBase:
        if self.certificates is None:
            return kind("grpc+tcp://127.0.0.1:0")
        pair = [Path(self.certificates, name).read_bytes() for name in ("host.pem", "host-key.pem")]
        return kind("grpc+tls://127.0.0.1:0", tls_certificates=[pair])

    def flight_client(self, port: int) -> flight.FlightClient:
        if self.certificates is None:
            return flight.connect(f"grpc+tcp://127.0.0.1:{port}")
        trusted = Path(self.certificates, "host.pem").read_bytes()
        address = f"grpc+tls://127.0.0.1:{port}"
        return flight.connect(address, tls_root_certs=trusted, override_hostname="localhost")

    def turns(self) -> Iterator[int]:
        """Count from 0 until the time of a trial is over."""
        deadline = time.monotonic() + self.seconds
        for turn in count():
            if time.monotonic() > deadline:
                return
            yield turn


def _round() -> None:
    sum(number * number for number in range(10_000))


def _count_rounds(path: str) -> None:
    with Path(path).open("r+b") as file:
        counter = memoryview(mmap.mmap(file.fileno(), 0)).cast("Q")
    while True:
        _round()
        counter[0] += 1


def _await_start(link: Link, side: Side) -> None:
    side.start_busy_thread()
    link.report(ready=True)
    link.receive()


# -- streams: the server's result completes the client's -------------------------------------------


def _report_received(
    link: Link, sent: list[pa.RecordBatch], batches: int, last: pa.RecordBatch
) -> None:
    ended = time.monotonic()
    check_last(sent, batches - WARM_BATCHES, last)
    link.report(ended=ended, received=batches - WARM_BATCHES)


def laminar_stream_server(link: Link, **options: Any) -> None:
    side, sent = Side(**options), stream_batches(STREAM_ROWS)

    async def main() -> None:
        async with laminar.ShuffleReceiver.bind("b", config=side.config("b")) as receiver:
            link.report(address=receiver.local_addr)
            batches = 0
            while isinstance(message := (await receiver.recv())[1], laminar.Data):
                batches, last = batches + 1, message.batch
                if batches == WARM_BATCHES:
                    side.start_busy_thread()
            _report_received(link, sent, batches, last)
            await anyio.to_thread.run_sync(link.receive)

    anyio.run(main)


def laminar_stream_client(link: Link, *, address: str, **options: Any) -> None:
    side, batches = Side(**options), stream_batches(STREAM_ROWS)

    async def main() -> None:
        async with laminar.ShuffleSender("a", config=side.config("a")) as sender:
            sender.register_peer("b", address)
            for turn in range(WARM_BATCHES):
                await sender.send_to("b", laminar.Data(batches[turn % len(batches)]))
            await sender.flush()
            await anyio.to_thread.run_sync(_await_start, link, side)
            started = time.monotonic()
            for turn in side.turns():
                await sender.send_to("b", laminar.Data(batches[turn % len(batches)]))
            await sender.send_to("b", laminar.End())
            await sender.flush()
            link.report(started=started, sent=turn + 1)

    anyio.run(main)


def flight_stream_server(link: Link, **options: Any) -> None:
    side, sent = Side(**options), stream_batches(STREAM_ROWS)

    class Server(flight.FlightServerBase):
        def do_put(self, context: Any, descriptor: Any, reader: Any, writer: Any) -> None:
            batches = 0
            for chunk in reader:
                batches, last = batches + 1, chunk.data
                if batches == WARM_BATCHES:
                    side.start_busy_thread()
                    writer.write(pa.py_buffer(b"warm"))
            _report_received(link, sent, batches, last)

    with side.flight_server(Server) as server:
        link.report(address=server.port)
        link.receive()


def flight_stream_client(link: Link, *, address: int, **options: Any) -> None:
    side, batches = Side(**options), stream_batches(STREAM_ROWS)
    with side.flight_client(address) as client:
        writer, replies = client.do_put(flight.FlightDescriptor.for_path("x"), batches[0].schema)
        for turn in range(WARM_BATCHES):
            writer.write_batch(batches[turn % len(batches)])
        replies.read()
        _await_start(link, side)
        started = time.monotonic()
        for turn in side.turns():
            writer.write_batch(batches[turn % len(batches)])
        writer.close()
        link.report(started=started, sent=turn + 1)


# -- fetches ---------------------------------------------------------------------------------------


def _partitions() -> list[pa.Table]:
    rng = np.random.default_rng(7)
    return [
        pa.table({name: rng.integers(0, 1 << 40, PARTITION_ROWS) for name in "abcd"})
        for _ in range(PARTITIONS)
    ]


def _measure_reads(link: Link, side: Side, read: Callable[[int], pa.Table]) -> None:
    """Read in an order without a stride, so that nothing is read ahead."""
    expected = _partitions()
    order = np.random.default_rng(1).permutation(PARTITIONS).tolist()
    if not all(read(partition).equals(expected[partition]) for partition in order):
        raise ChildError("a partition has other rows than were written")
    _await_start(link, side)
    started, rows, reads = time.monotonic(), 0, 0
    for _, partition in zip(side.turns(), cycle(order), strict=False):
        table = read(partition)
        rows, reads = rows + len(table), reads + 1
    seconds = time.monotonic() - started
    if rows != reads * PARTITION_ROWS or not table.equals(expected[partition]):
        raise ChildError("a timed read has other rows than were written")
    link.report(value=reads * expected[0].nbytes / MIB / seconds)


def _serve(link: Link, side: Side, **address: Any) -> None:
    """The busy thread starts on request, so that it does not slow down the client's warm-up."""
    link.report(**address)
    link.receive()
    side.start_busy_thread()
    link.receive()


def laminar_fetch_server(link: Link, **options: Any) -> None:
    side, numbers = Side(**options), np.repeat(np.arange(PARTITIONS), PARTITION_ROWS)
    with side.node("b") as node:
        rows = pa.concat_tables(_partitions())
        output = node.write_shuffle("s", rows, partition=numbers, partitions=PARTITIONS)
        _serve(link, side, address=node.local_addr, handle=pickle.dumps(output).hex())


def laminar_fetch_client(link: Link, *, address: str, handle: str, **options: Any) -> None:
    side, output = Side(**options), pickle.loads(bytes.fromhex(handle))
    with side.node("a", address) as node:
        node.ready(2)
        _measure_reads(link, side, lambda number: node.read_shuffle(output, number).read_all())


def flight_fetch_server(link: Link, **options: Any) -> None:
    side = Side(**options)
    tables = [pa.Table.from_batches(table.to_batches(FLIGHT_BATCH_ROWS)) for table in _partitions()]

    class Server(flight.FlightServerBase):
        def do_get(self, context: Any, ticket: Any) -> Any:
            return flight.RecordBatchStream(tables[int(ticket.ticket)])

    with side.flight_server(Server) as server:
        _serve(link, side, address=server.port)


def flight_fetch_client(link: Link, *, address: int, **options: Any) -> None:
    side = Side(**options)
    with side.flight_client(address) as client:
        _measure_reads(
            link, side, lambda number: client.do_get(flight.Ticket(b"%d" % number)).read_all()
        )


# -- barriers --------------------------------------------------------------------------------------


def _align(node: laminar.BlockingNode, barriers: int, start: Callable[[], None]) -> list[float]:
    """The seconds from sending each barrier until it is aligned."""
    times = []
    with node.exchange("x", laminar.HashPartitioner(["a"], node.ready(2))) as exchange:
        for number in range(1, barriers + 2):
            began, barrier = time.monotonic(), laminar.CheckpointBarrier(number)
            exchange.barrier(barrier)
            if next(exchange)[1].barrier != barrier:
                raise ChildError(f"barrier {number} was not the next message")
            times.append(time.monotonic() - began)
            if number == 1:
                start()
        exchange.end()
        list(exchange)
    return times[1:]


def _barrier_count(side: Side) -> int:
    return round(100 * side.seconds)


def laminar_barrier_server(link: Link, **options: Any) -> None:
    side = Side(**options)
    with side.node("b") as node:
        link.report(address=node.local_addr)
        _align(node, _barrier_count(side), lambda: _start_on_request(link, side))


def _start_on_request(link: Link, side: Side) -> None:
    link.receive()
    side.start_busy_thread()


def laminar_barrier_client(link: Link, *, address: str, **options: Any) -> None:
    side = Side(**options)
    with side.node("a", address) as node:
        times = _align(node, _barrier_count(side), lambda: _await_start(link, side))
        link.report(value=statistics.median(times) * 1000)


# -- the host's threads ----------------------------------------------------------------------------


def _measure_rounds(link: Link, side: Side) -> None:
    def work(_: int) -> int:
        return sum(1 for _ in side.turns() if _round() is None)

    _await_start(link, side)
    with ThreadPoolExecutor(HOST_THREADS) as threads:
        link.report(value=sum(threads.map(work, range(HOST_THREADS))) / side.seconds)


def laminar_host_server(link: Link, **options: Any) -> None:
    side = Side(**options)
    with side.node("b") as node:
        output = node.write_shuffle("s", stream_batches(STREAM_ROWS)[0])
        _serve(link, side, address=node.local_addr, handle=pickle.dumps(output).hex())


def laminar_host_client(link: Link, *, address: str, handle: str, **options: Any) -> None:
    """One read opens a connection, which then stays idle."""
    side = Side(**options)
    with side.node("a", address) as node:
        node.ready(2)
        node.read_shuffle(pickle.loads(bytes.fromhex(handle))).read_all()
        _measure_rounds(link, side)


def python_host_server(link: Link, **options: Any) -> None:
    _serve(link, Side(**options))


def python_host_client(link: Link, **options: Any) -> None:
    _measure_rounds(link, Side(**options))
