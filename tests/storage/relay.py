"""A relay in front of an HTTP server, which records, delays and refuses requests."""

import socket
import struct
import threading
import time
from contextlib import suppress
from socketserver import StreamRequestHandler, ThreadingTCPServer
from typing import NamedTuple

RESET, CUT, LOST = "reset", "cut", "lost"
"""Reset the connection instead of the request, within the response, or instead of the response."""


class Request(NamedTuple):
    method: str
    target: str
    headers: dict
    body: bytes = b""

    @property
    def is_listing(self):
        return "list-type=" in self.target


class Relay(ThreadingTCPServer):
    """``intercept(request)`` returns None, a status and a body, ``RESET``, ``CUT`` or ``LOST``.

    It may also return another request, to be sent instead.
    """

    daemon_threads, request_queue_size = True, 256

    def __init__(self, upstream, delay_s=0.0):
        super().__init__(("127.0.0.1", 0), _Connection)
        host, port = upstream.split(":")
        self.upstream, self.delay_s = (host, int(port)), delay_s
        self.url = f"http://127.0.0.1:{self.server_address[1]}"
        self.requests, self.intercept = [], lambda request: None

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()
        return self

    def __exit__(self, *error):
        self.shutdown()
        self.server_close()


class _Connection(StreamRequestHandler):
    disable_nagle_algorithm, fault = True, None

    def handle(self):
        with socket.create_connection(self.server.upstream) as upstream, suppress(OSError):
            upstream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            responses = threading.Thread(target=self._respond, args=(upstream,), daemon=True)
            responses.start()
            try:
                while self._relay(upstream):
                    pass
            finally:
                upstream.shutdown(socket.SHUT_RDWR)
                responses.join()

    def _relay(self, upstream):
        lines = []
        while (line := self.rfile.readline()).strip():
            lines.append(line.decode())
        if not line:
            return False
        headers = (it.split(":", 1) for it in lines[1:])
        request = Request(*lines[0].split()[:2], {a.lower(): b.strip() for a, b in headers})
        if "expect" in request.headers:  # it costs a round trip
            lines = [line for line in lines if not line.lower().startswith("expect:")]
            time.sleep(self.server.delay_s)
            self.request.sendall(b"HTTP/1.1 100 Continue\r\n\r\n")
        body = self.rfile.read(int(request.headers.get("content-length", 0)))
        if "chunked" in request.headers.get("transfer-encoding", ""):
            body = b"".join(self._chunks())
        self.server.requests.append(request)
        time.sleep(self.server.delay_s)
        action = self.server.intercept(request._replace(body=body))
        if isinstance(action, Request):
            lines = [f"{action.method} {action.target} HTTP/1.1\r\n"]
            lines += [f"{name}: {value}\r\n" for name, value in action.headers.items()]
            action = None
        if action == RESET:
            return self._reset()
        if action in (None, CUT, LOST):
            self.fault = action
            upstream.sendall("".join(lines).encode() + b"\r\n")
            upstream.sendall(body)
        else:
            head = f"HTTP/1.1 {action[0]}\r\nContent-Length: {len(action[1])}\r\n\r\n"
            self.request.sendall(head.encode() + action[1] * (request.method != "HEAD"))
        return True

    def _chunks(self):
        size = None
        while size != 0:
            size = int(line := self.rfile.readline() or b"0", 16)
            yield line + self.rfile.read(size + 2)

    def _respond(self, upstream):
        buffer = memoryview(bytearray(1 << 20))
        with suppress(OSError):  # the client has gone
            while size := upstream.recv_into(buffer):
                fault = self.fault  # the next request may arrive as soon as this is sent
                self.request.sendall(buffer[: {None: size, CUT: size - 1, LOST: 0}[fault]])
                if fault:
                    break
            self._reset()

    def _reset(self):
        self.request.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.request.shutdown(socket.SHUT_RD)
        return False
