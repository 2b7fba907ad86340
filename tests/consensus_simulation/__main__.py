"""Runs seeds of the simulator of replicated logs, and says how to repeat those that fail.

python -m tests.consensus_simulation 1234             one seed, with what happened
python -m tests.consensus_simulation 0 50000 --jobs 2 from the first, up to the second
"""

import argparse
import sys
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

from tests.consensus_simulation.plan import FAULTS, run_seed

SEEDS_ENOUGH = 1000
"""In so many runs everything has to go wrong."""


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.consensus_simulation",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("first", type=int, help="the first seed")
    parser.add_argument("end", type=int, nargs="?", help="the first one not to run")
    parser.add_argument("--jobs", type=int, default=1, help="processes (default: 1)")
    args = parser.parse_args()
    if args.end is None:
        for now, *what in run_seed(args.first).trace:
            print(f"{now:9.4f} {' '.join(map(str, what))}")
        return 0
    seeds, failed, struck = range(args.first, args.end), 0, Counter[str]()
    with ProcessPoolExecutor(args.jobs, get_context("fork")) as pool:
        for seed, (why, faults) in zip(seeds, pool.map(run, seeds, chunksize=50), strict=True):
            struck.update(faults)
            if why:
                failed += 1
                repeat = f"python -m tests.consensus_simulation {seed}"
                print(f"seed {seed}: {why}\n    repeat: {repeat}", flush=True)
    print(f"{len(seeds)} seeds from {args.first}: {failed} failed")
    print("seeds in which each fault struck:", dict(struck.most_common()))
    spared = FAULTS - struck.keys()
    if spared and len(seeds) >= SEEDS_ENOUGH:
        print(f"never struck: {', '.join(sorted(spared))}")
        return 1
    return 1 if failed else 0


def run(seed: int) -> tuple[str, list[str]]:
    """Why ``seed`` failed, if it did, and which faults struck."""
    try:
        return "", list(run_seed(seed).fired)
    except Exception as error:  # noqa: BLE001 - whatever it is, it is of this seed
        return repr(error), []


if __name__ == "__main__":
    sys.exit(main())
