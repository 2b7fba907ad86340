"""Arrow Flight DoPut: one stream between the C++ client and server.

gRPC's options (larger HTTP/2 frames, a larger write buffer, its "throughput" target) were tried
one by one and all together; none changed the rate by more than its spread, so all are left unset.
"""

from __future__ import annotations

import threading
import time
from functools import partial
from typing import Any

import pyarrow.flight as flight

from benchmarks.child import Link
from benchmarks.workload import check_last, stream_batches


class CountingServer(flight.FlightServerBase):
    """Reads every put into record batches, counts their rows, and reports when all have arrived."""

    def __init__(self, link: Link, rows: int, warm: int, count: int) -> None:
        super().__init__("grpc+tcp://127.0.0.1:0")
        self._link = link
        self._warm_rows = warm * rows
        self._rows = count * rows
        self._check = partial(check_last, stream_batches(rows), count)
        self.done = threading.Event()

    def do_put(self, context: Any, descriptor: Any, reader: Any, writer: Any) -> None:
        """Serve the one put: count up to the warm-up's rows, then up to the rest."""
        self._count(reader, self._warm_rows)
        self._link.report(warm=True)
        last, ended = self._count(reader, self._rows), time.monotonic()
        self._check(last)
        self._link.report(ended=ended)
        self.done.set()

    @staticmethod
    def _count(reader: Any, rows: int) -> Any:
        seen = 0
        while seen < rows:
            batch = reader.read_chunk().data
            seen += batch.num_rows
        return batch


def stream_receiver(link: Link, *, rows: int, warm: int, count: int) -> None:
    """Serve one put of ``warm`` and then ``count`` batches."""
    with CountingServer(link, rows, warm, count) as server:
        link.report(address=server.port)
        link.receive()


def stream_sender(link: Link, *, address: int, rows: int, warm: int, count: int) -> None:
    """Put ``warm`` and, on request, ``count`` batches."""
    batches = stream_batches(rows)
    with flight.FlightClient(f"grpc+tcp://127.0.0.1:{address}") as client:
        descriptor = flight.FlightDescriptor.for_path("orders")
        writer, _ = client.do_put(descriptor, batches[0].schema)
        for turn in range(warm):
            writer.write_batch(batches[turn % len(batches)])
        link.report(ready=True)
        link.receive()
        link.report(started=time.monotonic())
        for turn in range(count):
            writer.write_batch(batches[turn % len(batches)])
        writer.close()
        link.receive()
