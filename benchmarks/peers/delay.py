"""A TCP proxy that delays all bytes, and limits neither their rate nor how many are in flight."""

from __future__ import annotations

import socket
import time
from contextlib import suppress
from queue import SimpleQueue
from threading import Thread

from benchmarks.child import Link

CHUNK_BYTES = 1 << 20


def proxy(link: Link, *, round_trip_s: float) -> None:
    """Report the address first, because the target may have to advertise it."""
    listener = socket.create_server(("127.0.0.1", 0))
    link.report(address="{}:{}".format(*listener.getsockname()))
    if request := link.receive():
        host, port = request["target"].split(":")
        Thread(
            target=_accept, args=(listener, (host, int(port)), round_trip_s / 2), daemon=True
        ).start()
        link.receive()


def _accept(listener: socket.socket, target: tuple[str, int], delay_s: float) -> None:
    while True:
        ends = listener.accept()[0], socket.create_connection(target)
        for source, sink in (ends, ends[::-1]):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            in_flight: SimpleQueue[tuple[float, bytes]] = SimpleQueue()
            Thread(target=_take, args=(source, in_flight, delay_s), daemon=True).start()
            Thread(target=_deliver, args=(in_flight, sink), daemon=True).start()


def _take(
    source: socket.socket, in_flight: SimpleQueue[tuple[float, bytes]], delay_s: float
) -> None:
    with suppress(OSError):
        while chunk := source.recv(CHUNK_BYTES):
            in_flight.put((time.monotonic() + delay_s, chunk))
    in_flight.put((time.monotonic() + delay_s, b""))


def _deliver(in_flight: SimpleQueue[tuple[float, bytes]], sink: socket.socket) -> None:
    with suppress(OSError):
        while True:
            due, chunk = in_flight.get()
            if (wait_s := due - time.monotonic()) > 0:
                time.sleep(wait_s)
            if not chunk:
                sink.shutdown(socket.SHUT_WR)
                return
            sink.sendall(chunk)
