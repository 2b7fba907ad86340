"""One run of a job: its processes, and the servers that take their operations to its gate."""

import json
import os
import re
import threading
from contextlib import ExitStack, suppress
from socketserver import StreamRequestHandler, ThreadingUnixStreamServer
from urllib.parse import unquote
from uuid import uuid4

import psutil

from tests.histories.gate import Gate, Operation
from tests.histories.launcher import REFUSED
from tests.storage.relay import Relay

REJECTED = "400 Bad Request", b"<Error><Code>InjectedFault</Code></Error>"
"""Laminar would retry a transient error for minutes; ``tests/inputs`` covers those."""


class _HookRequest(StreamRequestHandler):
    def handle(self):
        with suppress(OSError, json.JSONDecodeError):  # the process was killed
            operation = Operation(*json.loads(self.rfile.readline()))
            self.wfile.write(b"y" if self.server.gate.admit(operation) else b"n")


class Run(ExitStack):
    def __init__(self, name, job, world, places):
        super().__init__()
        self.name, self.job = name, job
        self.gate = Gate(saves_progress=job.kind != "stream" and bool(job.resume))
        self.outcome = None
        """None while the run lives; then succeeded, refused, crashed or killed."""
        self.was_interfered_with = False
        """Whether another run was alive, or the world changed, during this run."""
        self._commit_phase = "table" if world.target.is_table else "publish"
        self._log = world.scratch / f"{name}.log"
        environment = world.environment()
        if world.target.in_bucket:
            relay = self.enter_context(Relay(world.minio.address))
            relay.intercept = self._intercept
            environment["AWS_ENDPOINT_URL"] = relay.url
        arguments = self._serve_hooks(), world.root, job, world.target, places
        self._driver = psutil.Process(world.launcher.start(arguments, environment, self._log))
        self._exit_code = None
        self._reaper = threading.Thread(target=self._reap, daemon=True)
        self._reaper.start()
        self.callback(self._kill)

    @property
    def messages(self):
        """The run's warnings and its error."""
        return self._log.read_text()

    @property
    def has_begun_commit(self):
        return self._commit_phase in self.gate.phases

    @property
    def has_suffered_fault(self):
        return any(fault.action != "pause" for fault in self.gate.fired)

    @property
    def is_undisturbed(self):
        return not (self.has_suffered_fault or self.was_interfered_with)

    def advance(self, fault):
        """Returns the outcome, or why the run has stopped."""
        state = self.gate.advance(fault)
        if state == "kill":
            self.outcome = "killed"
        elif state == "ended":
            self.outcome = {0: "succeeded", REFUSED: "refused"}.get(self._exit_code, "crashed")
        else:
            return "paused" if state == "pause" else state
        self.close()
        return self.outcome

    def _serve_hooks(self):
        address = f"\0laminar-history-{uuid4().hex}"
        server = self.enter_context(ThreadingUnixStreamServer(address, _HookRequest))
        server.gate = self.gate
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        self.callback(server.shutdown)
        return address

    def _intercept(self, request):
        target = re.sub(r"^/[^/?]*/?|(?<=uploadId)=[^&]*", "", unquote(request.target))
        deleted = re.findall(r"<Key>(.*?)</Key>", request.body.decode(errors="replace"))
        return None if self.gate.admit(Operation(request.method, [target, *deleted])) else REJECTED

    def _reap(self):
        self._exit_code = os.waitstatus_to_exitcode(os.waitpid(self._driver.pid, 0)[1])
        self.gate.end()

    def _kill(self):
        """Kill the driver and its workers, as the loss of their machine would."""
        processes = []
        with suppress(psutil.NoSuchProcess):
            self._driver.suspend()  # it must not react to the death of a worker
            processes = [*self._driver.children(recursive=True), self._driver]
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                process.kill()
        self._reaper.join()
