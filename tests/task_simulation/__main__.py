"""Runs seeds of the task simulator, and prints how to repeat those that fail."""

import sys

from tests.seed_runner import Simulator, run_simulator, seed_parser
from tests.task_simulation.plan import plan_of
from tests.task_simulation.world import World, run_seed


def run(seed):
    return run_seed(seed).fired


def replay(seed):
    world = World(plan_of(seed), seed)
    try:
        world.run()
    finally:
        print(world.plan)
        for now, *details in world.trace:
            print(f"{now:9.3f}", *details)


if __name__ == "__main__":
    simulator = Simulator("python -m tests.task_simulation", run, replay)
    sys.exit(run_simulator(simulator, seed_parser(__doc__).parse_args()))
