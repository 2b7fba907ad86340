"""Measures the rows and the time of a job's steps on one worker, for the dashboard.

A step is a source, a stateful operator or a sink. Maps and filters count towards the step before
them. All figures are cumulative over the epochs, and include the call that is in progress.
"""

from __future__ import annotations

import threading
import time
import types
from collections import defaultdict
from collections.abc import Callable, Coroutine, Generator, Mapping
from dataclasses import replace
from typing import Any, Literal, NamedTuple

from laminar.flow.execution_plan import Branch
from laminar.flow.operators.times import BEGIN_OF_TIME
from laminar.flow.steps import Filter, Map, Stateless


class StepSample(NamedTuple):
    """The state of a :class:`StepMeter`."""

    rows_in: int = 0
    rows_out: int = 0
    watermark: int = BEGIN_OF_TIME
    busy_s: float = 0.0
    blocked_s: float = 0.0
    reading_s: float = 0.0
    paused_s: float = 0.0
    functions_s: Mapping[str, float] = {}


class Stopwatch:
    """Adds up the time during which at least one thread is within its ``with`` block."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._inside = 0
        self._seconds = self._since = 0.0

    def __enter__(self) -> None:
        self._advance(1)

    def __exit__(self, *_: object) -> None:
        self._advance(-1)

    @property
    def seconds(self) -> float:
        """Up to now."""
        return self._advance(0)

    def _advance(self, entering: int) -> float:
        with self._lock:
            now = time.perf_counter()
            if self._inside:
                self._seconds += now - self._since
            self._since = now
            self._inside += entering
            return self._seconds


class StepMeter:
    """The counters of one step."""

    def __init__(self) -> None:
        self.rows_in = self.rows_out = 0
        self.watermark = BEGIN_OF_TIME
        self.working = Stopwatch()
        self.blocked = Stopwatch()
        """The part of ``working`` in which the step waits for a later one to take its rows."""
        self.reading = Stopwatch()
        """The time in which a source waits for its input."""
        self.paused = Stopwatch()
        """The time in which a source waits for others to catch up in event time."""
        self._functions: defaultdict[str, Stopwatch] = defaultdict(Stopwatch)

    def sample(self) -> StepSample:
        """The current values."""
        blocked_s = self.blocked.seconds
        return StepSample(
            self.rows_in,
            self.rows_out,
            self.watermark,
            self.working.seconds - blocked_s,
            blocked_s,
            self.reading.seconds,
            self.paused.seconds,
            {name: stopwatch.seconds for name, stopwatch in self._functions.items()},
        )

    @types.coroutine
    def sending(self, send: Coroutine[Any, Any, None]) -> Generator[Any, Any, None]:
        """Await ``send``. It is blocked only while suspended, not while it partitions rows."""
        resume: Callable[[Any], Any] = send.send
        answer = None
        with self.working:
            while True:
                try:
                    request = resume(answer)
                except StopIteration:
                    return
                try:
                    with self.blocked:
                        resume, answer = send.send, (yield request)
                except BaseException as error:  # noqa: BLE001 - passed on, as `await` does
                    resume, answer = send.throw, error

    def with_timed_functions(self, branches: list[Branch]) -> list[Branch]:
        """``branches``, with a stopwatch around each function of the user."""
        operations = (operation for branch in branches for operation in branch.operations)
        # Branches share a result only if they have the same object.
        timed = {id(operation): self._timed(operation) for operation in operations}
        return [
            replace(branch, operations=tuple(timed[id(old)] for old in branch.operations))
            for branch in branches
        ]

    def _timed(self, operation: Stateless) -> Stateless:
        match operation:
            case Map(function, planned=False) | Filter(function) if name := user_name(function):
                return _with_function(operation, function, self._functions[name])
        return operation


def _with_function(operation: Stateless, function: Any, stopwatch: Stopwatch) -> Stateless:
    def timed(batch: object) -> Any:
        with stopwatch:
            return function(batch)

    return Map(timed) if isinstance(operation, Map) else Filter(timed)


def user_name(function: object) -> str:
    """The name of a user's function, without its arguments; empty for anything else."""
    function = getattr(function, "func", function)  # that of a `partial`
    if not callable(function) or str(getattr(function, "__module__", "")).startswith("laminar."):
        return ""
    if isinstance(function, types.FunctionType) and function.__name__ == "<lambda>":
        return f"lambda at line {function.__code__.co_firstlineno}"
    return str(getattr(function, "__name__", type(function).__name__))


def step_key(role: Literal["source", "stage", "sink"], name: str) -> str:
    """Identifies a step in a worker's report."""
    return f"{role} {name}"
