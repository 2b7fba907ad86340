"""A small S3 server: as much of it as a store needs, and requests that go wrong."""

import re
import socket
import struct
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote, urlsplit

_ENTRY = (
    "<Contents><Key>{}</Key><Size>{}</Size><ETag>1</ETag>"
    "<LastModified>2026-01-01T00:00:00.000Z</LastModified></Contents>"
)


class S3Server(ThreadingHTTPServer):
    """One bucket, as a context manager that serves it.

    ``troubles`` are what happens to the next objects that are put: ``throttled``, ``conflict``, or
    ``unanswered``, which is done, but the connection closes without an answer. ``resets`` says
    for the next requests of any kind whether the connection is reset ``before`` or ``after`` the
    request is applied, or not at all (None).
    """

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.objects = {}
        self.troubles = []
        self.resets = []
        self.lock = threading.Lock()

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()
        return self

    def __exit__(self, *error):
        self.shutdown()
        self.server_close()


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    timeout = 1  # connections are kept, and closing the server waits for them

    @property
    def name(self):
        return unquote(urlsplit(self.path).path).split("/", 2)[2]

    def parse_request(self):
        if not super().parse_request():
            return False
        with self.server.lock:
            self.reset = self.server.resets.pop(0) if self.server.resets else None
        if self.reset == "before":
            self.reset_connection()
        return self.reset != "before"

    def reset_connection(self):
        self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.rfile.close()  # the socket stays open while a file refers to it
        self.connection.close()
        self.close_connection = True

    def do_PUT(self):
        server = self.server
        content = self.rfile.read(int(self.headers["Content-Length"]))
        with server.lock:
            trouble = server.troubles.pop(0) if server.troubles else None
            if trouble == "throttled":
                return self.answer(503)
            if trouble == "conflict":
                return self.answer(409)
            if self.headers["If-None-Match"] == "*" and self.name in server.objects:
                return self.answer(412)
            server.objects[self.name] = content
        if trouble == "unanswered":
            self.close_connection = True
            return None
        return self.answer(200)

    def do_GET(self):
        url = urlsplit(self.path)
        if "list-type" in url.query:
            prefix = parse_qs(url.query).get("prefix", [""])[0]
            found = {n: c for n, c in self.server.objects.items() if n.startswith(prefix)}
            entries = "".join(_ENTRY.format(name, len(content)) for name, content in found.items())
            return self.answer(200, f"<ListBucketResult>{entries}</ListBucketResult>".encode())
        content = self.server.objects.get(self.name)
        if content is None:
            return self.answer(404)
        if "Range" not in self.headers:
            return self.answer(200, content)
        first, last = self.headers["Range"].removeprefix("bytes=").split("-")
        part = content[int(first) : int(last or len(content)) + 1]
        stop = int(first) + len(part)
        return self.answer(206, part, f"bytes {first}-{stop - 1}/{len(content)}")

    def do_POST(self):
        """Objects are deleted several at a time."""
        asked = self.rfile.read(int(self.headers["Content-Length"])).decode()
        deleted = ""
        for name in re.findall("<Key>(.*?)</Key>", asked):
            self.server.objects.pop(name, None)
            deleted += f"<Deleted><Key>{name}</Key></Deleted>"
        self.answer(200, f"<DeleteResult>{deleted}</DeleteResult>".encode())

    def answer(self, status, content=b"", content_range=None):
        if self.reset == "after":
            self.reset_connection()
            return
        self.send_response(status)
        self.send_header("Content-Length", str(len(content)))
        self.send_header("ETag", '"1"')
        self.send_header("Last-Modified", "Thu, 01 Jan 2026 00:00:00 GMT")
        if content_range:
            self.send_header("Content-Range", content_range)
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, *arguments):
        """Say nothing."""
