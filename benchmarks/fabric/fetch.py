"""The CPU time of a shuffle between two processes, against Arrow Flight and a plain loop."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from statistics import geometric_mean, median
from tempfile import NamedTemporaryFile
from typing import Any, NamedTuple

from benchmarks import data
from benchmarks.contest import Contest, Contestant, Measure, Outcome, Sample, Trial
from benchmarks.errors import ChildError
from benchmarks.fabric.rows import check_delivery
from benchmarks.parquet import scaled
from benchmarks.peers.fetch import DIMENSIONS
from benchmarks.peers.fetch_systems import FLIGHT, OURS, PLAIN, SYSTEMS
from benchmarks.process import Child
from benchmarks.settings import Settings
from benchmarks.stats import Verdict, paired_ratios, summarise
from benchmarks.tables import figures, markdown_table, ratio, spread, to_markdown

ROWS = {"integers": 4 << 20, "lineitem": 2_000_000, "vectors": 80_000}
LAYOUTS = (1, 16), (1, 200), (32, 200), (1, 2000)
"""The numbers of outputs and of partitions."""
QUICK_ROWS = 20_000
ROUND_TRIP_S = 0.02
TIMEOUT_SECONDS = 300.0

COST, FETCHING = "CPU seconds per GiB", "serving and reading"
FETCHING_MEAN = "Serving and reading, geometric mean"
WHOLE_MEAN = "The whole shuffle, geometric mean"
WORST = "The whole shuffle, worst case"
TARGETS = {FETCHING_MEAN: 1.8, WHOLE_MEAN: 1.3, WORST: 0.95}


class Case(NamedTuple):
    """What is shuffled, and how it is read."""

    shape: str
    outputs: int
    partitions: int
    copies: int = 1
    threads: int = 1
    round_trip_s: float = 0.0

    @property
    def title(self) -> str:
        return f"{self.shape}, {self.outputs} × {self.partitions:,}"


CASES = {it.title: it for it in (Case(shape, *layout) for shape in ROWS for layout in LAYOUTS)}
USUAL = Case("lineitem", 1, 200)

METHOD = f"""\
One process partitions a table by an integer key into one or more outputs, and holds them in memory.
Another reads one partition of all outputs per call, in random order, and sums the keys. The figures
are the CPU seconds of both processes per GiB, for writing, serving and reading. The tables have
{ROWS["integers"]:,} rows of eight integers, {ROWS["lineitem"]:,} rows of lineitem, or
{ROWS["vectors"]:,} vectors of {DIMENSIONS} floats. Each trial is checked by the count and the sum
of the keys, and one partition of the warm-up is compared with the input.

- **Laminar** uses `write_shuffle` and `read_shuffle` of blocking nodes, with default settings and a
  `memory_limit` that avoids spills.
- **Arrow Flight** serves slices with `DoGet`. numpy hashes and sorts the keys in steps of 8 to
  64 MiB, and pyarrow gathers the rows.
- **The plain loop** shows the floor on this machine. It sends the buffers of the same slices
  through a socket, and receives them in place. It verifies a checksum and the layout, but has no
  limits, retries or authentication.

Concurrent readers are threads of one process. They share Laminar's node, and otherwise each has a
connection. The delay is that of a round trip through a proxy, which runs on the same cores and does
not imitate TCP's congestion window; Laminar reads through it without a node. The tenfold table
repeats the same rows."""


def contests(settings: Settings) -> Iterator[Contest]:
    """The twelve cases, and then the variants of lineitem."""
    source = data.lineitem(settings.cache, scaled(settings, 1))

    def contest(title: str, case: Case, unit: str, sample: Callable[[Costs], Sample]) -> Contest:
        start = partial(trials, settings, source, case, sample)
        group = [Contestant(name, partial(start, name), ours=name == OURS) for name in SYSTEMS]
        return Contest(title, unit, False, [group], measures=[Measure(FETCHING)] * (unit == COST))

    for title, case in CASES.items():
        yield contest(title, case, COST, cpu_sample)
    yield contest(f"Ten times the size: {USUAL.title}", USUAL._replace(copies=10), COST, cpu_sample)
    timed = partial(contest, unit="seconds to read", sample=time_sample)
    yield timed(f"Eight readers: {USUAL.title}", USUAL._replace(threads=8))
    for partitions in (16, 200):
        case = USUAL._replace(partitions=partitions, round_trip_s=ROUND_TRIP_S)
        yield timed(f"{1000 * ROUND_TRIP_S:g} ms of delay: {case.title}", case)


class Costs(NamedTuple):
    """Of one trial."""

    writing_s_per_gib: float
    fetching_s_per_gib: float
    reading_s: float
    """The elapsed time of all reads; the others are CPU times."""


def cpu_sample(costs: Costs) -> Sample:
    """The CPU time of the whole shuffle."""
    notes = {"writing": costs.writing_s_per_gib, FETCHING: costs.fetching_s_per_gib}
    return Sample(sum(notes.values()), notes)


def time_sample(costs: Costs) -> Sample:
    """The elapsed time of the reads."""
    return Sample(costs.reading_s, {f"{FETCHING}, {COST}": costs.fetching_s_per_gib})


@contextmanager
def trials(
    settings: Settings,
    lineitem: Path,
    case: Case,
    sample: Callable[[Costs], Sample],
    system: str,
    inside: Sequence[str] = (),
) -> Iterator[Trial]:
    """All trials of a case use the same processes, and each replaces the outputs."""
    with ExitStack() as stack:

        def start(entry: str, **parameters: Any) -> tuple[Child, dict[str, Any]]:
            child = Child(entry, settings.logs, inside=inside, **parameters)
            stack.callback(child.stop)
            return child, child.expect(TIMEOUT_SECONDS)

        proxy, front = None, {}
        if case.round_trip_s:
            proxy, front = start("delay:proxy", round_trip_s=case.round_trip_s)
        common = {"system": system, "partitions": case.partitions}
        holder, held = start(
            "fetch:hold",
            proxy=front.get("address"),
            shape=case.shape,
            rows=QUICK_ROWS if settings.quick else ROWS[case.shape],
            lineitem=str(lineitem),
            outputs=case.outputs,
            copies=case.copies,
            **common,
        )
        if proxy:
            proxy.send(target=held["address"])
        route = {"address": (front or held)["address"], "is_proxy": bool(proxy)}
        reader, _ = start("fetch:read", threads=case.threads, **route, **common)
        shuffles = _shuffles(holder, reader, held, settings.scratch)
        yield lambda: sample(next(shuffles))


def _shuffles(holder: Child, reader: Child, held: dict[str, Any], scratch: Path) -> Iterator[Costs]:
    is_first, gib = True, held["gib"]
    while True:
        written = _ask(holder, "write")
        read = _ask(reader, "read", handles=written["handles"])
        served = _ask(holder, "served")
        check_delivery(held["totals"], read["totals"])
        if is_first:
            with NamedTemporaryFile(dir=scratch) as file:
                _ask(reader, "save", handles=written["handles"], path=file.name)
                if not _ask(holder, "check", path=file.name)["is_exact"]:
                    raise ChildError("a partition has other rows than were written")
            is_first = False
        fetching_s = served["cpu_s"] + read["cpu_s"]
        yield Costs(written["cpu_s"] / gib, fetching_s / gib, read["seconds"])


def _ask(child: Child, step: str, **arguments: Any) -> dict[str, Any]:
    child.send(step=step, **arguments)
    return child.expect(TIMEOUT_SECONDS)


# -- results ---------------------------------------------------------------------------------------


def page_tables(outcomes: Sequence[Outcome]) -> str:
    """The page's tables: the overall ratios, a row for each case, and the variants."""
    cases, parts = _complete_cases(outcomes), []
    if overall := _overall(cases):
        rows = [["Flight's CPU time over that of", OURS, PLAIN]]
        rows += ([name, *map(ratio, verdicts)] for name, verdicts in overall.items())
        parts.append(markdown_table(rows, 1))
    if cases:
        header = ["Table, outputs × partitions", *SYSTEMS, "Ratio to Flight", f"Ratio, {FETCHING}"]
        parts.append(markdown_table([header, *map(_case_row, cases)], 1))
    parts.append(to_markdown([it for it in outcomes if it not in cases]))
    return "\n\n".join(filter(None, parts))


def console_summary(outcomes: Sequence[Outcome]) -> str:
    """The overall ratios for the console, with their targets."""
    lines = [
        f"  {name}: {ratio(ours, loss='')} >= {ours.target:g}: {'met' if ours.met else 'MISSED'}; "
        f"{PLAIN}: {ratio(plain, loss='')}"
        for name, (ours, plain) in _overall(_complete_cases(outcomes)).items()
    ]
    return "\n".join(["", f"{OURS} / {FLIGHT} in all cases", *lines]) if lines else ""


def _complete_cases(outcomes: Sequence[Outcome]) -> list[Outcome]:
    return [it for it in outcomes if it.contest.title in CASES and len(it.samples) == len(SYSTEMS)]


def _case_row(case: Outcome) -> list[str]:
    costs = (spread(figures(case, name)) for name in SYSTEMS)
    verdicts = (Verdict(summarise(_ratios(case, OURS, note)), None) for note in (None, FETCHING))
    return [case.contest.title, *costs, *map(ratio, verdicts)]


def _ratios(case: Outcome, name: str, note: str | None = None) -> list[float]:
    """Flight's cost over that of ``name``, in each round."""
    costs = figures(case, name, note), figures(case, FLIGHT, note)
    return paired_ratios(*costs, higher_is_better=False)


def _overall(cases: Sequence[Outcome]) -> dict[str, list[Verdict]]:
    """The verdicts on Laminar and on the plain loop; none unless all cases have a result."""
    if len(cases) < len(CASES):
        return {}

    def means(name: str, note: str | None = None) -> list[float]:
        rounds = zip(*(_ratios(case, name, note) for case in cases), strict=False)
        return list(map(geometric_mean, rounds))

    def worst(name: str) -> list[float]:
        return min((_ratios(case, name) for case in cases), key=median)

    kinds = {FETCHING_MEAN: partial(means, note=FETCHING), WHOLE_MEAN: means, WORST: worst}
    return {
        title: [Verdict(summarise(ratios(name)), TARGETS[title]) for name in (OURS, PLAIN)]
        for title, ratios in kinds.items()
    }
