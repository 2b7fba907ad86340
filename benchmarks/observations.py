"""Detection and convergence delays, from the agents' observations and the applied actions. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum
from math import inf

from benchmarks.scenario import Action, ActionKind

UNDISTURBED_SECONDS = 20.0
"""An agent that is killed or stopped this soon after an action is not one of its observers."""
RECOVERED_SECONDS = 10.0
"""Nor is an agent that resumed less than this long before the action."""
LONG_STOP_SECONDS = 10.0
"""A stop of at least this length must be detected."""


class EventKind(StrEnum):
    """What one agent reports about another."""

    ALIVE = "alive"
    DEAD = "dead"
    CHANGED = "changed"


@dataclass(frozen=True, slots=True)
class Observation:
    """An event about ``agent`` that ``observer`` reported at the time ``at``."""

    at: float
    observer: int
    agent: int
    event: EventKind
    value: str | None = None
    """The value of a changed key; ``None`` if the observer does not report it."""


@dataclass(frozen=True, slots=True)
class Delays:
    """Seconds from an action to its observation. A missed one counts as the time waited."""

    seconds: Sequence[float]
    missed: int


class Timeline:
    """All actions and observations, on one clock."""

    def __init__(
        self, agents: int, done: Sequence[Action], seen: Iterable[Observation], ended: float
    ) -> None:
        """``ended`` is the time at which observation ended."""
        self._agents = agents
        self._done = done
        self._ended = ended
        self._seen: dict[tuple[int, int, EventKind], list[Observation]] = {}
        for observation in sorted(seen, key=lambda observation: observation.at):
            key = (observation.observer, observation.agent, observation.event)
            self._seen.setdefault(key, []).append(observation)
        self._downtime: dict[int, tuple[float, float]] = {}
        for action in done:
            if action.kind in (ActionKind.KILL, ActionKind.STOP):
                self._downtime[action.agent] = (action.at, inf)
            elif action.kind is ActionKind.RESUME:
                self._downtime[action.agent] = (self._downtime[action.agent][0], action.at)

    def detections(self) -> Delays:
        """From each SIGKILL until each observer reports the agent dead."""
        return self._delays(
            (kill, self._first(kill, observer, EventKind.DEAD))
            for kill in self._all(ActionKind.KILL)
            for observer in self._observers(kill)
        )

    def rejoins(self) -> Delays:
        """From the end of each long stop until all observers that detected it report alive.

        A stop that no observer detected counts as missed.
        """
        return self._delays(
            (
                resume,
                max(
                    (
                        self._first(resume, observer, EventKind.ALIVE)
                        for observer in self._observers(resume)
                        if self._detected(observer, resume.agent)
                    ),
                    default=inf,
                ),
            )
            for resume in self._all(ActionKind.RESUME)
            if self._was_long(resume.agent)
        )

    def convergences(self) -> Delays:
        """From each change of a key until all observers have it."""
        return self._delays(
            (
                change,
                max(
                    self._first(change, observer, EventKind.CHANGED)
                    for observer in self._observers(change)
                ),
            )
            for change in self._all(ActionKind.CHANGE)
        )

    def catch_ups(self) -> Delays:
        """From the end of each long stop until that agent has every key that changed meanwhile."""
        return self._delays(
            (resume, self._first(latest, resume.agent, EventKind.CHANGED, since=resume.at))
            for resume in self._all(ActionKind.RESUME)
            if self._was_long(resume.agent)
            for latest in self._missed_by(resume.agent)
        )

    def false_positives(self) -> list[Observation]:
        """Reports of the death of an agent that was neither killed nor in a long stop."""
        return [
            observation
            for (_, agent, event), observations in self._seen.items()
            if event is EventKind.DEAD
            for observation in observations
            if not self._may_be_declared_dead(agent, observation.at)
        ]

    @property
    def missed(self) -> int:
        """The number of expected observations that are still missing."""
        return sum(
            delays.missed
            for delays in (
                self.detections(),
                self.rejoins(),
                self.convergences(),
                self.catch_ups(),
            )
        )

    # -- helpers ----------------------------------------------------------------------------------

    def _all(self, kind: ActionKind) -> list[Action]:
        return [action for action in self._done if action.kind is kind]

    def _delays(self, found: Iterable[tuple[Action, float]]) -> Delays:
        pairs = list(found)
        seconds = [min(at, self._ended) - action.at for action, at in pairs]
        return Delays(seconds, sum(at == inf for _, at in pairs))

    def _first(
        self, action: Action, observer: int, event: EventKind, *, since: float | None = None
    ) -> float:
        """When ``observer`` first reported ``event`` after the action; infinite if never."""
        since = action.at if since is None else since
        for observation in self._seen.get((observer, action.agent, event), ()):
            if observation.at >= since and observation.value in (None, action.value or None):
                return observation.at
        return inf

    def _observers(self, action: Action) -> Iterator[int]:
        for agent in range(self._agents):
            start, end = self._downtime.get(agent, (inf, inf))
            disturbed = start - UNDISTURBED_SECONDS <= action.at <= end + RECOVERED_SECONDS
            if agent != action.agent and not disturbed:
                yield agent

    def _missed_by(self, agent: int) -> Iterable[Action]:
        """The last change of each owner while this agent was stopped."""
        start, end = self._downtime[agent]
        changes = [change for change in self._all(ActionKind.CHANGE) if start <= change.at < end]
        return {change.agent: change for change in changes}.values()

    def _detected(self, observer: int, agent: int) -> bool:
        start, end = self._downtime[agent]
        observations = self._seen.get((observer, agent, EventKind.DEAD), ())
        return any(start <= observation.at < end for observation in observations)

    def _was_long(self, agent: int) -> bool:
        start, end = self._downtime.get(agent, (inf, inf))
        return start < inf and end - start >= LONG_STOP_SECONDS

    def _may_be_declared_dead(self, agent: int, at: float) -> bool:
        start, end = self._downtime.get(agent, (inf, inf))
        return self._was_long(agent) and start <= at <= end
