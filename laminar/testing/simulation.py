"""Deterministic simulation: runs a program in virtual time.

::

    async def scenario(simulation: Simulation) -> None:
        a, b = simulation.network.host("a"), simulation.network.host("b")
        ...

    simulate(1234, scenario)

The event loop is trio's, with its mock clock: when all tasks are blocked, time jumps to the next
deadline, so a simulated hour takes only as long as processing its events. The seed determines the
task scheduling order and all randomness in the network. Anything that does not come from
:attr:`Simulation.rng` (threads, real sockets, ``time``, set iteration order) is not reproducible.

It requires the extra ``testing``, which installs trio.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from types import ModuleType
from typing import Any, Generic, TypeVar

import anyio

from laminar.errors import ConfigError
from laminar.security.user_key import SIMULATED_KEY
from laminar.support.extras import missing_extra
from laminar.testing.faults import NO_FAULTS, FaultCounts, Faults
from laminar.testing.network import USER_KEY, SimulatedNetwork
from laminar.testing.trace import Trace

Result = TypeVar("Result")

LIMIT_S = 3600.0
"""Default limit on the virtual time of a simulation."""

TURNS_MAX = 200_000
"""Maximum event loop iterations. It detects livelocks, which would hang in real time."""

TRACE_LINES = 40
"""Number of trace lines that an error shows."""


class SimulationHungError(AssertionError):
    """The scenario did not finish, because of a deadlock or a livelock."""


class Simulation:
    """A scenario's context: a random generator, a network and a trace, all from one seed."""

    def __init__(self, seed: int, faults: Faults) -> None:
        self.seed = seed
        self.rng = random.Random(seed)
        self.trace = Trace(anyio.current_time)
        self.network = SimulatedNetwork(self.rng, faults, trace=self.trace)


Scenario = Callable[[Simulation], Awaitable[Result]]


@dataclass(frozen=True, slots=True)
class Outcome(Generic[Result]):
    """The result of a simulation."""

    result: Result
    """The scenario's return value."""
    digest: str
    """Hash of the trace; equal for equal seeds, in every process."""
    fired: FaultCounts
    """How often each fault took effect."""
    turns: int
    """Number of event loop iterations."""
    virtual_s: float
    """Elapsed virtual time."""


def simulate(
    seed: int,
    scenario: Scenario[Result],
    *,
    faults: Faults = NO_FAULTS,
    limit_s: float = LIMIT_S,
    turns_max: int = TURNS_MAX,
) -> Outcome[Result]:
    """Run ``scenario`` in virtual time.

    Exceptions from the scenario propagate, with the seed and the end of the trace as a note. Raises
    :class:`SimulationHungError` after ``limit_s`` virtual seconds or ``turns_max`` event loop
    iterations, and :class:`~laminar.errors.ConfigError` if trio is not installed. Must not be
    called from a running event loop.
    """
    trio, run_module = _load_trio()
    turns = _Turns(turns_max)
    simulation: list[Simulation] = []

    async def run() -> Outcome[Result]:
        SIMULATED_KEY.set(USER_KEY)
        simulation.append(Simulation(seed, faults))
        with anyio.CancelScope(deadline=limit_s) as scope:
            turns.scope = scope
            result = await scenario(simulation[0])
            return Outcome(
                result=result,
                digest=simulation[0].trace.digest(),
                fired=simulation[0].network.fired,
                turns=turns.count,
                virtual_s=anyio.current_time(),
            )
        raise SimulationHungError(
            f"the scenario did not end within {limit_s:g} virtual seconds "
            f"and {turns_max} turns of the event loop"
        )

    clock = trio.testing.MockClock(autojump_threshold=0)
    options: dict[str, Any] = {"clock": clock, "instruments": [turns]}
    try:
        with _scheduling_from(seed, run_module):
            return anyio.run(run, backend="trio", backend_options=options)
    except BaseException as error:
        error.add_note(f"in the simulation with seed {seed}, which reproduces it")
        if simulation:
            ending = simulation[0].trace.lines(TRACE_LINES)
            error.add_note("the last events:\n" + "\n".join(ending))
        raise


class _Turns:
    """A trio instrument that counts event loop iterations and stops the loop at the limit."""

    def __init__(self, turns_max: int) -> None:
        self.count = 0
        self.scope: anyio.CancelScope | None = None
        self._turns_max = turns_max

    def before_io_wait(self, timeout: float) -> None:
        self.count += 1
        if self.count == self._turns_max and self.scope is not None:
            self.scope.cancel()


def _load_trio() -> tuple[ModuleType, ModuleType]:
    try:
        import trio
        import trio.testing
        from trio._core import _run
    except ImportError as error:
        raise missing_extra("a simulation", "testing", error) from error
    # trio has no public API for deterministic scheduling; Hypothesis uses the same hook.
    if not (hasattr(_run, "_r") and hasattr(_run, "_ALLOW_DETERMINISTIC_SCHEDULING")):
        raise ConfigError(
            f"trio {trio.__version__} does not support deterministic scheduling; use another "
            "version"
        )
    return trio, _run


@contextmanager
def _scheduling_from(seed: int, run_module: Any) -> Iterator[None]:
    """Seed trio's task scheduling order with ``seed``."""
    allowed, state = run_module._ALLOW_DETERMINISTIC_SCHEDULING, run_module._r.getstate()
    run_module._ALLOW_DETERMINISTIC_SCHEDULING = True
    run_module._r.seed(seed)
    try:
        yield
    finally:
        run_module._ALLOW_DETERMINISTIC_SCHEDULING = allowed
        run_module._r.setstate(state)
