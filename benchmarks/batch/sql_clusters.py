"""What many workers, a lost one and a slow one add to the cost of a query."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator, Sequence
from functools import partial

from benchmarks.batch import sql
from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.parquet import scaled
from benchmarks.peers.sql_faults import KILL_AT, RUNNING_S, STOPPED_S
from benchmarks.process import Child
from benchmarks.settings import Settings

NUMBERS = (3, 5, 9, 13, 18)
DEFAULT_LAYOUT = "Laminar, 8 workers of 4 threads"
SINGLE_THREADS = "Laminar, 32 workers of 1 thread"
LAYOUTS = {DEFAULT_LAYOUT: (8, 4, 512), SINGLE_THREADS: (32, 1, 512)}
"""The number of workers, the threads of each, and the MiB of each thread."""
DATAFUSION = "DataFusion, 32 partitions"
QUERY_TIMEOUT_SECONDS = 1800

METHOD = f"""\
Queries {", ".join(map(str, NUMBERS))} of TPC-H on warm workers, compared with DuckDB's results. Two
cores cannot show a speed-up, but they show added work, so the value is the CPU time of the whole
machine. A thread has 1 GiB, or 512 MiB in the layouts for 32 cores. With a fault, each query runs
once to warm up, once undisturbed and once with the fault."""


def contests(settings: Settings) -> Iterator[Contest]:
    """Without a warm-up, because each trial has its own."""
    title = f"Five queries at SF {scaled(settings, 10):g}"

    def contestant(
        name: str, engine: str, size: tuple[int, int, int], fault: str = ""
    ) -> Contestant:
        trial = partial(cluster_trial, settings, engine, size, fault)
        return Contestant.from_trial(name, trial, ours=engine == sql.OURS)

    contest = partial(Contest, higher_is_better=False, warm_ups=0)
    layouts = [contestant(name, sql.OURS, size) for name, size in LAYOUTS.items()]
    layouts.append(contestant(DATAFUSION, "DataFusion", (32, 1, 0)))
    yield contest(
        title=f"{title}: layouts for 32 cores",
        unit="CPU seconds",
        groups=[layouts],
        targets={(DEFAULT_LAYOUT, DATAFUSION): 1 / 1.4, (SINGLE_THREADS, DATAFUSION): 1 / 2.5},
    )
    yield contest(
        title=f"{title}: {sql.OURS} loses one of eight workers at {KILL_AT:.0%}",
        unit="times the CPU seconds without a loss",
        groups=[[contestant(sql.OURS, sql.OURS, (8, 1, 1024), "kill")]],
        ceilings={None: 1.15},
    )
    yield contest(
        title=f"{title}: one of four workers is slow",
        unit="times the seconds without a slow worker",
        groups=[[contestant(sql.OURS, sql.OURS, (4, 1, 1024), "stall")]],
        ceilings={None: 1.5},
        remark=f"The worker is stopped for {STOPPED_S:g} s of every {STOPPED_S + RUNNING_S:g} s.",
    )


def cluster_trial(
    settings: Settings,
    engine: str,
    size: tuple[int, int, int],
    fault: str,
    inside: Sequence[str] = (),
    numbers: Sequence[int] = NUMBERS,
) -> Sample:
    """The queries with these ``numbers`` once; ``inside`` prefixes the engine's command."""
    scale = scaled(settings, 10)
    tables, texts = sql.tpch_inputs(scale, settings)
    queries = {number: texts[number] for number in numbers}
    with tempfile.TemporaryDirectory(dir=settings.scratch) as scratch:
        options = {
            "engine": engine,
            "size": size,
            "fault": fault,
            "tables": tables,
            "queries": queries,
        }
        child = Child("sql_faults:run", settings.logs, inside=inside, scratch=scratch, **options)
        try:
            reports = [child.expect(QUERY_TIMEOUT_SECONDS) for _ in queries]
        finally:
            child.stop()
        sql.check_results(queries, tables, scale, settings, scratch)
    seconds, cpu_s = (sum(report["plain"][n] for report in reports) for n in range(2))
    if fault == "kill":
        return Sample(
            sum(it["disturbed"][1] for it in reports) / cpu_s, {"CPU seconds without": cpu_s}
        )
    if fault == "stall":
        return Sample(
            sum(it["disturbed"][0] for it in reports) / seconds, {"seconds without": seconds}
        )
    return Sample(cpu_s, {"seconds": seconds})
