"""Runs seeds of the job simulator, and prints how to reproduce each failure.

python -m tests.job_simulation 1234             one seed, with its plan and the end of its trace
python -m tests.job_simulation 0 5000 --jobs 2  from the first, up to the second, in two processes
"""

import argparse
import logging
import sys
import traceback
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

from tests.job_simulation.plan import plan_of
from tests.job_simulation.world import run_seed


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.job_simulation",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("first", type=int, help="the first seed")
    parser.add_argument("end", type=int, nargs="?", help="the first one not to run")
    parser.add_argument("--jobs", type=int, default=1, help="processes (default: 1)")
    args = parser.parse_args()
    logging.disable()  # the injected faults would flood the log
    if args.end is None:
        print(plan_of(args.first))
        print(failure(args.first, traceback.format_exc) or "passed")
        return 0
    seeds = range(args.first, args.end)
    failed = 0
    with ProcessPoolExecutor(args.jobs, get_context("fork")) as pool:
        for seed, why in zip(seeds, pool.map(failure, seeds, chunksize=20), strict=True):
            if why:
                failed += 1
                repeat = f"python -m tests.job_simulation {seed}"
                print(f"seed {seed}: {why}\n    repeat: {repeat}", flush=True)
    print(f"{len(seeds)} seeds from {args.first}: {failed} failed")
    return 1 if failed else 0


def failure(seed: int, describe=lambda: repr(sys.exception())) -> str:
    """Why ``seed`` failed, or nothing."""
    try:
        run_seed(seed)
    except Exception:  # noqa: BLE001 - any error fails this seed
        return describe()
    return ""


if __name__ == "__main__":
    sys.exit(main())
