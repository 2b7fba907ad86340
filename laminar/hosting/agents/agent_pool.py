"""Agent pool: assigns worker processes to agents, and detects lost agents. Pure.

A process is queued until an agent is idle. A process whose agent is lost counts as exited; the
caller must request any replacement.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from math import inf
from typing import Final, Generic, TypeVar

LOST_S: Final = 11.0
"""An agent that is disconnected for this long is declared lost. By then it has killed its worker,
even if it detected the broken connection six seconds later than the driver."""

P = TypeVar("P")


@dataclass(slots=True)
class _Agent(Generic[P]):
    process: P | None = None
    disconnected_since: float = inf


class AgentPool(Generic[P]):
    """The registered agents, their processes, and the queue of unassigned processes."""

    def __init__(self) -> None:
        self._agents: dict[str, _Agent[P]] = {}
        self._waiting: deque[P] = deque()
        self._launched: set[str] = set()
        """Agents that were launched but have not registered yet."""

    @property
    def missing(self) -> int:
        """The number of additional agents to launch."""
        return max(0, len(self._waiting) - len(self._launched))

    @property
    def queued(self) -> int:
        """The number of processes that wait for an agent."""
        return len(self._waiting)

    @property
    def running(self) -> int:
        """The number of processes that have an agent."""
        return sum(agent.process is not None for agent in self._agents.values())

    @property
    def starting(self) -> frozenset[str]:
        """The agents that were launched, and have not registered."""
        return frozenset(self._launched)

    def launched(self, agent: str) -> None:
        """Record that ``agent`` was launched and is expected to register."""
        self._launched.add(agent)

    def enqueue(self, process: P) -> None:
        """Queue a process until an agent is idle."""
        self._waiting.append(process)

    def drop(self, process: P) -> bool:
        """Remove a process from the queue; returns whether it was queued."""
        if process in self._waiting:
            self._waiting.remove(process)
            return True
        return False

    def assign(self) -> list[tuple[str, P]]:
        """Assign queued processes to idle, connected agents."""
        assigned = []
        for name, agent in self._agents.items():
            if self._waiting and agent.process is None and agent.disconnected_since == inf:
                agent.process = self._waiting.popleft()
                assigned.append((name, agent.process))
        return assigned

    def register(self, name: str) -> None:
        """Register an agent, which may be one that the cluster started on its own."""
        self._launched.discard(name if name in self._launched else next(iter(self._launched), ""))
        self._agents[name] = _Agent()

    def process_of(self, name: str) -> P | None:
        """The process that an agent runs, if any."""
        return self._agents[name].process if name in self._agents else None

    def agent_of(self, process: P) -> str | None:
        """The agent that runs a process, if any."""
        return next((name for name, at in self._agents.items() if at.process == process), None)

    def processes(self) -> list[P]:
        """All running and queued processes."""
        running = [agent.process for agent in self._agents.values() if agent.process is not None]
        return [*running, *self._waiting]

    def finished(self, name: str) -> None:
        """Mark an agent as idle after its process has exited."""
        self._agents[name].process = None

    def connected(self, name: str) -> None:
        """Record that an agent has connected or reconnected."""
        if name in self._agents:
            self._agents[name].disconnected_since = inf

    def disconnected(self, name: str, now: float) -> None:
        """Record that the connection to an agent was lost."""
        if name in self._agents:
            self._agents[name].disconnected_since = min(now, self._agents[name].disconnected_since)

    def is_connected(self, name: str) -> bool:
        """Whether an agent has registered, and its connection is up."""
        return name in self._agents and self._agents[name].disconnected_since == inf

    def lost(self, now: float) -> list[str]:
        """The agents that have been disconnected for at least ``LOST_S``."""
        return [
            name for name, agent in self._agents.items() if now >= agent.disconnected_since + LOST_S
        ]

    def remove(self, name: str) -> P | None:
        """Remove an agent; returns the process that it was running, if any."""
        self._launched.discard(name)
        agent = self._agents.pop(name, None)
        return None if agent is None else agent.process
