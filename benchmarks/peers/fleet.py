"""A cluster of agent processes that runs a fault scenario in its own network namespace."""

from __future__ import annotations

import json
import os
import selectors
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any, Protocol

import psutil

from benchmarks.child import Link
from benchmarks.namespace import bring_up_loopback, loopback_bytes
from benchmarks.observations import EventKind, Observation, Timeline
from benchmarks.process import child_environment
from benchmarks.scenario import Action, ActionKind

PORT = 7946
KEY = b"shared by all gossiping of them!"
STAGGER_SECONDS = 0.1
JOIN_SECONDS_MAX = 180.0
STRAGGLER_SECONDS = 30.0
"""How long to wait for stragglers after the last action."""
POLL_SECONDS = 0.5
SIGNALS = {
    ActionKind.KILL: signal.SIGKILL,
    ActionKind.STOP: signal.SIGSTOP,
    ActionKind.RESUME: signal.SIGCONT,
}


class System(Protocol):
    """Starts and updates the agents of one system, and parses their output."""

    def command(self, node: str, listen: str, seed: str | None) -> list[str]: ...

    def change(self, node: str, value: str, pid: int, stdin: int) -> None: ...

    def parse_line(self, line: bytes) -> tuple[str, EventKind, str | None] | None: ...


class AgentLost(Exception):
    """An agent exited unexpectedly, or membership did not converge."""


class RunQueueWait:
    """The time that the threads of a process have waited for a processor. It never decreases."""

    def __init__(self, pid: int) -> None:
        self._tasks = Path(f"/proc/{pid}/task")
        self._last_ns: dict[Path, int] = {}

    def seconds(self) -> float:
        """A thread that has exited counts with its last reading."""
        for task in self._tasks.iterdir():
            with suppress(FileNotFoundError, ProcessLookupError):  # it exited after the listing
                self._last_ns[task] = waited_ns((task / "schedstat").read_text())
        return sum(self._last_ns.values()) / 1e9


class Fleet:
    """The running agents. Each line of their output is timestamped when it is read."""

    def __init__(self, system: System, agents: int) -> None:
        self.system = system
        self.count = agents
        self.observations: list[Observation] = []
        self.done: list[Action] = []
        self._agents: list[subprocess.Popen[bytes]] = []
        self._waits: list[RunQueueWait] = []
        self._stdin_fds: list[int] = []
        """The write end of each agent's standard input."""
        self._selector = selectors.DefaultSelector()
        self._partial: list[bytes] = []
        """Each agent's incomplete last line."""

    # -- lifecycle ------------------------------------------------------------------------------

    def start(self) -> float:
        """Start all agents, with the first as the seed.

        Returns the seconds from the start of the last agent until membership converged.
        """
        for number in range(self.count):
            self._start_one(number)
            self.collect(STAGGER_SECONDS)
            if number == 0:
                self.collect(JOIN_SECONDS_MAX, until=lambda: bool(self.observations))
        self.collect(JOIN_SECONDS_MAX, until=self._is_converged)
        if not self._is_converged():
            raise AgentLost(f"not all agents saw all others in {JOIN_SECONDS_MAX:.0f} s")
        # An agent's first observation is of itself.
        up = {observation.observer: observation.at for observation in reversed(self.observations)}
        return max(observation.at for observation in self.observations) - max(up.values())

    def _start_one(self, number: int) -> None:
        seed = f"127.0.0.1:{PORT}" if number else None
        (read_end, stdin), (stdout, write_end) = os.pipe(), os.pipe()
        try:
            agent = subprocess.Popen(
                self.system.command(f"agent-{number}", f"127.0.0.1:{PORT + number}", seed),
                stdin=read_end,
                stdout=write_end,
                stderr=sys.stderr,
                env=child_environment(),
                # Its own share of the processor, where the kernel gives each session one.
                start_new_session=True,
            )
        finally:
            os.close(read_end)
            os.close(write_end)
        self._agents.append(agent)
        self._waits.append(RunQueueWait(agent.pid))
        self._stdin_fds.append(stdin)
        self._partial.append(b"")
        self._selector.register(stdout, selectors.EVENT_READ, number)

    def _is_converged(self) -> bool:
        pairs = {
            (observation.observer, observation.agent)
            for observation in self.observations
            if observation.event is EventKind.ALIVE and observation.observer != observation.agent
        }
        return len(pairs) == self.count * (self.count - 1)

    def stop(self) -> None:
        """Kill all agents."""
        for agent in self._agents:
            agent.kill()
        for agent in self._agents:
            agent.wait()
        self._selector.close()

    # -- actions and observations ---------------------------------------------------------------

    def run_actions(self, actions: Sequence[Action]) -> None:
        """Apply each action at its time, counted from now."""
        started = time.monotonic()
        for action in actions:
            self.collect(started + action.at - time.monotonic())
            self.done.append(Action(time.monotonic(), action.kind, action.agent, action.value))
            self._apply(action)

    def _apply(self, action: Action) -> None:
        agent = self._agents[action.agent]
        if action.kind is ActionKind.CHANGE:
            stdin = self._stdin_fds[action.agent]
            self.system.change(f"agent-{action.agent}", action.value, agent.pid, stdin)
        else:
            agent.send_signal(SIGNALS[action.kind])

    def collect(self, seconds: float, until: Callable[[], bool] = lambda: False) -> None:
        """Read the agents' output for ``seconds``, or until ``until()`` is true."""
        deadline = time.monotonic() + seconds
        check_at = 0.0
        while (left := deadline - time.monotonic()) > 0:
            if time.monotonic() >= check_at:
                if until():
                    return
                check_at = time.monotonic() + POLL_SECONDS
            for key, _ in self._selector.select(min(left, POLL_SECONDS)):
                self._read(key.data, key.fd)

    def _read(self, number: int, fd: int) -> None:
        chunk = os.read(fd, 65536)
        at = time.monotonic()
        if not chunk:
            if all((ActionKind.KILL, number) != (done.kind, done.agent) for done in self.done):
                raise AgentLost(f"agent-{number} exited unexpectedly")
            self._selector.unregister(fd)
            return
        *lines, self._partial[number] = (self._partial[number] + chunk).split(b"\n")
        for line in lines:
            if parsed := self.system.parse_line(line):
                node, event, value = parsed
                agent = int(node.removeprefix("agent-"))
                self.observations.append(Observation(at, number, agent, event, value))

    def timeline(self) -> Timeline:
        """The actions and observations so far."""
        return Timeline(self.count, self.done, self.observations, time.monotonic())

    # -- resource usage -------------------------------------------------------------------------

    def cpu_seconds(self, agents: Sequence[int]) -> float:
        """The total CPU time of these agents so far."""
        times = [psutil.Process(self._agents[number].pid).cpu_times() for number in agents]
        return sum(spent.user + spent.system for spent in times)

    def waited_seconds(self, agents: Sequence[int]) -> float:
        """How long threads of these agents were ready to run, but no processor was free."""
        return sum(self._waits[number].seconds() for number in agents)

    def resident_bytes(self) -> float:
        """The mean RSS of the agents."""
        sizes = [psutil.Process(agent.pid).memory_info().rss for agent in self._agents]
        return sum(sizes) / len(sizes)


@dataclass(frozen=True, slots=True)
class Usage:
    """Cumulative resource usage at one time."""

    at: float
    network_bytes: int
    cpu_seconds: float
    waited_seconds: float

    @classmethod
    def read(cls, fleet: Fleet, agents: Sequence[int]) -> Usage:
        """Read the traffic of the network, and the CPU times of these agents."""
        used = fleet.cpu_seconds(agents), fleet.waited_seconds(agents)
        return cls(time.monotonic(), loopback_bytes(), *used)


def run(
    link: Link,
    *,
    system: str,
    folder: str,
    agents: int,
    settle_seconds: float,
    idle_seconds: float,
    busy_seconds: float,
    actions: list[dict[str, Any]],
) -> None:
    """Run a scenario on a fleet, and report the measurements.

    All actions and observations are saved in ``folder`` for debugging.
    """
    plan = [Action(**{**action, "kind": ActionKind(action["kind"])}) for action in actions]
    faulty = {action.agent for action in plan if action.kind is not ActionKind.CHANGE}
    steady = [number for number in range(agents) if number not in faulty]
    bring_up_loopback()
    fleet = Fleet(_system(system, Path(folder)), agents)
    try:
        join_seconds = fleet.start()
        fleet.collect(settle_seconds)
        usages = [Usage.read(fleet, steady)]
        fleet.collect(idle_seconds)
        usages.append(Usage.read(fleet, steady))
        resident = fleet.resident_bytes()
        fleet.run_actions(plan)
        fleet.collect(usages[-1].at + busy_seconds - time.monotonic())
        usages.append(Usage.read(fleet, steady))
        fleet.collect(STRAGGLER_SECONDS, until=lambda: not fleet.timeline().missed)
        timeline = fleet.timeline()
    finally:
        fleet.stop()
    record = {"done": fleet.done, "seen": fleet.observations}
    Path(folder, f"{system}-{agents}.json").write_text(json.dumps(record, default=asdict))
    link.report(
        join_seconds=join_seconds,
        resident_bytes=resident,
        phases=[_phase(agents, len(steady), *pair) for pair in pairwise(usages)],
        detections=timeline.detections().seconds,
        convergences=timeline.convergences().seconds,
        rejoins=timeline.rejoins().seconds,
        catch_ups=timeline.catch_ups().seconds,
        false_positives=len(timeline.false_positives()),
        missed=timeline.missed,
    )


def waited_ns(schedstat: str) -> int:
    """The second figure of ``/proc/PID/schedstat``: nanoseconds on a run queue, not running."""
    return int(schedstat.split()[1])


def _phase(agents: int, steady: int, before: Usage, after: Usage) -> dict[str, float]:
    """Usage per node and second; CPU times only of the agents without a fault."""
    seconds = after.at - before.at
    return {
        "network_bytes": (after.network_bytes - before.network_bytes) / seconds / agents,
        "cpu_seconds": (after.cpu_seconds - before.cpu_seconds) / seconds / steady,
        "waited_seconds": (after.waited_seconds - before.waited_seconds) / seconds / steady,
    }


def _system(name: str, folder: Path) -> System:
    # One contestant must not need what only the other one imports.
    if name == "serf":
        from benchmarks.peers.serf import Serf

        return Serf(folder, KEY)
    from benchmarks.peers.laminar_gossip import Laminar

    return Laminar(folder, KEY)
