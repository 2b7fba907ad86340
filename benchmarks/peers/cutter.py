"""A TCP proxy that cuts every connection after a random number of bytes."""

from __future__ import annotations

import random
import select
import socket
import struct
import threading
from contextlib import ExitStack, suppress

from benchmarks.child import Link

CHUNK_BYTES = 256 * 1024
HANDSHAKE_BYTES = 200
"""A cut after less than this many bytes hits the handshake."""
HANDSHAKE_SHARE = 0.05
"""The fraction of connections that are cut that early."""
RESET_SHARE = 0.5
"""The fraction of cuts that are resets; the others are an orderly close of both directions."""
RESET_ON_CLOSE = struct.pack("ii", 1, 0)


class Cutter:
    """Proxies connections to ``target``, and cuts each while ``bytes_between`` is set.

    ``seed`` decides when. Bytes towards the target are counted; those after the cut are lost.
    """

    def __init__(self, target: tuple[str, int], seed: int) -> None:
        self.cuts = 0
        self.bytes_between: float | None = None
        """Mean number of bytes before a connection is cut; ``None``: never."""
        self._target = target
        self._rng = random.Random(seed)
        self._lock = threading.Lock()
        self._listener = socket.create_server(("127.0.0.1", 0))
        threading.Thread(target=self._accept, daemon=True).start()

    @property
    def address(self) -> str:
        """Where to connect instead of the target."""
        host, port = self._listener.getsockname()
        return f"{host}:{port}"

    def _accept(self) -> None:
        while True:
            client, _ = self._listener.accept()
            threading.Thread(target=self._serve, args=(client,), daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with ExitStack() as stack:
            stack.enter_context(client)
            server = stack.enter_context(socket.create_connection(self._target))
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            # A connection that ended in any other way was not cut here.
            with suppress(OSError):
                if self._forward(client, server):
                    self._cut(client, server)

    def _forward(self, client: socket.socket, server: socket.socket) -> bool:
        """Copy both ways; ``True`` when it is time for the cut, ``False`` when both ends closed.

        One thread does both directions. It cannot get stuck: both ends always read.
        """
        mean_bytes, left = self.bytes_between, self._bytes_until_cut()
        into = memoryview(bytearray(CHUNK_BYTES))
        open_ends = [client, server]
        while open_ends:
            for source in select.select(open_ends, [], [])[0]:
                sink = server if source is client else client
                count = source.recv_into(into)
                if count == 0:
                    sink.shutdown(socket.SHUT_WR)
                    open_ends.remove(source)
                    continue
                if mean_bytes != self.bytes_between:  # the setting changed
                    mean_bytes, left = self.bytes_between, self._bytes_until_cut()
                if source is server or left is None:
                    sink.sendall(into[:count])
                    continue
                sink.sendall(into[: min(count, left)])
                left -= count
                if left <= 0:
                    return True
        return False

    def _bytes_until_cut(self) -> int | None:
        with self._lock:
            if self.bytes_between is None:
                return None
            if self._rng.random() < HANDSHAKE_SHARE:
                return self._rng.randint(1, HANDSHAKE_BYTES)
            return self._rng.randint(1, round(2 * self.bytes_between))

    def _cut(self, client: socket.socket, server: socket.socket) -> None:
        with self._lock:
            self.cuts += 1
            reset = self._rng.random() < RESET_SHARE
        for end in (client, server):
            if reset:
                end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_ON_CLOSE)
            else:
                end.shutdown(socket.SHUT_WR)
            end.close()


def proxies(link: Link, *, targets: list[str], seed: int) -> None:
    """Run one cutter per target; each request sets the mean distance and returns the cut counts."""
    cutters = []
    for number, target in enumerate(targets):
        host, port = target.rsplit(":", 1)
        cutters.append(Cutter((host, int(port)), seed + number))
    link.report(addresses=[cutter.address for cutter in cutters])
    while request := link.receive():
        link.report(cuts=[cutter.cuts for cutter in cutters])
        for cutter in cutters:
            cutter.cuts = 0
            cutter.bytes_between = request["bytes_between"]
