"""Runs seeds of the consensus simulator, and prints how to reproduce each failure.

python -m tests.consensus_simulation 1234             one seed, with its trace
python -m tests.consensus_simulation 0 50000 --jobs 2 from the first, up to the second
"""

import argparse
import sys
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

from tests.consensus_simulation.plan import FAULTS, run_seed

COVERAGE_SEEDS_MIN = 1000
"""With this many seeds, every fault must fire."""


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
        for now, *details in run_seed(args.first).trace:
            print(f"{now:9.4f} {' '.join(map(str, details))}")
        return 0
    seeds, failed, fired = range(args.first, args.end), 0, Counter[str]()
    with ProcessPoolExecutor(args.jobs, get_context("fork")) as pool:
        for seed, (why, faults) in zip(seeds, pool.map(run, seeds, chunksize=50), strict=True):
            fired.update(faults)
            if why:
                failed += 1
                repeat = f"python -m tests.consensus_simulation {seed}"
                print(f"seed {seed}: {why}\n    repeat: {repeat}", flush=True)
    print(f"{len(seeds)} seeds from {args.first}: {failed} failed")
    print("seeds in which each fault fired:", dict(fired.most_common()))
    never_fired = FAULTS - fired.keys()
    if never_fired and len(seeds) >= COVERAGE_SEEDS_MIN:
        print(f"never fired: {', '.join(sorted(never_fired))}")
        return 1
    return 1 if failed else 0


def run(seed: int) -> tuple[str, list[str]]:
    """Why ``seed`` failed, if it did, and which faults fired."""
    try:
        return "", list(run_seed(seed).fired)
    except Exception as error:  # noqa: BLE001 - any error fails this seed
        return repr(error), []


if __name__ == "__main__":
    sys.exit(main())
