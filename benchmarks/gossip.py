"""Laminar's gossip against serf: the same number of agents in the same fault scenario."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import asdict
from itertools import count
from typing import Any

from benchmarks.contest import Contest, Contestant, Measure, Sample
from benchmarks.namespace import inside
from benchmarks.observations import RECOVERED_SECONDS, UNDISTURBED_SECONDS
from benchmarks.peers.fleet import STAGGER_SECONDS
from benchmarks.process import measured
from benchmarks.scenario import Scenario
from benchmarks.settings import Settings
from benchmarks.stats import percentile

MIB = 1 << 20
SEED = 46
REPEATS_MAX = 3
"""A trial takes two minutes."""
IDLE_SECONDS, IDLE_SECONDS_QUICK = 30.0, 5.0
SETTLE_SECONDS, SETTLE_SECONDS_QUICK = 10.0, 2.0
TRIAL_SECONDS_MAX = 600.0
SCENARIOS = (
    Scenario(agents=10, seconds=60, kills=3, short_stops=(1, 2, 3), long_stops=(20,), changes=20),
    Scenario(
        agents=50, seconds=60, kills=5, short_stops=(1, 2, 3) * 2, long_stops=(20,) * 2, changes=20
    ),
)
SCENARIO_QUICK = Scenario(
    agents=5, seconds=30, kills=1, short_stops=(2,), long_stops=(20,), changes=6
)
KILL_P50, KILL_P99 = (f"failure detection, p{at}, s" for at in (50, 99))
KEY_P50, KEY_P99 = (f"update convergence, p{at}, s" for at in (50, 99))
REJOIN = "rejoin after a pause, s"
CATCH_UP = "catch-up after a pause, s"
FALSE_POSITIVES = "false positives"
IDLE, BUSY = (f"bytes/s per node, {phase}" for phase in ("idle", "busy"))
MEASURES = (
    *(Measure(note, target=1.0) for note in (KILL_P99, IDLE, BUSY, KEY_P50, KEY_P99, REJOIN)),
    Measure(FALSE_POSITIVES, count=True, target=1.0),
    Measure(CATCH_UP),
)
OURS, THEIRS = "Laminar", "serf"
METHOD = f"""\
Each agent is a process, in a network namespace that carries only gossip. Agents start
{STAGGER_SECONDS:g} s apart, with the first as seed. Both systems encrypt with AES-256-GCM and have
default settings (serf's `lan` profile; Laminar on uvloop). An idle phase of {IDLE_SECONDS:g} s
begins {SETTLE_SECONDS:g} s after membership converges; the busy phase follows.

- Events are read from each agent's output. For serf that is its log, which is about a second ahead
  of its event handlers. A serf update is a tag, changed by configuration file and SIGHUP.
- Traffic includes packet headers. CPU wait shows how contended the machine was.
- An agent is not counted as an observer of an event if it is killed or paused within
  {UNDISTURBED_SECONDS:g} s after it, or resumed less than {RECOVERED_SECONDS:g} s before it.
- A false positive declares an agent dead that was neither killed nor in a long pause. That ratio
  adds 1 to both counts."""


def contests(settings: Settings) -> Iterator[Contest]:
    """One for each number of agents."""
    for scenario in [SCENARIO_QUICK] if settings.quick else SCENARIOS:
        yield Contest(
            title=f"Gossip: {scenario.agents} agents with failures, pauses and updates",
            unit=KILL_P50,
            higher_is_better=False,
            groups=[
                [_contestant(OURS, scenario, settings), _contestant(THEIRS, scenario, settings)]
            ],
            targets={(OURS, THEIRS): 1.0},
            measures=MEASURES,
            remark=_remark(scenario),
            repeats=min(settings.repeats, REPEATS_MAX),
            warm_ups=0,
        )


def _remark(scenario: Scenario) -> str:
    short, long = len(scenario.short_stops), len(scenario.long_stops)
    return (
        f"Within {scenario.seconds:g} s: {scenario.kills} kills, {short} pauses of 1 to 3 s, "
        f"{long} of {scenario.long_stops[0]:g} s, and {scenario.changes} key updates, on the same "
        "random schedule for both systems."
    )


def _contestant(system: str, scenario: Scenario, settings: Settings) -> Contestant:
    # Each turn has a seed of its own, and both contestants of a turn have the same.
    seeds = count(SEED)
    return Contestant.from_trial(
        system,
        lambda: _trial(system.lower(), scenario, next(seeds), settings),
        ours=system == OURS,
    )


def _trial(system: str, scenario: Scenario, seed: int, settings: Settings) -> Sample:
    folder = settings.scratch / "gossip"
    folder.mkdir(parents=True, exist_ok=True)
    report = measured(
        "fleet:run",
        settings.logs,
        TRIAL_SECONDS_MAX,
        inside=inside(),
        system=system,
        folder=str(folder),
        agents=scenario.agents,
        settle_seconds=SETTLE_SECONDS_QUICK if settings.quick else SETTLE_SECONDS,
        idle_seconds=IDLE_SECONDS_QUICK if settings.quick else IDLE_SECONDS,
        busy_seconds=scenario.seconds,
        actions=[asdict(action) for action in scenario.actions(seed)],
    )
    return to_sample(report)


def to_sample(report: dict[str, Any]) -> Sample:
    """Convert a fleet's report into named metrics."""
    idle, busy = report["phases"]
    return Sample(
        percentile(report["detections"], 50),
        {
            KILL_P99: percentile(report["detections"], 99),
            IDLE: idle["network_bytes"],
            BUSY: busy["network_bytes"],
            KEY_P50: percentile(report["convergences"], 50),
            KEY_P99: percentile(report["convergences"], 99),
            REJOIN: max(report["rejoins"]),
            CATCH_UP: max(report["catch_ups"]),
            FALSE_POSITIVES: report["false_positives"],
            "missed events": report["missed"],
            **{
                f"{what}, ms/s per node, {phase}": used[f"{key}_seconds"] * 1000
                for phase, used in (("idle", idle), ("busy", busy))
                for what, key in (("CPU time", "cpu"), ("CPU wait", "waited"))
            },
            "RSS per node, MiB": report["resident_bytes"] / MIB,
            "join convergence, s": report["join_seconds"],
        },
    )
