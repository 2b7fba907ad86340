"""``laminar.sql`` on the 22 queries of TPC-H: seconds and memory."""

from __future__ import annotations

import json
import math
import os
import pickle
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any

import duckdb

from benchmarks import data
from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.errors import ChildError, PeerMissing
from benchmarks.parquet import scaled
from benchmarks.peers.sql import (
    CORES,
    QUERIES_FILE,
    SINGLE_CALLS,
    SMALL,
    SMALL_MEMORY_BYTES,
    WORKER_MEMORY_BYTES,
)
from benchmarks.process import Child, descendants, peak_rss_bytes
from benchmarks.settings import Settings
from laminar.io.memory_budget import FIXED_PART_BYTES
from tests import tpc

OURS = "Laminar"
TABLES = ("customer", "lineitem", "nation", "orders", "part", "partsupp", "region", "supplier")
MEMORY = "largest process MiB"
QUERY_TIMEOUT_SECONDS = 600

METHOD = f"""\
The value is the sum over the 22 queries, each run once on Parquet files in the page cache, with
{CORES} cores. Every result is compared with DuckDB's, in order. Laminar has {CORES} workers with
{WORKER_MEMORY_BYTES >> 30} GiB each. No engine's start is counted: Laminar runs in a `Context`.
Only its single calls start workers for every query. DuckDB is limited to 2 GiB and Spark to 8 GiB.
DataFusion and Sail have their default settings, without a memory limit. Spark and Sail run in local
mode. Ballista 54.1 has no wheel for this machine, and Daft 0.7.26 fails six of the queries."""


def contests(settings: Settings) -> Iterator[Contest]:
    """Without a warm-up, because a trial takes minutes."""
    title = f"TPC-H SF {scaled(settings, 10):g}"

    def contestant(name: str, engine: str = "", scale: float = 10) -> Contestant:
        trial = partial(tpch_trial, engine or name, scaled(settings, scale), settings)
        return Contestant.from_trial(name, trial, ours=name in (OURS, SINGLE_CALLS, SMALL))

    contest = partial(Contest, unit="seconds", higher_is_better=False, warm_ups=0)
    engines = (OURS, SINGLE_CALLS, "Sail", "DataFusion", "DuckDB")
    yield contest(
        title=f"{title}: native engines",
        groups=[list(map(contestant, engines))],
        targets={
            (OURS, "Sail"): 1.25,
            (OURS, "DataFusion"): 1 / 2,
            (OURS, "DuckDB"): 0.68,
        },
    )
    yield contest(
        title=f"{title}: Spark",
        groups=[[contestant(OURS), contestant("Spark")]],
        targets={(OURS, "Spark"): 3.5},
        repeats=1,
    )
    yield contest(
        title=f"TPC-H SF {scaled(settings, 1):g}: short queries",
        groups=[[contestant(name, scale=1) for name in engines]],
        targets={(OURS, "Sail"): 0.8},
    )
    yield contest(
        title=f"{title}: a small memory limit",
        groups=[[contestant(f"{SMALL}, a tenth of the rows", SMALL, 1)], [contestant(SMALL)]],
        ceilings={MEMORY: (SMALL_MEMORY_BYTES + FIXED_PART_BYTES) >> 20},
        repeats=1,
    )


def tpch_trial(
    engine: str,
    scale: float,
    settings: Settings,
    inside: Sequence[str] = (),
    inputs: Mapping[str, str] | None = None,
) -> Sample:
    """All queries once, with checked results; ``inside`` is a prefix of the engine's command.

    ``inputs`` are other places that have the tables.
    """
    python = python_of(engine)
    tables, queries = tpch_inputs(scale, settings)
    with tempfile.TemporaryDirectory(dir=settings.scratch) as scratch:
        Path(scratch, QUERIES_FILE).write_text(json.dumps(list(queries.values())))
        options = {"engine": engine, "tables": inputs or tables}
        child = Child(
            "sql:run", settings.logs, inside=inside, python=python, scratch=scratch, **options
        )
        reports, peak = {}, 0
        try:
            for number in queries:
                reports[number] = report = child.expect(QUERY_TIMEOUT_SECONDS)
                if "error" in report:
                    raise ChildError(f"query {number}: {report['error']}")
                peaks = (peak_rss_bytes(process.pid) for process in descendants(child.pid))
                peak = max(peak, report["worker_bytes"], *peaks)
        finally:
            child.stop()
        check_results(queries, tables, scale, settings, scratch)
    return Sample(sum(report["seconds"] for report in reports.values()), {MEMORY: peak / 2**20})


def python_of(engine: str) -> str:
    """The interpreter that runs an engine. Sail has an environment of its own."""
    python = os.environ.get("PYSAIL_PYTHON") if engine == "Sail" else sys.executable
    if not python:
        raise PeerMissing("PYSAIL_PYTHON is not set: run `make bench`")
    return python


def tpch_inputs(scale: float, settings: Settings) -> tuple[dict[str, str], dict[int, str]]:
    """The folder of each table, which is generated if need be, and the text of each query."""
    if "TPC_PYTHON" not in os.environ:
        raise PeerMissing("TPC_PYTHON is not set: run `make bench`")
    settings.scratch.mkdir(parents=True, exist_ok=True)
    tables = {name: str(data.tpch(settings.cache, name, scale)) for name in TABLES}
    return tables, tpc.queries("tpch")


def check_results(
    queries: Mapping[int, str],
    tables: dict[str, str],
    scale: float,
    settings: Settings,
    folder: str,
) -> None:
    """Raise ``ChildError`` unless the rows that an engine has left in ``folder`` are DuckDB's."""
    for number, text in queries.items():
        answer = settings.cache / f"tpch-answer-{number}-sf{scale:g}.pickle"
        rows = pickle.loads(Path(folder, f"{number}.pickle").read_bytes())
        if not same_rows(rows, expected_rows(text, tables, answer)):
            raise ChildError(f"the result of query {number} differs from DuckDB's")


def expected_rows(text: str, tables: dict[str, str], cached: Path) -> Any:
    if not cached.exists():
        # DuckDB's default limit is most of the machine's memory, and it can exceed its limit.
        spill = f"{cached}.spill"
        with duckdb.connect(config={"memory_limit": "12GB", "temp_directory": spill}) as connection:
            for name, folder in tables.items():
                connection.read_parquet(f"{folder}/*.parquet").create_view(name)
            cached.write_bytes(pickle.dumps(connection.sql(text).fetchall()))
    return pickle.loads(cached.read_bytes())


def same_rows(
    found: list[tuple[Any, ...]], expected: list[tuple[Any, ...]], tolerance: float = 2e-6
) -> bool:
    """Engines keep different numbers of digits of a quotient of decimals."""

    def close(a: Any, b: Any) -> bool:
        is_fraction = isinstance(a, float | Decimal) and isinstance(b, float | Decimal)
        return math.isclose(a, b, rel_tol=1e-9, abs_tol=tolerance) if is_fraction else bool(a == b)

    return len(found) == len(expected) and all(
        all(map(close, ours, theirs)) for ours, theirs in zip(found, expected, strict=True)
    )
