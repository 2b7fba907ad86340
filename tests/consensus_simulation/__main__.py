"""Runs seeds of the consensus simulator, and prints how to repeat those that fail."""

import sys

from tests.consensus_simulation.plan import FAULTS, run_seed
from tests.seed_runner import Simulator, run_simulator, seed_parser


def run(seed):
    return run_seed(seed).fired


def replay(seed):
    for now, *details in run_seed(seed).trace:
        print(f"{now:9.4f}", *details)


if __name__ == "__main__":
    simulator = Simulator(
        "python -m tests.consensus_simulation", run, replay, FAULTS, coverage_seeds_min=1000
    )
    sys.exit(run_simulator(simulator, seed_parser(__doc__).parse_args()))
