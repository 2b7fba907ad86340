"""Runs seeds of the task simulator, and prints how to reproduce each failure.

python -m tests.task_simulation 1234     one seed, with its trace
python -m tests.task_simulation 0 20000  from the first, up to the second
"""

import argparse
import sys
from collections import Counter

from tests.task_simulation.plan import plan_of
from tests.task_simulation.world import World, run_seed


def main():
    parser = argparse.ArgumentParser(
        prog="python -m tests.task_simulation",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("first", type=int, help="the first seed")
    parser.add_argument("end", type=int, nargs="?", help="the first one not to run")
    args = parser.parse_args()
    if args.end is None:
        world = World(plan_of(args.first), args.first)
        try:
            world.run()
        finally:
            print(world.plan)
            for now, *details in world.trace:
                print(f"{now:9.3f}", *details)
        return 0
    failed, fired = 0, Counter()
    for seed in range(args.first, args.end):
        try:
            fired.update(run_seed(seed).fired.keys())
        except Exception as error:  # noqa: BLE001 - any error fails this seed
            failed += 1
            print(f"seed {seed}: {error!r}\n    repeat: python -m tests.task_simulation {seed}")
    print(f"{args.end - args.first} seeds from {args.first}: {failed} failed")
    print("seeds in which each event occurred:", dict(fired.most_common()))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
