"""Nexmark's queries 1, 2, 3, 5 and 8, and a running sum, exactly once: events per second."""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from benchmarks import data
from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.process import Child, ChildError, PeerMissing, run_command
from benchmarks.settings import Settings

EVENTS, EVENTS_QUICK = 4_000_000, 100_000
WORKERS = 2
TIMEOUT_SECONDS = 900.0
OURS, BYTEWAX, FLINK = "Laminar flow", "Bytewax", "PyFlink"
TARGETS = {(OURS, BYTEWAX): 15.0, (OURS, FLINK): 2.0}
FLINK_VARIABLE = "FLINK_PYTHON"


@dataclass(frozen=True, slots=True)
class Query:
    """What is asked of which tables."""

    title: str
    tables: tuple[str, ...]
    times: int = 8
    """So many times as many events are for Laminar, which has read these before it is up to
    speed,"""
    share: int = 4
    """and one in so many for Bytewax, which would take minutes."""


QUERIES = {
    "sum": Query("the sum of all bids for each auction so far", ("bid",)),
    "q1": Query("query 1, all bids in another currency", ("bid",), 32, 1),
    "q2": Query("query 2, the bids for some auctions", ("bid",), 32, 1),
    "q3": Query("query 3, a join of people and auctions", ("person", "auction"), 32, 1),
    "q5": Query("query 5, the auctions with most bids in ten seconds, every two", ("bid",), 8, 32),
    "q8": Query(
        "query 8, who came and opened an auction in the same ten seconds",
        ("person", "auction"),
        share=16,
    ),
}


def contests(settings: Settings) -> Iterator[Contest]:
    """One for each query."""
    for name, query in QUERIES.items():
        events = EVENTS_QUICK if settings.quick else EVENTS
        times, share = (1, 1) if settings.quick else (query.times, query.share)
        source = data.nexmark(settings.cache, events)
        more = data.continued(source, query.tables, times)
        fewer = data.nexmark(settings.cache, events // share)
        rows, fewer_rows = _rows(source, query.tables), _rows(fewer, query.tables)
        ours = partial(
            run_child,
            "laminar_flow:nexmark",
            rows * times,
            settings,
            query=name,
            source=str(more),
        )
        bytewax = partial(
            run_child, "bytewax:nexmark", fewer_rows, settings, query=name, source=str(fewer)
        )
        flink = partial(_flink, name, data.nexmark_csv(source), rows, settings)
        us = Contestant.afresh(OURS, ours, ours=True)
        peers = [Contestant.afresh(BYTEWAX, bytewax), Contestant.afresh(FLINK, flink)]
        yield Contest(
            title=f"Nexmark: {query.title}",
            unit="rows/s",
            higher_is_better=True,
            groups=[[us, peer] for peer in peers],
            targets=TARGETS,
            remark=(
                f"On {WORKERS} cores, with a checkpoint every second. Laminar reads "
                f"{rows * times:,} rows of Parquet files and writes its output to others; the "
                f"peers drop theirs. Bytewax reads {fewer_rows:,} rows of Parquet files, and "
                f"PyFlink {rows:,} of CSV files. The clock starts when all is loaded."
            ),
            repeats=None if settings.quick else min(3, settings.repeats),
            warm_ups=0,
        )


def _rows(source: Path, tables: tuple[str, ...]) -> int:
    return sum(data.rows_of(source / f"{table}.parquet") for table in tables)


def _scratch(settings: Settings) -> Path:
    folder = settings.scratch / "nexmark"
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    return folder


def run_child(entry: str, rows: int, settings: Settings, **parameters: float | str) -> Sample:
    """Have a process go through ``rows`` once, with a folder of its own."""
    child = Child(
        entry, settings.logs, scratch=str(_scratch(settings)), workers=WORKERS, **parameters
    )
    try:
        report = child.expect(TIMEOUT_SECONDS)
    finally:
        child.stop()
    if report.get("rows", rows) != rows:
        raise ChildError(f"{entry} read {report['rows']} of {rows} rows")
    return Sample(rows / report["seconds"])


def _flink(query: str, source: Path, rows: int, settings: Settings) -> Sample:
    script = Path(__file__).parent / "peers" / "flink.py"
    arguments = [query, str(source), str(_scratch(settings)), str(WORKERS)]
    done = run_command([flink_python(), str(script), *arguments], timeout_seconds=TIMEOUT_SECONDS)
    return Sample(rows / json.loads(done.stdout.splitlines()[-1])["seconds"])


def flink_python() -> str:
    """The interpreter that has PyFlink."""
    python = os.environ.get(FLINK_VARIABLE)
    if python is None or shutil.which("java") is None:
        raise PeerMissing(
            f"PyFlink needs Java, and an interpreter that has it, named in {FLINK_VARIABLE}"
        )
    return python
