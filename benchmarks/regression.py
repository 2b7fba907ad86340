"""``python -m benchmarks.regression RELEASE...``: this code against releases. Saves nothing."""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from itertools import product
from pathlib import Path
from typing import NamedTuple

from benchmarks import consensus, data, parquet, release, stream
from benchmarks.batch import join, shaped_jobs, sql, sql_clusters, sql_tpcds
from benchmarks.contest import Contest, Contestant, Measure, Sample, log, run_contest
from benchmarks.exchange import latency, mesh
from benchmarks.fabric import busy, fetch, retained
from benchmarks.fabric import join as task_join
from benchmarks.fabric.rows import COLLECTIVE
from benchmarks.inputs.files import csv_file
from benchmarks.large import share
from benchmarks.process import PeerMissing, descendants, terminate_all
from benchmarks.report import to_text
from benchmarks.sender_receiver import sender_receiver
from benchmarks.settings import Settings
from benchmarks.streaming import long, upserts
from benchmarks.streaming.engines import OURS, Engines, Task

CURRENT = "this code"
TARGET = 0.97
LATENCY_TARGET = 1 / 1.1
LOSS_QUERY = 13
QUERIES = long.EVENTS | {"unique": 40_000_000, "timer": 40_000_000}
"""The number of events of each; the last two put their rows into event-time order."""
SHARES = dict(zip(("16gib", "1tib", "8tib"), share.SHAPES, strict=True))
"""One node's share of a large shuffle, per GiB."""
LONE = {"lone-batch": "A lone batch", "lone-barrier": "A lone barrier"}
"""The latency of a quiet exchange between two processes.

A batch is timed from ``send`` until the other process has it, and a barrier from the later of the
two calls until both have aligned it.
"""
FETCHES = {
    "fetch-busy": {
        "Fetching from a busy holder": ("server", False),
        "Fetching into a busy reader": ("client", False),
    },
    "fetch-tls": {
        "Fetching, TLS": (None, True),
        "Fetching from a busy holder, TLS": ("server", True),
        "Fetching into a busy reader, TLS": ("client", True),
    },
}
"""For each contest, the process that has a busy thread, and whether it is encrypted."""
FETCH_PARTS = (*FETCHES, "fetch-spilled", "fabric")
FETCH_TARGET = 1.0
DEFAULT_PARTS = ("connection", "files", "q5", "q8", "unique")


def contests(part: str, releases: Mapping[str, Path], settings: Settings) -> Iterator[Contest]:
    """The contests of one part; ``releases`` has the folder that contains each one's package."""
    contest = partial(_contest, releases)
    if part == "connection":
        for rows in stream.STREAM_MIB:
            title = f"One connection, batches of {rows:,} rows"
            yield contest(title, "MiB/s", partial(_connection, settings, rows))
    elif part == "shapes":
        moved = [Measure(note, count=True) for note in (shaped_jobs.FETCHED, shaped_jobs.WRITTEN)]
        for shape in shaped_jobs.SHAPES:
            shaped = contest(shape.title, "CPU seconds", partial(_shape, settings, shape))
            yield replace(shaped, measures=moved, warm_ups=0)
    elif part in LONE:
        yield from _lone_contests(part, releases, settings)
    elif part in FETCH_PARTS:
        yield from _fetch_contests(part, releases, settings)
    elif part in SHARES:
        node = partial(_share, settings, SHARES[part])
        yield replace(contest(SHARES[part].title, "CPU seconds", node), warm_ups=0)
    elif part == "workers":
        for name, size in sql_clusters.LAYOUTS.items():
            layout = partial(_layout, settings, size)
            yield replace(contest(f"Five queries: {name}", "CPU seconds", layout), warm_ups=0)
    elif part in SIMPLE_PARTS:
        title, unit, contestant, warm_ups = SIMPLE_PARTS[part]
        yield replace(contest(title, unit, partial(contestant, settings)), warm_ups=warm_ups)
    else:
        task = Task(part, QUERIES[part])
        with ExitStack() as stack:

            def job(code: Path) -> Contestant:
                return stack.enter_context(Engines(settings, code)).contestant(OURS, task)

            # Without a warm-up, the first contestant alone would read the input from disk.
            yield contest(f"Long Nexmark: {part}", "M rows/s", job)


def _contest(
    releases: Mapping[str, Path],
    title: str,
    unit: str,
    make: Callable[[Path], Contestant],
    target: float = TARGET,
) -> Contest:
    group = [
        replace(make(code), name=name, ours=name == CURRENT)
        for name, code in {CURRENT: release.PROJECT, **releases}.items()
    ]
    targets = {(CURRENT, name): target for name in releases}
    return Contest(title, unit, not unit.endswith("seconds"), [group], targets)


def _lone_contests(
    part: str, releases: Mapping[str, Path], settings: Settings
) -> Iterator[Contest]:
    def contestant(name: str, is_busy: bool, code: Path) -> Contestant:
        options = {"barriers": part == "lone-barrier", "inside": release.importing(code)}
        return Contestant(
            OURS, partial(latency.quiet_trials, settings, name, busy=is_busy, **options)
        )

    for name, is_busy in product((mesh.ASYNC, mesh.BLOCKING), (False, True)):
        title = f"{LONE[part]}: {name}, {'beside a busy thread' if is_busy else 'idle'}"
        make = partial(contestant, name, is_busy)
        yield _contest(releases, title, "milliseconds", make, LATENCY_TARGET)


def _fetch_contests(
    part: str, releases: Mapping[str, Path], settings: Settings
) -> Iterator[Contest]:
    contest = partial(_contest, releases, target=FETCH_TARGET)
    if part in FETCHES:
        for title, conditions in FETCHES[part].items():
            fetches = partial(busy.fetches_of, settings, *conditions)
            yield replace(contest(title, "MiB/s", fetches), warm_ups=0)
    elif part == "fabric":
        source = data.lineitem(settings.cache, parquet.scaled(settings, 1))
        for title, case in fetch.CASES.items():
            shuffle = partial(_fetch_case, settings, source, case)
            yield _contest(releases, title, "CPU seconds", shuffle)
        collective = partial(retained.spilled_of, settings, kind=COLLECTIVE)
        yield _contest(releases, f"{COLLECTIVE} of lineitem, spilled", "seconds", collective)
    else:
        make = partial(retained.spilled_of, settings)
        spilled = contest("Write and read lineitem, spilled", "seconds", make)
        yield replace(spilled, measures=[Measure("reading", target=FETCH_TARGET)])


def _fetch_case(settings: Settings, source: Path, case: fetch.Case, code: Path) -> Contestant:
    shuffle = settings, source, case, fetch.cpu_sample, fetch.OURS
    return Contestant(OURS, partial(fetch.trials, *shuffle, release.importing(code)))


def _shape(settings: Settings, shape: shaped_jobs.Shape, code: Path) -> Contestant:
    job = shape.job, shape.source(settings), release.importing(code)
    return Contestant.from_trial(OURS, partial(shaped_jobs.trial, settings, *job))


def _connection(settings: Settings, rows: int, code: Path) -> Contestant:
    rate, volume = stream.workload(settings, rows)
    options = {"backend": "asyncio", "inside": release.importing(code), **volume}
    return sender_receiver(OURS, "laminar:stream", settings.logs, rate, **options)


def _share(settings: Settings, shape: share.Shape, code: Path) -> Contestant:
    trial = partial(share.our_trial, settings, shape, release.importing(code))
    return Contestant.from_trial(OURS, trial)


def _files(settings: Settings, code: Path) -> Contestant:
    source = data.lineitem(settings.cache, parquet.scaled(settings, parquet.SCALE))
    return _shuffle(source, settings, code)


def _csv(settings: Settings, code: Path) -> Contestant:
    return _shuffle(csv_file(settings), settings, code)


def _shuffle(source: Path, settings: Settings, code: Path) -> Contestant:
    trial = partial(parquet.our_trial, source, parquet.KEY, settings, workers=None)
    return Contestant.from_trial(OURS, partial(trial, laminar=release.command(code)))


def _join(settings: Settings, code: Path) -> Contestant:
    return Contestant.from_trial(
        OURS, join.trial_of(join.OURS, 10, settings, release.importing(code))
    )


def _readme_join(settings: Settings, code: Path) -> Contestant:
    return Contestant.from_trial(
        OURS, join.trial_of(join.UNTUNED, 1, settings, release.importing(code))
    )


def _ray_join(settings: Settings, code: Path) -> Contestant:
    # Ray's workers import from the driver's working directory first.
    inside = ["env", "-C", str(code), *release.importing(code)]
    return Contestant(OURS, partial(task_join.trials, settings, "Ray", ours=True, inside=inside))


def _layout(settings: Settings, size: tuple[int, int, int], code: Path) -> Contestant:
    trial = partial(sql_clusters.cluster_trial, settings, sql.OURS, size)
    return Contestant.from_trial(OURS, partial(trial, fault="", inside=release.importing(code)))


def _loss(settings: Settings, code: Path) -> Contestant:
    def trial() -> Sample:
        inside = release.importing(code)
        cost = sql_clusters.cluster_trial(
            settings, sql.OURS, (8, 1, 1024), "kill", inside, [LOSS_QUERY]
        )
        return Sample(cost.value * cost.notes["CPU seconds without"], cost.notes)

    return Contestant.from_trial(OURS, trial)


def _tpch(engine: str, full_scale: int, settings: Settings, code: Path) -> Contestant:
    scale = parquet.scaled(settings, full_scale)
    trial = partial(sql.tpch_trial, engine, scale, settings, release.importing(code))
    return Contestant.from_trial(OURS, trial)


def _tpcds(full_scale: int, settings: Settings, code: Path) -> Contestant:
    scale = parquet.scaled(settings, full_scale)
    return sql_tpcds.Suite(settings, scale, inside=release.importing(code)).contestants(sql.OURS)[0]


class Part(NamedTuple):
    """A part with one contest. ``contestant`` takes the folder that contains the package."""

    title: str
    unit: str
    contestant: Callable[[Settings, Path], Contestant]
    warm_ups: int = 1


SIMPLE_PARTS = {
    "files": Part("File shuffle of lineitem", "seconds", _files),
    "csv": Part("Shuffle of lineitem as one CSV file", "seconds", _csv),
    "join": Part("Join at SF 10", "seconds", _join, warm_ups=0),
    "readme": Part("The README's join at SF 1", "seconds", _readme_join),
    "ray": Part("Join in Ray tasks", "seconds", _ray_join),
    "tpch": Part("TPC-H SF 1", "seconds", partial(_tpch, sql.SINGLE_CALLS, 1)),
    "tpch10": Part("TPC-H SF 10 in a context", "seconds", partial(_tpch, sql.OURS, 10), warm_ups=0),
    "tpcds": Part("TPC-DS SF 1 in a context", "CPU seconds", partial(_tpcds, 1), warm_ups=0),
    "tpcds10": Part("TPC-DS SF 10 in a context", "CPU seconds", partial(_tpcds, 10), warm_ups=0),
    "loss": Part(
        f"TPC-H query {LOSS_QUERY} at SF 10 loses one of eight workers",
        "CPU seconds",
        _loss,
        warm_ups=0,
    ),
    "postgres": Part(
        "Upserts into PostgreSQL", "changes/s", partial(upserts.upserts_of, "postgres")
    ),
    "delta": Part("Upserts into Delta", "changes/s", partial(upserts.upserts_of, "delta")),
    "consensus": Part("Replicated log", "writes/s", consensus.writes_of),
}
PARTS = (
    "connection",
    "shapes",
    "workers",
    *FETCH_PARTS,
    *LONE,
    *SHARES,
    *SIMPLE_PARTS,
    *QUERIES,
)


def arguments() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.regression", description="Compare this code with releases."
    )
    add = parser.add_argument
    add("releases", nargs="+", metavar="release", help="a commit or tag")
    parts = f"repeatable; default: {', '.join(DEFAULT_PARTS)}"
    add("--only", choices=PARTS, action="append", help=parts)
    add("--repeats", type=int, default=3, help="trials per contestant (default 3)")
    add("--quick", action="store_true", help="smoke test on small inputs")
    add("--cache", type=Path, default=Path("build/bench-data"), help="generated inputs")
    add("--scratch", type=Path, default=Path("build/bench-scratch"), help="outputs and logs")
    options = parser.parse_args()
    if options.repeats < 1:
        parser.error("--repeats must be at least 1")
    return options


def main() -> int:
    """Returns 1 if a comparison has no result; a missed target is not a failure."""
    options, complete = arguments(), True
    folders = options.cache.absolute(), options.scratch.absolute()
    settings = Settings(*folders, options.repeats, options.quick)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # unwind, which stops the children
    try:
        with ExitStack() as stack:
            releases = {it: stack.enter_context(release.unpacked(it)) for it in options.releases}
            packages = [root / "laminar" for root in (release.PROJECT, *releases.values())]
            subprocess.run([sys.executable, "-m", "compileall", "-q", *packages], check=True)
            for part in options.only or DEFAULT_PARTS:
                for contest in contests(part, releases, settings):
                    outcome = run_contest(contest, options.repeats)
                    print(to_text(outcome), flush=True)
                    complete &= len(outcome.samples) > len(releases)
    except PeerMissing as missing:
        log(str(missing))
        return 1
    finally:
        terminate_all(descendants(os.getpid())[1:])
    return 0 if complete else 1


if __name__ == "__main__":
    sys.exit(main())
