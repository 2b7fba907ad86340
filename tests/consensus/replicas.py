"""Three voters, on hosts and disks of their own, and clients that never pause.

Each fault is a context manager, and lasts for its block.
"""

import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections import defaultdict
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from itertools import count
from random import Random

from tests.consensus_simulation.linearizability import Operation, find_anomaly
from tests.hosts.processes import LIMIT_S, SOURCES

NAMES = ("a", "b", "c")
PORT = 7946
DISK_BYTES = 1 << 20
CONSENSUS = {"election_timeout_s": 0.5, "heartbeat_s": 0.05, "compact_bytes": 50_000}
CLIENTS = 4
KEYS = 2
"""The number of keys in use at a time."""
REQUEST_TIMEOUT_S = 0.3
"""After this, a client starts its next operation and leaves the current one pending."""
PAUSE_S = 0.002
OPERATIONS = 10
"""Consecutive operations that must complete before a fault is healed or the next one starts."""


class RegisterProcess:
    """A process of :mod:`tests.consensus.registers`."""

    def __init__(self, settings, inside):
        self._responses, self._numbers, self._lock = {}, count(), threading.Lock()
        self._ended = False
        self.process = subprocess.Popen(
            [*inside, sys.executable, "-m", "tests.consensus.registers", json.dumps(settings)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
            env={**os.environ, "PYTHONPATH": SOURCES},
        )
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def request(self, key, value):
        """Write ``value``, or read; returns a future of the outcome, the value and the leader."""
        response = Future()
        with self._lock:
            if self._ended:
                response.set_result(["refused", None, None])
                return response
            number = next(self._numbers)
            self._responses[number] = response
            with suppress(BrokenPipeError):  # then the reader is about to notice
                self.process.stdin.write(json.dumps([number, key, value]).encode() + b"\n")
        return response

    def kill(self):
        """As a crash would."""
        self.process.kill()
        self.process.wait()
        self._reader.join()
        self.process.stdin.close()

    def _read(self):
        with self.process.stdout as lines:
            for line in lines:
                number, *response = json.loads(line)
                self._responses.pop(number).set_result(response)
        with self._lock:
            self._ended = True
        for response in self._responses.values():
            response.set_result(["lost", None, None])


class Replicas:
    """A context manager: the nodes and clients live in its block.

    ``histories`` holds the clients' operations, by key.
    """

    def __init__(self, lan, folder, rng):
        self.histories = defaultdict(list)
        self.leader = "a"
        self._lan, self._folder, self._rng = lan, folder, rng
        self._nodes = {}
        self._values = count(1)
        self._round = 0
        self._done_until = 0.0
        """The latest start time of a completed operation."""
        self._updated = threading.Condition()
        self._ended = False
        self._clients = [
            threading.Thread(target=self._run_client, args=[Random(rng.random())])
            for _ in range(CLIENTS)
        ]

    def __enter__(self):
        for name in NAMES:
            (self._folder / name).mkdir()
            self._lan.mount(self._folder / name, DISK_BYTES)
        for name in NAMES:
            self._start(name)
        for client in self._clients:
            client.start()
        self.wait_done()  # bootstrap needs all voters
        return self

    def __exit__(self, *_):
        self._stop_clients()
        for node in self._nodes.values():
            node.kill()

    def _stop_clients(self):
        self._ended = True
        for client in self._clients:
            client.join()

    def _start(self, name):
        settings = {
            "node": name,
            "listen": f"{self._lan.ip(name)}:{PORT}",
            "seeds": [f"{self._lan.ip(other)}:{PORT}" for other in NAMES if other != name],
            "voters": NAMES,
            "replica_folder": str(self._folder / name / "replica"),
            "consensus": CONSENSUS,
        }
        self._nodes[name] = RegisterProcess(settings, self._lan.inside(name))

    # -- clients -----------------------------------------------------------------------------------

    def _run_client(self, rng):
        """Read and write, one after the other."""
        while not self._ended:
            key, writes = f"{self._round}-{rng.randrange(KEYS)}", rng.random() < 0.5
            with suppress(TimeoutError):
                self._start_operation(rng.choice(NAMES), key, writes).result(REQUEST_TIMEOUT_S)
            time.sleep(PAUSE_S)

    def _start_operation(self, name, key, writes):
        """Send a request to ``name``, and record the response whenever it arrives."""
        value = next(self._values) if writes else None
        operation = Operation(writes, value, time.monotonic())
        response = self._nodes[name].request(key, value)
        response.add_done_callback(lambda _: self._record(key, operation, *response.result()))
        return response

    def _record(self, key, operation, outcome, value, leader):
        if outcome == "done":
            self.leader = leader or self.leader
            operation.value, operation.ended = value, time.monotonic()
            with self._updated:
                self._done_until = max(self._done_until, operation.began)
                self._updated.notify_all()
        if outcome == "done" or (operation.writes and outcome == "lost"):
            self.histories[key].append(operation)

    def wait_done(self, operations=1):
        """Wait for ``operations`` operations, each started after the previous one completed."""
        for _ in range(operations):
            self._wait_done_since(time.monotonic())

    def _wait_done_since(self, begin):
        with self._updated:
            completed = self._updated.wait_for(lambda: self._done_until > begin, LIMIT_S)
        assert completed, "no operation completes"

    # -- faults ------------------------------------------------------------------------------------

    def inject(self, fault):
        """Run one round of ``fault``, usually on the leader."""
        self._round += 1
        victim = self.leader if self._rng.random() < 0.7 else self._rng.choice(NAMES)
        with fault(self, victim):
            self.wait_done(OPERATIONS)
            for number in range(KEYS):  # it may not know yet that it was replaced
                self._start_operation(victim, f"{self._round}-{number}", writes=False)
        self.wait_done(OPERATIONS)

    @contextmanager
    def killed(self, name):
        """Kill the process, and restart it after the block."""
        self._nodes[name].kill()
        yield
        self._start(name)

    @contextmanager
    def all_killed(self, _):
        """Kill all processes at once, and restart them."""
        for node in self._nodes.values():
            node.kill()
        for name in NAMES:
            self._start(name)
        yield

    @contextmanager
    def paused(self, name):
        """Suspend the process; it resumes unaware of the pause."""
        process = self._nodes[name].process
        process.send_signal(signal.SIGSTOP)
        yield
        process.send_signal(signal.SIGCONT)

    @contextmanager
    def partitioned(self, name):
        """Drop the node's traffic in both directions."""
        self._lan.unplug(name)
        yield
        self._lan.plug(name)

    @contextmanager
    def outbound_blocked(self, name):
        """Drop only the node's outbound traffic."""
        others = [other for other in NAMES if other != name]
        for other in others:
            self._lan.block(name, other)
        yield
        for other in others:
            self._lan.unblock(name, other)

    @contextmanager
    def disk_full(self, name):
        """Fill the node's disk."""
        filler = self._folder / name / "filler"
        inside = self._lan.inside(name)
        fill = [*inside, "dd", "if=/dev/zero", f"of={filler}"]
        assert subprocess.run(fill, capture_output=True, check=False).returncode == 1
        yield
        subprocess.run([*inside, "rm", filler], check=True)

    # -- checking ----------------------------------------------------------------------------------

    def check(self):
        """Check that all nodes run, acknowledged writes survive, and histories are linearizable."""
        self._stop_clients()
        for key in list(self.histories):
            response = self._start_operation(self._rng.choice(NAMES), key, writes=False)
            assert response.result(LIMIT_S)[0] == "done"
        for name, node in self._nodes.items():
            assert node.process.poll() is None, f"{name} has ended"
            node.kill()  # no late response changes the history
        for key, history in self.histories.items():
            assert find_anomaly(history) is None, key


FAULTS = (
    Replicas.killed,
    Replicas.paused,
    Replicas.partitioned,
    Replicas.outbound_blocked,
    Replicas.disk_full,
)
"""The faults that affect a single node."""
