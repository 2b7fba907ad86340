"""Fault scenarios for a cluster of agents: scheduled kills, pauses and key updates. Pure."""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum


class ActionKind(StrEnum):
    """The kind of an action on one agent."""

    KILL = "kill"
    """SIGKILL."""
    STOP = "stop"
    """SIGSTOP."""
    RESUME = "resume"
    """SIGCONT."""
    CHANGE = "change"
    """Its key gets a new value."""


@dataclass(frozen=True, slots=True)
class Action:
    """One action. ``at`` is in seconds from the start, or a monotonic time once it is applied."""

    at: float
    kind: ActionKind
    agent: int
    value: str = ""
    """The new value, for :attr:`ActionKind.CHANGE`."""


@dataclass(frozen=True, slots=True)
class Scenario:
    """The number of agents, and of faults and updates."""

    agents: int
    seconds: float
    kills: int
    short_stops: Sequence[float]
    """Durations in seconds. The agent must not be declared dead."""
    long_stops: Sequence[float]
    """Durations in seconds. The agent must be declared dead, and then alive again."""
    changes: int

    def __post_init__(self) -> None:
        """Raise ``ValueError`` if fewer than two agents would have no fault."""
        if self.kills + len(self.short_stops) + len(self.long_stops) > self.agents - 2:
            raise ValueError(f"{self.agents} agents are too few for this")

    def actions(self, seed: int) -> list[Action]:
        """The actions in time order; deterministic for a seed.

        No agent is killed or stopped twice, and only the other agents change their keys. Changes
        are spread evenly, so that each converges before its owner's next one; kills are in the
        first half, and every stop ends before the scenario does.
        """
        rng = random.Random(seed)
        agents = rng.sample(range(self.agents), self.agents)
        actions = sorted(self._faults(rng, agents), key=lambda action: action.at)
        owners = sorted(agents)
        for number in range(self.changes):
            at = self.seconds * (number + rng.random() / 2) / self.changes
            owner = owners[number % len(owners)]
            actions.append(Action(at, ActionKind.CHANGE, owner, f"value-{number}"))
        return sorted(actions, key=lambda action: action.at)

    def _faults(self, rng: random.Random, agents: list[int]) -> Iterator[Action]:
        """Yield the kills and stops, and remove their targets from ``agents``."""
        for _ in range(self.kills):
            yield Action(rng.uniform(0.05, 0.5) * self.seconds, ActionKind.KILL, agents.pop())
        for stop in (*self.short_stops, *self.long_stops):
            start = rng.uniform(0.05, 0.95) * (self.seconds - stop)
            agent = agents.pop()
            yield Action(start, ActionKind.STOP, agent)
            yield Action(start + stop, ActionKind.RESUME, agent)
