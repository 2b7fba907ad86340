"""Runs seeds of the fabric's simulator, and prints how to repeat those that fail."""

import sys
from functools import partial
from types import ModuleType
from typing import NamedTuple

from tests.seed_runner import Simulator, run_simulator, seed_parser
from tests.simulation import (
    abandoned,
    budgets,
    disagreements,
    fetches,
    outages,
    restarts,
    roles,
    world,
)

SHARES_MIN = {
    "delay": 0.75,
    "full_buffer": 0.5,
    "reset": 0.3,
    "refused": 0.175,
    "one_sided_reset": 0.125,
    "kv_error": 0.1,
    "bad_address": 0.1,
    "slow_reader": 0.075,
    "one_way_partition": 0.1,
    "pause": 0.1,
    "partition": 0.1,
    "unanswered": 0.075,
    "byte_by_byte": 0.075,
    "half_open": 0.0375,
    "crash": 0.02,
    "compression": 0.03,
    "grant": 0.2,
}
"""The minimum share of seeds in which each fault must trigger."""


class Scenario(NamedTuple):
    module: ModuleType
    """Has ``plan_of`` and ``run_seed``."""
    coverage_seeds_min: int
    shares_min: dict[str, float]


SCENARIOS = {
    "channels": Scenario(world, 2000, SHARES_MIN),
    "restarts": Scenario(restarts, 50, {"crash": 0.8, "failed": 0.4}),
    "roles": Scenario(roles, 500, {"failed": 0.3, "complete": 0.2, "restarted": 0.2}),
    "disagreements": Scenario(disagreements, 500, {"failed": 0.4, "complete": 0.2}),
    "abandoned": Scenario(abandoned, 200, {"dropped": 0.3, "complete": 0.8}),
    "outages": Scenario(outages, 200, {"false_death": 0.2, "renewed": 0.02}),
    "budgets": Scenario(budgets, 200, {"pause": 0.15, "overtaken": 0.15, "left": 0.1}),
    "fetches": Scenario(
        fetches,
        500,
        {
            "spilled": 0.5,
            "output_lost": 0.3,
            "abandoned": 0.3,
            "remote_drop": 0.1,
            "unreachable": 0.02,
            "fail_over": 0.03,
        },
    ),
}


def run(scenario, seed):
    return SCENARIOS[scenario].module.run_seed(seed).fired


def replay(scenario, seed):
    module = SCENARIOS[scenario].module
    print(module.plan_of(seed))
    outcome = module.run_seed(seed)
    print(f"{outcome.turns} turns, {outcome.virtual_s:g} virtual seconds, trace {outcome.digest}")
    print("faults:", ", ".join(f"{name} {count}" for name, count in outcome.fired.items()))


def main():
    parser = seed_parser(__doc__)
    parser.add_argument("--scenario", choices=SCENARIOS, default="channels")
    arguments = parser.parse_args()
    name = arguments.scenario
    simulator = Simulator(
        f"python -m tests.simulation --scenario {name}",
        partial(run, name),
        partial(replay, name),
        shares_min=SCENARIOS[name].shares_min,
        coverage_seeds_min=SCENARIOS[name].coverage_seeds_min,
    )
    return run_simulator(simulator, arguments)


if __name__ == "__main__":
    sys.exit(main())
