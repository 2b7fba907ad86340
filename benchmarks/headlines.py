"""The README's table, from saved results. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from benchmarks.batch.startup import CONTEXT, DUCKDB, SINGLE_CALL
from benchmarks.contest import Outcome
from benchmarks.fabric.busy import FLIGHT, TUNED_FLIGHT
from benchmarks.stats import paired_ratios, summarise
from benchmarks.tables import figures, markdown_table, peers_by_speed, ratio, spread

Sections = Mapping[str, Sequence[Outcome]]

TITLE_ENDINGS = {
    "batch.startup": ("A whole program", "A further query"),
    "parquet": ("by l_orderkey into 16",),
    "batch.random_shuffle": ("GiB of documents",),
    "fabric.busy": ("busy receiver, TLS",),
    "fabric.join": ("Ray tasks: orders and lineitem SF 1",),
    "batch.sql": ("native engines", "short queries"),
    "batch.sql_tpcds": ("TPC-DS SF 10",),
    "streaming.long": ("M rows",),
    "batch.sql_clusters": ("layouts for 32 cores", "Laminar loses one of eight workers at 70%"),
}
"""By module, the ends of the titles of the contests that the table shows."""


def is_headline(name: str, title: str) -> bool:
    """Whether the table shows this contest of the module ``name``."""
    return title.endswith(TITLE_ENDINGS.get(name, ()))


def table(sections: Sections, links: Mapping[str, str]) -> str:
    """Each row links to its section; both mappings are by the names of the modules."""

    def shown(name: str) -> list[Outcome]:
        return [outcome for outcome in sections[name] if is_headline(name, outcome.contest.title)]

    (files,) = shown("parquet")
    (documents,) = shown("batch.random_shuffle")
    (ray,) = shown("fabric.join")
    tpch_large, tpch_small = shown("batch.sql")
    (tpcds,) = shown("batch.sql_tpcds")
    layouts, loss = shown("batch.sql_clusters")
    (busy,) = shown("fabric.busy")
    rows = [
        ("fabric.busy", "An encrypted connection into a process that runs Python", _busy(busy)),
        ("parquet", "Shuffle Parquet files, TPC-H SF 1", _speed(files)),
        ("batch.random_shuffle", "Shuffle 1.4 GiB of documents at random", _speed(documents, 3)),
        (
            "fabric.join",
            "Join in Ray tasks on retained output, TPC-H SF 1",
            f"{_speed(ray)}; the join engines differ too: polars against Ray Data's own",
        ),
        ("batch.startup", "One query on 100 rows", _small_query(*shown("batch.startup"))),
        ("batch.sql", "SQL, TPC-H SF 10, start-up excluded", _speed(tpch_large, 2)),
        ("batch.sql", "SQL, TPC-H SF 1, start-up excluded", _speed_against(tpch_small, tpch_large)),
        ("batch.sql_tpcds", "SQL, TPC-DS SF 10, by CPU time", _speed(tpcds)),
        (
            "streaming.long",
            "Six long Nexmark streams, start-up excluded",
            _speeds(shown("streaming.long")),
        ),
        (
            "batch.sql_clusters",
            "SQL that loses one of eight workers",
            f"{spread(figures(loss, 'Laminar'))} × the CPU time without a loss",
        ),
        ("batch.sql_clusters", "SQL on many workers, on the same two cores", _cpu_time(layouts)),
    ]
    cells = [[f"[{workload}]({links[name]})", result] for name, workload, result in rows]
    return markdown_table([["Workload", "Result"], *cells], 2)


def _speed(outcome: Outcome, peers: int = 1) -> str:
    """Laminar's first contestant against its fastest peers."""
    fastest = peers_by_speed(outcome, outcome.comparisons[0].ours)[:peers]
    return "; ".join(f"{ratio(it.verdict, '')} × the speed of {it.theirs}" for it in fastest)


def _small_query(program: Outcome, query: Outcome) -> str:
    return (
        f"{spread(figures(program, SINGLE_CALL))} s as a whole program, and DuckDB "
        f"{spread(figures(program, DUCKDB))} s; {spread(figures(query, CONTEXT))} ms in a "
        "running `Context`"
    )


def _busy(outcome: Outcome) -> str:
    """Against Flight with and without Laminar's switch interval."""
    verdicts = {comparison.theirs: comparison.verdict for comparison in outcome.comparisons}
    return (
        f"{ratio(verdicts[FLIGHT], '')} × the speed of {FLIGHT}; "
        f"{ratio(verdicts[TUNED_FLIGHT], '')} × if its program shortens the switch interval too"
    )


def _speed_against(outcome: Outcome, other: Outcome) -> str:
    """Against the two fastest peers of ``other``, so that a loss stands beside the matching win."""
    ours = outcome.comparisons[0].ours
    verdicts = {it.theirs: it.verdict for it in peers_by_speed(outcome, ours)}
    peers = [it.theirs for it in peers_by_speed(other, ours)[:2]]
    return "; ".join(f"{ratio(verdicts[peer], '')} × the speed of {peer}" for peer in peers)


def _speeds(outcomes: Sequence[Outcome]) -> str:
    fastest = [peers_by_speed(it, it.comparisons[0].ours)[0] for it in outcomes]
    ratios = summarise([it.verdict.ratio.median for it in fastest])
    peers = " or ".join(dict.fromkeys(it.theirs.partition(",")[0] for it in fastest))
    return f"{ratios.minimum:.2f} to {ratios.maximum:.2f} × the speed of {peers}, by query"


def _cpu_time(outcome: Outcome) -> str:
    costs = []
    for comparison in outcome.comparisons:
        layout = comparison.ours.removeprefix("Laminar, ")
        ours, theirs = figures(outcome, comparison.ours), figures(outcome, comparison.theirs)
        factors = paired_ratios(theirs, ours, higher_is_better=False)  # the peer's advantage
        costs.append(f"{layout}: {spread(factors)}")
    return f"{'; '.join(costs)} × the CPU time of DataFusion alone"
