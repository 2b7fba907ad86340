"""A minimal S3 server for the object store, with fault injection."""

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

    ``faults`` apply to the next PUT requests: ``throttled``, ``conflict``, or ``unanswered``, which
    stores the object and closes the connection without a response. ``resets`` gives for the next
    requests of any kind whether the connection is reset ``before`` or ``after`` the request is
    applied, or not at all (None). Without ``has_conditions``, it refuses conditional writes.
    """

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.objects = {}
        self.faults = []
        self.resets = []
        self.signatures = []
        self.has_conditions = True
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
            self.server.signatures.append(self.headers["Authorization"])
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
            fault = server.faults.pop(0) if server.faults else None
            if fault == "throttled":
                return self.respond(503)
            if fault == "conflict":
                return self.respond(409)
            if "If-None-Match" in self.headers and not server.has_conditions:
                return self.respond(501)
            if self.headers["If-None-Match"] == "*" and self.name in server.objects:
                return self.respond(412)
            server.objects[self.name] = content
        if fault == "unanswered":
            self.close_connection = True
            return None
        return self.respond(200)

    def do_GET(self):
        url = urlsplit(self.path)
        if "list-type" in url.query:
            prefix = parse_qs(url.query).get("prefix", [""])[0]
            found = {n: c for n, c in self.server.objects.items() if n.startswith(prefix)}
            entries = "".join(_ENTRY.format(name, len(content)) for name, content in found.items())
            return self.respond(200, f"<ListBucketResult>{entries}</ListBucketResult>".encode())
        content = self.server.objects.get(self.name)
        if content is None:
            return self.respond(404)
        if "Range" not in self.headers:
            return self.respond(200, content)
        first, last = self.headers["Range"].removeprefix("bytes=").split("-")
        part = content[int(first) : int(last or len(content)) + 1]
        stop = int(first) + len(part)
        return self.respond(206, part, f"bytes {first}-{stop - 1}/{len(content)}")

    def do_POST(self):
        """Objects are deleted several at a time."""
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        deleted = ""
        for name in re.findall("<Key>(.*?)</Key>", body):
            self.server.objects.pop(name, None)
            deleted += f"<Deleted><Key>{name}</Key></Deleted>"
        self.respond(200, f"<DeleteResult>{deleted}</DeleteResult>".encode())

    def respond(self, status, content=b"", content_range=None):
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
        """Disable request logging."""
