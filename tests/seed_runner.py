"""The command line of all simulators: replays one seed, or runs a range of seeds."""

import argparse
import logging
import sys
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from multiprocessing import get_context

PROGRESS_SEEDS = 1000
CHUNK_SEEDS_MAX = 50


@dataclass(frozen=True)
class Simulator:
    command: str
    """The command that replays a seed, without the seed."""
    run: Callable[[int], Iterable[str]]
    """Runs a seed, and returns the faults that fired. Any exception fails the seed."""
    replay: Callable[[int], None]
    """Runs a seed, and prints its details."""
    required_faults: Collection[str] = ()
    """Each of these must fire in some seed."""
    shares_min: Mapping[str, float] = field(default_factory=dict)
    """The smallest share of the seeds in which a fault must fire."""
    coverage_seeds_min: int = 0
    """A shorter run is too short for the two requirements above."""


def seed_parser(description):
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("first", type=int, help="the first seed; alone, it is replayed in detail")
    parser.add_argument("end", type=int, nargs="?", help="the first seed not to run")
    parser.add_argument("--jobs", type=int, default=1, help="processes (default: 1)")
    return parser


def run_simulator(simulator, arguments):
    """Returns the exit code. A replayed seed that fails raises its error."""
    logging.disable()  # the injected faults would flood the log
    if arguments.end is None:
        simulator.replay(arguments.first)
        print("passed")
        return 0
    seeds = range(arguments.first, arguments.end)
    failures, fired = _run_range(simulator, seeds, arguments.jobs)
    print(f"seeds in which each fault fired: {dict(fired.most_common())}")
    print(f"{len(seeds)} seeds from {seeds.start}: {failures} failed")
    too_rare = set(simulator.required_faults) - fired.keys()
    for fault, share in simulator.shares_min.items():
        if fired[fault] < share * len(seeds):
            too_rare.add(fault)
    if too_rare and len(seeds) >= simulator.coverage_seeds_min:
        print(f"fired too rarely: {', '.join(sorted(too_rare))}")
        return 1
    return 1 if failures else 0


def _run_range(simulator, seeds, jobs):
    """Returns the number of failed seeds, and the number of seeds in which each fault fired."""
    failures = 0
    fired = Counter()
    chunk_seeds = min(CHUNK_SEEDS_MAX, 1 + len(seeds) // (20 * jobs))
    with ProcessPoolExecutor(jobs, get_context("fork")) as pool:
        outcomes = pool.map(partial(_run_seed, simulator.run), seeds, chunksize=chunk_seeds)
        for done, (seed, error, faults) in enumerate(outcomes, 1):
            fired.update(faults)
            if error:
                failures += 1
                print(f"seed {seed}: {error}\n    repeat: {simulator.command} {seed}", flush=True)
            if done % PROGRESS_SEEDS == 0:
                print(f"{done} seeds, {failures} failed", file=sys.stderr)
    return failures, fired


def _run_seed(run, seed):
    try:
        return seed, None, set(run(seed))
    except Exception as error:  # noqa: BLE001 - any error fails this seed
        return seed, repr(error), set()
