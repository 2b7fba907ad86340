"""Agent pool: assigns worker processes to agents, and detects lost agents. Pure.

A process is queued until an agent is idle. A process whose agent is lost counts as exited; the
caller must request any replacement.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from math import inf
from typing import Generic, TypeVar

from laminar.hosting.agents.outages import frozen_max_s, lost_after_s

P = TypeVar("P")


@dataclass(slots=True)
class _Agent(Generic[P]):
    process: P | None = None
    lost_at: float = inf
    """Infinite while the agent is connected."""
    is_frozen: bool = False


class AgentPool(Generic[P]):
    """The registered agents, their processes, and the queue of unassigned processes."""

    def __init__(self, reconnect_timeout_s: float) -> None:
        self._lost_after_s = lost_after_s(reconnect_timeout_s)
        self._frozen_max_s = frozen_max_s(reconnect_timeout_s)
        self._agents: dict[str, _Agent[P]] = {}
        self._waiting: deque[P] = deque()
        self._launched: dict[str, int] = {}
        """Agents that were launched but have not registered yet, each with the rounds that had
        failed before its launch."""
        self.failed_rounds = 0
        """Consecutive rounds of launches that failed. Agents that start together are one round."""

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
        self._launched[agent] = self.failed_rounds

    def failed_to_start(self, agent: str) -> None:
        """Record that ``agent`` has exited without registering. Call it before :meth:`remove`."""
        self.failed_rounds = max(self.failed_rounds, self._launched.get(agent, 0) + 1)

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
            if self._waiting and agent.process is None and agent.lost_at == inf:
                agent.process = self._waiting.popleft()
                assigned.append((name, agent.process))
        return assigned

    def register(self, name: str) -> None:
        """Register an agent, which may be one that the cluster started on its own."""
        self._launched.pop(name if name in self._launched else next(iter(self._launched), ""), None)
        self._launched, self.failed_rounds = dict.fromkeys(self._launched, 0), 0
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
            self._agents[name].lost_at = inf

    def disconnected(self, name: str, now: float, *, is_frozen: bool = False) -> None:
        """Record that the connection to an agent was lost; ``is_frozen`` if its host answered."""
        if self.is_connected(name):
            agent = self._agents[name]
            agent.is_frozen = is_frozen
            agent.lost_at = now + (self._frozen_max_s if is_frozen else self._lost_after_s)

    def is_connected(self, name: str) -> bool:
        """Whether an agent has registered, and its connection is up."""
        return name in self._agents and self._agents[name].lost_at == inf

    def is_cut_off(self, name: str) -> bool:
        """Whether an agent is disconnected, and the cause may be an outage."""
        agent = self._agents.get(name)
        return agent is not None and agent.lost_at < inf and not agent.is_frozen

    def lost(self, now: float) -> list[str]:
        """The agents that have been disconnected for too long."""
        return [name for name, agent in self._agents.items() if now >= agent.lost_at]

    def remove(self, name: str) -> P | None:
        """Remove an agent; returns the process that it was running, if any."""
        self._launched.pop(name, None)
        agent = self._agents.pop(name, None)
        return None if agent is None else agent.process
