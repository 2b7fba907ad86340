"""``laminar.sql`` on the 99 queries of TPC-DS: CPU seconds."""

from __future__ import annotations

import json
import os
import pickle
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks import data
from benchmarks.batch.sql import OURS, QUERY_TIMEOUT_SECONDS, expected_rows, python_of, same_rows
from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.errors import ChildError, PeerMissing
from benchmarks.parquet import scaled
from benchmarks.peers.sql import QUERIES_FILE
from benchmarks.process import Child
from benchmarks.settings import Settings
from tests import tpc

SLOW_FACTOR = 5
SLOW = f"queries above {SLOW_FACTOR} times DuckDB's CPU plus 1 s"
SORT_KEYS_WITH_TIES = {18: 4, 65: 2, 71: 3}
"""These queries may have ties at their limit, so only this many leading columns are compared."""
APPROXIMATE_COLUMNS = {49: (3, 4), 78: (3,)}
"""Engines round a quotient differently, or rank by one, so these columns are not compared."""
TOLERANCE = 1e-4
"""Laminar cuts some quotients of decimals after four digits."""

METHOD = """\
The value is the CPU time of all processes, summed over the queries. The engines are set up as for
[TPC-H](#sql), and the tables come from `tpcgen-cli`.
Results are compared with DuckDB's after a sort by their text columns, apart from the columns of
five queries that depend on the order of ties or on the rounding of a quotient."""


def contests(settings: Settings) -> Iterator[Contest]:
    """DuckDB runs first, because it sets the limit of each query."""
    contest = partial(Contest, unit="CPU seconds", higher_is_better=False, warm_ups=0)
    large, small = scaled(settings, 10), scaled(settings, 1)
    yield contest(
        title=f"TPC-DS SF {large:g}",
        groups=[Suite(settings, large).contestants("DuckDB", OURS)],
        targets={(OURS, "DuckDB"): 1 / 1.9},
        ceilings={SLOW: 0},
    )
    yield contest(
        title=f"TPC-DS SF {small:g}: short queries",
        groups=[Suite(settings, small).contestants("DuckDB", OURS)],
    )


@dataclass(frozen=True)
class Suite:
    """The queries at one scale; ``inside`` is a prefix of each engine's command."""

    settings: Settings
    scale: float
    inside: Sequence[str] = ()
    limits: dict[int, float] = field(default_factory=dict)
    """The CPU seconds above which each query counts as slow."""

    def contestants(self, *engines: str) -> list[Contestant]:
        """One for each engine."""
        return [
            Contestant.from_trial(engine, partial(self._trial, engine), ours=engine == OURS)
            for engine in engines
        ]

    def _trial(self, engine: str) -> Sample:
        if "TPC_PYTHON" not in os.environ:
            raise PeerMissing("TPC_PYTHON is not set: run `make bench`")
        reports = self._run(engine, python_of(engine))
        cpu_s = {number: report["cpu_s"] for number, report in reports.items()}
        if engine == "DuckDB":
            self.limits.update({number: SLOW_FACTOR * used + 1 for number, used in cpu_s.items()})
        notes = {"seconds": sum(report["seconds"] for report in reports.values())}
        if self.limits:
            notes[SLOW] = sum(used > self.limits[number] for number, used in cpu_s.items())
        return Sample(sum(cpu_s.values()), notes)

    def _run(self, engine: str, python: str) -> dict[int, dict[str, Any]]:
        settings = self.settings
        name = f"tpcds-sf{self.scale:g}"
        folder = data.generated(settings.cache / name, partial(tpc.generate, "tpcds", self.scale))
        tables = {table.name: str(table.resolve()) for table in folder.iterdir()}
        queries = tpc.queries("tpcds")
        settings.scratch.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=settings.scratch) as scratch:
            Path(scratch, QUERIES_FILE).write_text(json.dumps(list(queries.values())))
            options = {"engine": engine, "tables": tables, "scratch": scratch}
            child = Child("sql:run", settings.logs, inside=self.inside, python=python, **options)
            try:
                reports = {number: child.expect(QUERY_TIMEOUT_SECONDS) for number in queries}
            finally:
                child.stop()
            wrong = []
            for position, (number, text) in enumerate(queries.items(), 1):
                if "error" in reports[number]:
                    raise ChildError(f"query {number}: {reports[number]['error']}")
                found = pickle.loads(Path(scratch, f"{position}.pickle").read_bytes())
                answer = settings.cache / f"{name}-answer-{number}.pickle"
                expected = expected_rows(text, tables, answer)
                if not same_rows(
                    _comparable(number, found), _comparable(number, expected), TOLERANCE
                ):
                    wrong.append(number)
        if wrong:
            raise ChildError(f"the results of the queries {wrong} differ from DuckDB's")
        return reports


def _comparable(number: int, rows: Sequence[tuple[Any, ...]]) -> list[tuple[Any, ...]]:
    ignored = APPROXIMATE_COLUMNS.get(number, ())
    leading = (row[: SORT_KEYS_WITH_TIES.get(number)] for row in rows)
    kept = [tuple(value for at, value in enumerate(row) if at not in ignored) for row in leading]
    return sorted(kept, key=_texts_of)  # many queries leave the order of some rows open


def _texts_of(row: tuple[Any, ...]) -> list[str]:
    """Engines differ in the types and the last digits of numbers, but not in texts."""
    return [value for value in row if isinstance(value, str)]
