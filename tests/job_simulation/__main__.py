"""Runs seeds of the job simulator, and prints how to repeat those that fail."""

import sys

from tests.job_simulation.engines import plans_of, run_engine_seed
from tests.job_simulation.plan import plan_of
from tests.job_simulation.world import run_seed
from tests.seed_runner import Simulator, run_simulator, seed_parser


def run(seed):
    run_seed(seed)
    return ()  # this simulator does not count its faults


def replay(seed):
    print(plan_of(seed))
    run_seed(seed)


def run_engine(seed):
    return run_engine_seed(seed).result.events


def replay_engine(seed):
    print(*plans_of(seed), sep="\n")
    run_engine_seed(seed)


if __name__ == "__main__":
    parser = seed_parser(__doc__)
    parser.add_argument("--engines", action="store_true", help="run generated engines")
    arguments = parser.parse_args()
    command = "python -m tests.job_simulation"
    if arguments.engines:
        simulator = Simulator(f"{command} --engines", run_engine, replay_engine)
    else:
        simulator = Simulator(command, run, replay)
    sys.exit(run_simulator(simulator, arguments))
