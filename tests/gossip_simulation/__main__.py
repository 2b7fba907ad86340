"""``python -m tests.gossip_simulation FIRST [LAST] [--jobs N]``: seeded gossip fault runs."""

import argparse
import sys
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

from tests.gossip_simulation.scenario import FAULT_KINDS, Scenario

FULL_COVERAGE_SEEDS = 100
"""From this many seeds on, every kind of fault must have been injected."""


def run(seed):
    """The seed, its failure if any, and the injected faults."""
    scenario = Scenario(seed)
    try:
        scenario.run()
    except AssertionError as error:
        return seed, str(error), scenario.injected
    return seed, None, scenario.injected


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("first", type=int)
    parser.add_argument("last", type=int, nargs="?", help="seeds up to, not including, this one")
    parser.add_argument("--jobs", type=int, default=1)
    arguments = parser.parse_args()
    last = arguments.last or arguments.first + 1
    failed, injected = 0, Counter()
    with ProcessPoolExecutor(arguments.jobs, get_context("fork")) as pool:
        for seed, error, faults in pool.map(run, range(arguments.first, last), chunksize=8):
            injected.update(faults)
            if error is not None:
                failed += 1
                print(f"seed {seed}: {error}", flush=True)  # noqa: T201
    print(f"{last - arguments.first} seeds, {failed} failed")  # noqa: T201
    print(", ".join(f"{fault}: {injected[fault]}" for fault in sorted(FAULT_KINDS)))  # noqa: T201
    missing = [fault for fault in FAULT_KINDS if not injected[fault]]
    if missing and last - arguments.first >= FULL_COVERAGE_SEEDS:
        print(f"never injected: {', '.join(missing)}")  # noqa: T201
        return 1
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
