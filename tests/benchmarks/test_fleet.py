"""The adapters for serf and Laminar, and a fault scenario on a real cluster."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from dataclasses import asdict

import pytest

from benchmarks.namespace import inside
from benchmarks.observations import EventKind
from benchmarks.peers.fleet import RunQueueWait, waited_ns
from benchmarks.peers.laminar_gossip import Laminar
from benchmarks.peers.serf import Serf, version
from benchmarks.process import Child, PeerMissing
from benchmarks.scenario import Action, ActionKind

KEY = bytes(32)
ACTIONS = [
    Action(0.2, ActionKind.CHANGE, 1, "new"),
    Action(0.5, ActionKind.STOP, 2),
    Action(1.0, ActionKind.KILL, 3),
    Action(1.5, ActionKind.RESUME, 2),
]


@pytest.fixture
def serf(tmp_path, monkeypatch) -> Serf:
    monkeypatch.setattr(shutil, "which", lambda name: f"/somewhere/{name}")
    return Serf(tmp_path, KEY)


def test_serf_is_reported_missing_if_not_installed(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(shutil, "which", lambda name: None)
    with pytest.raises(PeerMissing, match="Debian's package serf"):
        Serf(tmp_path, KEY)
    assert version() == "not installed"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("[INFO] serf: EventMemberJoin: agent-1 127.0.0.1", ("agent-1", EventKind.ALIVE, None)),
        ("[INFO] serf: EventMemberFailed: agent-2 127.0.0.1", ("agent-2", EventKind.DEAD, None)),
        ("[INFO] serf: EventMemberUpdate: agent-12", ("agent-12", EventKind.CHANGED, None)),
        ("[INFO] memberlist: Suspect agent-2 has failed, no acks received", None),
        ("[INFO] agent: Received event: member-failed", None),
        ("==> Serf agent running!", None),
    ],
)
def test_serf_log_lines_are_parsed(serf, text, expected) -> None:
    assert serf.parse_line(f"    2026/11/21 08:40:01 {text}".encode()) == expected


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        ({"node": "agent-1", "state": "alive"}, ("agent-1", EventKind.ALIVE, None)),
        ({"node": "agent-1", "state": "dead"}, ("agent-1", EventKind.DEAD, None)),
        ({"node": "agent-1", "state": "suspect"}, None),
        ({"node": "agent-1", "value": "new"}, ("agent-1", EventKind.CHANGED, "new")),
    ],
)
def test_laminar_output_lines_are_parsed(tmp_path, message, expected) -> None:
    assert Laminar(tmp_path, KEY).parse_line(json.dumps(message).encode()) == expected


def test_both_systems_take_the_seed_as_the_last_argument(serf, tmp_path) -> None:
    for system in (serf, Laminar(tmp_path, KEY)):
        first = system.command("agent-0", "127.0.0.1:7946", None)
        second = system.command("agent-1", "127.0.0.1:7947", "127.0.0.1:7946")
        assert not any("7946" in word for word in second[:-1])
        assert "7946" in second[-1]
        assert len(second) == len(first) + 1


def test_serfs_tags_are_changed_by_its_configuration(serf, tmp_path, monkeypatch) -> None:
    signals = []
    monkeypatch.setattr(os, "kill", lambda *what: signals.append(what))
    command = serf.command("agent-1", "127.0.0.1:7947", None)
    config = tmp_path / "agent-1.json"
    assert f"-config-file={config}" in command
    serf.change("agent-1", "new", 123, 0)
    assert json.loads(config.read_text()) == {"tags": {"value": "new"}}
    assert [pid for pid, _ in signals] == [123]


def test_run_queue_wait_is_the_second_schedstat_field() -> None:
    assert waited_ns("123 57094 1\n") == 57094


CONTENDING = """
import hashlib, os, sys, threading, time

os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
worked, release = threading.Barrier(3), threading.Event()

def work():
    block = bytes(1 << 20)  # large enough to be hashed without the GIL
    worked.wait()
    while time.thread_time() < 0.2:
        hashlib.sha256(block)
    worked.wait()
    release.wait()

threads = [threading.Thread(target=work) for _ in range(2)]
for thread in threads:
    thread.start()
worked.wait()
worked.wait()
print(flush=True)
input()
release.set()
for thread in threads:
    thread.join()
print(flush=True)
sys.stdin.read()
"""


@pytest.mark.skipif(sys.platform != "linux", reason="NOT TESTED: requires /proc")
def test_two_busy_threads_on_one_core_wait_and_still_count_after_they_exit() -> None:
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    with subprocess.Popen([sys.executable, "-c", CONTENDING], **pipes) as child:
        wait = RunQueueWait(child.pid)
        child.stdout.readline()
        with_threads = wait.seconds()
        child.stdin.write(b"\n")
        child.stdout.readline()
        assert wait.seconds() >= with_threads > 0


@pytest.mark.sampled
@pytest.mark.parametrize("system", ["laminar", "serf"])
@pytest.mark.slow
def test_a_fleet_runs_a_scenario_and_reports_measurements(tmp_path, system) -> None:
    try:
        child = Child(
            "fleet:run",
            tmp_path / "logs",
            inside=inside(),
            system=system,
            folder=str(tmp_path),
            agents=4,
            settle_seconds=2.0,
            idle_seconds=1.0,
            busy_seconds=2.0,
            actions=[asdict(action) for action in ACTIONS],
        )
    except PeerMissing as missing:
        pytest.skip(f"BENCHMARKS' PEERS NOT TESTED: {missing}")
    try:
        report = child.expect(90)
    except PeerMissing as missing:
        pytest.skip(f"BENCHMARKS' PEERS NOT TESTED: {missing}")
    finally:
        child.stop()
    assert len(report["convergences"]) == 1
    assert len(report["detections"]) == 2  # the stopped agent is not an observer
    assert min(report["detections"]) > 1
    assert (report["missed"], report["rejoins"]) == (0, [])
    # A phase in which the machine stalled may have no traffic.
    assert sum(phase["network_bytes"] for phase in report["phases"]) > 100
    for phase in report["phases"]:
        assert phase["cpu_seconds"] >= 0
        assert phase["waited_seconds"] >= 0  # an idle machine makes no agent wait
