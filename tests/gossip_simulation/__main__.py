"""Runs seeds of the gossip simulator, and prints how to repeat those that fail."""

import sys

from tests.gossip_simulation.scenario import FAULT_KINDS, Scenario
from tests.seed_runner import Simulator, run_simulator, seed_parser


def run(seed):
    scenario = Scenario(seed)
    scenario.run()
    return {fault: count for fault, count in scenario.injected.items() if count}


def replay(seed):
    print("faults:", run(seed))


if __name__ == "__main__":
    simulator = Simulator(
        "python -m tests.gossip_simulation", run, replay, FAULT_KINDS, coverage_seeds_min=100
    )
    sys.exit(run_simulator(simulator, seed_parser(__doc__).parse_args()))
