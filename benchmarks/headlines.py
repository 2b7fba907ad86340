"""The README's table, from saved results. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from benchmarks import stream
from benchmarks.batch.startup import CONTEXT, DUCKDB, SINGLE_CALL
from benchmarks.contest import Outcome
from benchmarks.exchange import mesh
from benchmarks.exchange.cost import MEAN
from benchmarks.fabric.busy import FLIGHT, TUNED_FLIGHT
from benchmarks.stats import summarise
from benchmarks.tables import figures, markdown_table, peers_by_speed, ratio, spread

Sections = Mapping[str, Sequence[Outcome]]

TITLE_ENDINGS = {
    "stream": ("KB)",),
    "exchange.cost": ("",),  # the mean needs all cases
    "batch.startup": ("A whole program", "A further query"),
    "parquet": ("SF 1 by l_orderkey into 16",),
    "batch.random_shuffle": ("GiB of documents",),
    "fabric.busy": ("busy receiver, TLS",),
    "fabric.join": ("Ray tasks: orders and lineitem SF 1",),
    "batch.sql": ("native engines", "short queries"),
    "streaming.long": ("M rows",),
    "batch.sql_clusters": ("Laminar loses one of eight workers at 70%",),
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
    (loss,) = shown("batch.sql_clusters")
    (busy,) = shown("fabric.busy")
    large, small = shown("stream")
    (exchange,) = (mean for mean in shown("exchange.cost") if mean.contest.title == MEAN)
    rows = [
        ("stream", "One connection, batches of 360 KB", _against(large, stream.FLIGHT)),
        ("stream", "One connection, batches of 36 KB", _against(small, stream.FLIGHT)),
        ("fabric.busy", "An encrypted connection into a process that runs Python", _busy(busy)),
        ("exchange.cost", "A hash exchange, by CPU time", _against(exchange, mesh.FLIGHT)),
        (
            "fabric.join",
            "Join in Ray tasks on retained output, TPC-H SF 1",
            f"{_speed(ray)}; the join engines differ too: polars against Ray Data's own",
        ),
        ("parquet", "Shuffle Parquet files, TPC-H SF 1", _speed(files)),
        ("batch.random_shuffle", "Shuffle 1.4 GiB of documents at random", _speed(documents, 2)),
        ("batch.startup", "One query on 100 rows", _small_query(*shown("batch.startup"))),
        ("batch.sql", "SQL, TPC-H SF 10, start-up excluded", _speed(tpch_large, 2)),
        ("batch.sql", "SQL, TPC-H SF 1, start-up excluded", _speed_against(tpch_small, tpch_large)),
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
    ]
    cells = [[f"[{workload}]({links[name]})", result] for name, workload, result in rows]
    return markdown_table([["Workload", "Result"], *cells], 2)


def _speed(outcome: Outcome, peers: int = 1) -> str:
    """Laminar's first contestant against its fastest peers."""
    fastest = peers_by_speed(outcome, outcome.comparisons[0].ours)[:peers]
    return "; ".join(f"{ratio(it.verdict, '')} × the speed of {it.theirs}" for it in fastest)


def _against(outcome: Outcome, flight: str) -> str:
    """Laminar's first contestant against the one that uses Arrow Flight."""
    verdict = next(pair.verdict for pair in outcome.comparisons if pair.theirs == flight)
    return f"{ratio(verdict, '')} × the speed of {FLIGHT}"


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
