"""Runs seeds of the job simulator, and prints how to repeat those that fail."""

import sys

from tests.job_simulation.plan import plan_of
from tests.job_simulation.world import run_seed
from tests.seed_runner import Simulator, run_simulator, seed_parser


def run(seed):
    run_seed(seed)
    return ()  # this simulator does not count its faults


def replay(seed):
    print(plan_of(seed))
    run_seed(seed)


if __name__ == "__main__":
    simulator = Simulator("python -m tests.job_simulation", run, replay)
    sys.exit(run_simulator(simulator, seed_parser(__doc__).parse_args()))
