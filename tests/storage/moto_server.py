"""S3 emulated by moto, with fault injection."""

import re
import threading
from functools import cached_property
from importlib.util import find_spec
from threading import Event

import botocore.session
import pytest

missing = pytest.mark.skipif(
    find_spec("moto") is None or find_spec("flask") is None,
    reason="NOT TESTED AGAINST S3: no moto (pip install 'moto[s3]' flask flask-cors)",
)

SLOW_DOWN = "503 Slow Down", b"<Error><Code>SlowDown</Code></Error>"
NO_UPLOAD = "404 Not Found", b"<Error><Code>NoSuchUpload</Code></Error>"
"""Moto fails in its own way when it is asked to complete an upload that is gone."""


class MotoServer:
    """A service with the bucket ``lake``, as a context manager that serves it.

    See :meth:`refuse` for failing requests.
    """

    def __init__(self):
        from moto.moto_server.werkzeug_app import DomainDispatcherApplication, create_backend_app
        from werkzeug.serving import WSGIRequestHandler, make_server

        class Quiet(WSGIRequestHandler):
            protocol_version = "HTTP/1.1"

            def log_request(self, *arguments):
                pass

        self._app = DomainDispatcherApplication(create_backend_app)
        self._server = make_server(
            "127.0.0.1", 0, self._serve, threaded=True, request_handler=Quiet
        )
        self._server.daemon_threads = True
        self._lock = threading.Lock()
        self.url = f"http://127.0.0.1:{self._server.server_port}"
        self.authorizations = []
        self.intercept = None
        """Gets a function that applies a write request; returns False to lose the response."""
        self.refuse(0, "")
        self.hold("^$")

    def __enter__(self):
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()
        self.client.create_bucket(Bucket="lake")
        return self

    def __exit__(self, *error):
        self._server.shutdown()
        self._server.server_close()

    def refuse(self, times, pattern, response=SLOW_DOWN):
        """Refuse the next ``times`` requests whose method and address match ``pattern``."""
        self.refusals, self._pattern, self._refusal = times, pattern, response

    def hold(self, pattern):
        """Hold the first matching request until :meth:`release`; its arrival sets ``held``."""
        self._held_pattern, self.held, self.release_held = pattern, Event(), Event()

    def release(self):
        self.release_held.set()

    def _wait(self, request):
        with self._lock:
            if self.held.is_set() or not re.search(self._held_pattern, request):
                return
            self.held.set()
        self.release_held.wait(60)

    def _serve(self, environ, respond):
        request = f"{environ['REQUEST_METHOD']} {environ['PATH_INFO']}?{environ['QUERY_STRING']}"
        with self._lock:
            self.authorizations.append(environ.get("HTTP_AUTHORIZATION", ""))
            refused = self.refusals > 0 and re.search(self._pattern, request) is not None
            self.refusals -= refused
        self._wait(request)
        if self.intercept and environ["REQUEST_METHOD"] not in ("GET", "HEAD"):
            return self._intercepted(environ, respond)
        if not refused:
            return self._app(environ, respond)
        environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0))
        status, body = self._refusal
        respond(status, [("Content-Length", str(len(body)))])
        return [body]

    def _intercepted(self, environ, respond):
        head, body = [], []

        def apply():
            body.extend(self._app(environ, lambda *arguments: head.extend(arguments)))

        if self.intercept(apply):
            respond(*head)
            return body
        respond("500 Internal Server Error", [("Content-Length", "0")])  # as a gateway does
        return []

    @cached_property
    def client(self):
        return botocore.session.get_session().create_client(
            "s3",
            endpoint_url=self.url,
            region_name="us-east-1",
            aws_access_key_id="a",
            aws_secret_access_key="b",
        )

    def objects(self, prefix=""):
        """Names of objects, as every reader sees them."""
        response = self.client.list_objects_v2(Bucket="lake", Prefix=prefix)
        return [entry["Key"].removeprefix(prefix) for entry in response.get("Contents", ())]

    def uploads(self, prefix):
        """Names of unfinished uploads."""
        response = self.client.list_multipart_uploads(Bucket="lake", Prefix=prefix)
        return sorted(entry["Key"] for entry in response.get("Uploads", ()))

    def environment(self, monkeypatch):
        """Have this process, and those it starts, find the service."""
        for name, value in {
            "AWS_ENDPOINT_URL": self.url,
            "AWS_REGION": "us-east-1",
            "AWS_ACCESS_KEY_ID": "a",
            "AWS_SECRET_ACCESS_KEY": "b",
            "AWS_EC2_METADATA_DISABLED": "true",
        }.items():
            monkeypatch.setenv(name, value)
