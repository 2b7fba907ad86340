"""Which observations count as detections, as missed and as false positives."""

from __future__ import annotations

import pytest

from benchmarks.observations import (
    RECOVERED_SECONDS,
    UNDISTURBED_SECONDS,
    EventKind,
    Observation,
    Timeline,
)
from benchmarks.scenario import Action, ActionKind

ENDED = 200.0
LATER = 100.0 + 2 * UNDISTURBED_SECONDS
KILL = Action(100.0, ActionKind.KILL, 0)
CHANGE = Action(100.0, ActionKind.CHANGE, 0, "new")


def stop(agent: int, start: float, end: float) -> list[Action]:
    return [Action(start, ActionKind.STOP, agent), Action(end, ActionKind.RESUME, agent)]


def dead(at: float, observer: int, agent: int = 0) -> Observation:
    return Observation(at, observer, agent, EventKind.DEAD)


def alive(at: float, observer: int, agent: int = 0) -> Observation:
    return Observation(at, observer, agent, EventKind.ALIVE)


def changed(at: float, observer: int, value: str | None = None) -> Observation:
    return Observation(at, observer, 0, EventKind.CHANGED, value)


def timeline(agents: int, done: list[Action], seen: list[Observation]) -> Timeline:
    return Timeline(agents, done, seen, ENDED)


# -- detection ------------------------------------------------------------------------------------


def test_a_detection_is_the_first_dead_report_of_each_observer() -> None:
    seen = [dead(106.0, 2), dead(104.0, 1), dead(109.0, 1), alive(101.0, 1)]
    found = timeline(3, [KILL], seen).detections()
    assert (list(found.seconds), found.missed) == ([4.0, 6.0], 0)


def test_an_earlier_report_or_one_about_another_agent_is_no_detection() -> None:
    found = timeline(3, [KILL], [dead(99.0, 1), dead(101.0, 1, agent=2), dead(103.0, 2)])
    assert list(found.detections().seconds) == [100.0, 3.0]
    assert found.detections().missed == found.missed == 1


@pytest.mark.parametrize(
    ("faults", "counts"),
    [
        ([Action(50.0, ActionKind.KILL, 1)], False),
        ([Action(100.0 + UNDISTURBED_SECONDS / 2, ActionKind.KILL, 1)], False),
        ([Action(LATER, ActionKind.KILL, 1)], True),
        (stop(1, 50.0, 100.0 - RECOVERED_SECONDS * 2), True),
        (stop(1, 95.0, 98.0), False),
        (stop(1, 98.0, 101.0), False),
        (stop(1, 100.0 + UNDISTURBED_SECONDS / 2, 130.0), False),
        (stop(1, LATER, LATER + 3), True),
    ],
)
def test_a_killed_or_paused_agent_is_not_an_observer(faults: list[Action], counts: bool) -> None:
    done = sorted([KILL, *faults], key=lambda action: action.at)
    found = timeline(3, done, [dead(104.0, 1), dead(105.0, 2)]).detections()
    assert (4.0 in found.seconds, 5.0 in found.seconds) == (counts, True)


# -- keys -----------------------------------------------------------------------------------------


def test_a_key_has_converged_when_the_last_observer_has_it() -> None:
    found = timeline(3, [CHANGE], [changed(101.0, 1), changed(100.5, 2)]).convergences()
    assert (list(found.seconds), found.missed) == ([1.0], 0)


def test_a_different_value_does_not_count_as_convergence() -> None:
    seen = [changed(100.5, 1, "old"), changed(101.5, 1, "new"), changed(102.0, 2, "new")]
    assert list(timeline(3, [CHANGE], seen).convergences().seconds) == [2.0]
    assert timeline(3, [CHANGE], seen[:2]).convergences().missed == 1


def test_a_resumed_agent_catches_up_with_the_last_change_of_each_key() -> None:
    done = [
        Action(100.0, ActionKind.STOP, 2),
        Action(101.0, ActionKind.CHANGE, 0, "newer"),
        Action(110.0, ActionKind.CHANGE, 0, "newest"),
        Action(120.0, ActionKind.RESUME, 2),
    ]
    seen = [changed(121.0, 2, "newer"), changed(123.0, 2, "newest")]
    assert list(timeline(3, done, seen).catch_ups().seconds) == [3.0]
    assert timeline(3, done, seen[:1]).catch_ups().missed == 1
    unnamed = [changed(110.1, 2), changed(122.0, 2)]  # the first was reported before the resume
    assert list(timeline(3, done, unnamed).catch_ups().seconds) == [2.0]


# -- stops ----------------------------------------------------------------------------------------


def test_a_rejoin_ends_when_all_observers_of_the_death_report_alive() -> None:
    seen = [
        *(dead(110.0, observer) for observer in (1, 2)),
        alive(119.0, 1),
        dead(119.5, 1),
        alive(120.1, 1),
        alive(120.4, 2),
    ]
    found = timeline(4, stop(0, 100.0, 120.0), seen).rejoins()
    assert [round(seconds, 3) for seconds in found.seconds] == [0.4]
    assert found.missed == 0
    assert timeline(4, stop(0, 100.0, 120.0), seen[:-1]).rejoins().missed == 1


def test_an_undetected_long_stop_is_missed() -> None:
    assert timeline(3, stop(0, 100.0, 120.0), []).rejoins().missed == 1


def test_a_short_stop_has_no_rejoin() -> None:
    found = timeline(3, stop(0, 100.0, 103.0), []).rejoins()
    assert (list(found.seconds), found.missed) == ([], 0)


@pytest.mark.parametrize(
    ("done", "at", "is_false_positive"),
    [
        ([], 50.0, True),
        ([KILL], 99.9, True),
        ([KILL], 100.1, False),
        (stop(0, 100.0, 103.0), 102.0, True),
        (stop(0, 100.0, 103.0), 104.0, True),
        (stop(0, 100.0, 120.0), 110.0, False),
        (stop(0, 100.0, 120.0), 120.1, True),
    ],
)
def test_a_dead_report_about_a_live_agent_is_a_false_positive(
    done: list[Action], at: float, is_false_positive: bool
) -> None:
    assert bool(timeline(3, done, [dead(at, 1)]).false_positives()) is is_false_positive


def test_nothing_is_missed_when_all_actions_are_observed() -> None:
    done = [CHANGE, Action(101.0, ActionKind.KILL, 2)]
    seen = [changed(101.0, 1), dead(105.0, 0, agent=2), dead(105.0, 1, agent=2)]
    assert timeline(3, done, seen).missed == 0
