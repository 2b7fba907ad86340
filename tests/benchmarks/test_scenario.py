"""Fault scenarios are deterministic for a seed, and fair to measure."""

from __future__ import annotations

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from benchmarks.gossip import SCENARIO_QUICK, SCENARIOS
from benchmarks.scenario import Action, ActionKind, Scenario

SEEDS = st.integers(min_value=0, max_value=2**32)
EACH_SCENARIO = pytest.mark.parametrize(
    "scenario", [*SCENARIOS, SCENARIO_QUICK], ids=lambda o: str(o.agents)
)


def of_kind(actions: list[Action], kind: ActionKind) -> list[Action]:
    return [action for action in actions if action.kind is kind]


@EACH_SCENARIO
def test_actions_are_determined_by_the_seed(scenario: Scenario) -> None:
    assert scenario.actions(1) == scenario.actions(1) != scenario.actions(2)


@EACH_SCENARIO
@given(seed=SEEDS)
def test_all_actions_are_scheduled_in_order_within_the_duration(
    scenario: Scenario, seed: int
) -> None:
    actions = scenario.actions(seed)
    times = [action.at for action in actions]
    stops = [*scenario.short_stops, *scenario.long_stops]
    assert times == sorted(times)
    assert all(0 <= at <= scenario.seconds for at in times)
    assert len(of_kind(actions, ActionKind.KILL)) == scenario.kills
    assert len(of_kind(actions, ActionKind.CHANGE)) == scenario.changes
    lengths = [
        resume.at - stop.at
        for stop in of_kind(actions, ActionKind.STOP)
        for resume in of_kind(actions, ActionKind.RESUME)
        if stop.agent == resume.agent
    ]
    assert sorted(lengths) == pytest.approx(sorted(stops))


@EACH_SCENARIO
@given(seed=SEEDS)
def test_no_agent_has_two_faults_or_a_fault_and_an_update(scenario: Scenario, seed: int) -> None:
    actions = scenario.actions(seed)
    faulty = [
        action.agent for action in actions if action.kind in (ActionKind.KILL, ActionKind.STOP)
    ]
    assert len(set(faulty)) == len(faulty)
    assert not {action.agent for action in of_kind(actions, ActionKind.CHANGE)} & {*faulty}


@EACH_SCENARIO
@given(seed=SEEDS)
def test_a_key_has_time_to_converge_before_its_next_change(scenario: Scenario, seed: int) -> None:
    changes = of_kind(scenario.actions(seed), ActionKind.CHANGE)
    assert len({change.value for change in changes}) == len(changes)
    for owner in {change.agent for change in changes}:
        times = [change.at for change in changes if change.agent == owner]
        assert all(later - earlier > 5 for earlier, later in pairwise(times))


def test_a_scenario_requires_two_agents_without_faults() -> None:
    Scenario(agents=5, seconds=60, kills=1, short_stops=(1,), long_stops=(20,), changes=1)
    with pytest.raises(ValueError, match="4 agents are too few"):
        Scenario(agents=4, seconds=60, kills=1, short_stops=(1,), long_stops=(20,), changes=1)
