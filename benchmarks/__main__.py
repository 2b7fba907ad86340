"""``python -m benchmarks``: run contests, print their tables and save their results."""

from __future__ import annotations

import argparse
import importlib
import os
import signal
import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path

from benchmarks import document, headlines, namespace, saved
from benchmarks.contest import log, run_contest
from benchmarks.process import PeerMissing, descendants, terminate_all
from benchmarks.report import to_text
from benchmarks.settings import Settings
from tests import no_metadata

ISOLATED = (
    "repartition",
    "batch.random_shuffle",
    "fabric.join",
    "fabric.stored",
    "inputs.latency",
)
"""These start Ray, Daft or cloud SDKs, which probe instance metadata addresses."""


def arguments() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks", description="Compare Laminar with its peers on this machine."
    )
    add = parser.add_argument
    add("--only", choices=document.SECTIONS, action="append", help="run this section; repeatable")
    add("--match", action="append", metavar="TEXT", help="run contests with TEXT in their title")
    add("--headlines", action="store_true", help="run only the contests of the README's table")
    add("--repeats", type=int, help="trials per contestant (default 3, or 1 with --quick)")
    add("--quick", action="store_true", help="smoke test on small inputs; saves nothing")
    add("--write-docs", action="store_true", help="rebuild the pages after the run")
    add("--docs-only", action="store_true", help="rebuild the pages without running anything")
    add("--results", type=Path, default=Path("benchmarks/results"), help="saved results")
    add("--cache", type=Path, default=Path("build/bench-data"), help="generated inputs")
    add("--scratch", type=Path, default=Path("build/bench-scratch"), help="outputs and logs")
    add("--isolated", help=argparse.SUPPRESS)  # the one section that a subprocess runs
    options = parser.parse_args()
    if options.repeats is not None and options.repeats < 1:
        parser.error("--repeats must be at least 1")
    if options.headlines and options.quick:
        parser.error("--headlines needs the full inputs: omit --quick")
    return options


def run(name: str, options: argparse.Namespace) -> bool:
    """Run the contests of one module; returns whether no contestant failed."""
    repeats = options.repeats or (1 if options.quick else 3)
    settings = Settings(
        options.cache.absolute(), options.scratch.absolute(), repeats, options.quick
    )
    module = importlib.import_module(f"benchmarks.{name}")
    if name in ISOLATED and not (options.isolated or namespace.is_isolated()):
        command = [sys.executable, "-m", "benchmarks", *sys.argv[1:], f"--isolated={name}"]
        return subprocess.Popen([sys.executable, "-m", namespace.__name__, *command]).wait() == 0
    outcomes = []
    for contest in module.contests(settings):
        if options.headlines and not headlines.is_headline(name, contest.title):
            continue
        if any(text in contest.title for text in options.match or [""]):
            started = time.monotonic()
            outcome = run_contest(
                replace(contest, warm_ups=0) if options.quick else contest, repeats
            )
            print(to_text(outcome), flush=True)
            log(f"   took {time.monotonic() - started:.0f} s")
            if not options.quick:
                saved.save(options.results, name, outcome)
            outcomes.append(outcome)
    if hasattr(module, "console_summary"):
        print(module.console_summary(outcomes), flush=True)
    return not any(outcome.failed for outcome in outcomes)


def main() -> int:
    """Returns 1 if a contestant failed; missing peers and missed targets are not failures."""
    options = arguments()
    os.environ.update(no_metadata.ENVIRONMENT)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # unwind, which stops the children
    sections = headlines.TITLE_ENDINGS if options.headlines else document.SECTIONS
    names = [options.isolated] if options.isolated else options.only or sections
    try:
        passed = [] if options.docs_only else [run(name, options) for name in names]
    except PeerMissing as missing:
        log(f"no input: {missing}")
        return 1
    except KeyboardInterrupt:
        log("interrupted")
        return 130
    finally:
        # An interrupt may come between the start of a child and the line that registers it.
        terminate_all(descendants(os.getpid())[1:])
    if options.docs_only or (options.write_docs and not options.isolated):
        for path, page in document.build(options.results, Path()).items():
            path.write_text(page)
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
