"""The benchmark pages and the README's table: methods from the code, and saved results."""

from __future__ import annotations

import importlib
import re
import tempfile
import tomllib
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

from benchmarks import data, headlines, plot, saved
from benchmarks.contest import Outcome
from benchmarks.large import share
from benchmarks.saved import Result
from benchmarks.settings import Settings
from benchmarks.tables import by_contest, to_markdown


class Topic(NamedTuple):
    """A page in ``docs/benchmarks/``."""

    name: str
    title: str


TOPICS = {
    Topic("files", "Shuffling files"): {
        "parquet": "File shuffle",
        "batch.network": "File shuffle on a slow network",
        "batch.random_shuffle": "Random shuffle",
        "buckets": "Bucketed tables",
        "memory": "Memory limits",
        "recovery": "Batch recovery",
    },
    Topic("inputs", "Reading inputs"): {
        "inputs.latency": "A store with latency",
        "inputs.files": "Small and large files",
    },
    Topic("exchange", "Exchanges"): {
        "exchange.cost": "Cost by batch size",
        "exchange.variants": "Encryption, text keys and tiny batches",
        "exchange.size": "Ten times the size",
        "exchange.watermarks": "Watermarks and barriers",
        "exchange.latency": "Latency under load",
    },
    Topic("shuffle", "Shuffles for engines"): {
        "fabric.fetch": "Cost against Arrow Flight",
        "fabric.retained": "Retained output",
        "fabric.stored": "Stored output",
        "fabric.join": "Joins in Dask and Ray tasks",
        "fabric.engines": "Broadcasts, hot keys and drains",
        "fabric.peers": "Many peers",
        "fabric.memory": "Network memory",
    },
    Topic("compute", "Joins and SQL"): {
        "batch.startup": "Start-up",
        "batch.join": "Partitioned join",
        "batch.map_cost": "The cost of a function",
        "batch.sql": "SQL",
        "batch.sql_tpcds": "TPC-DS",
        "batch.full_shuffles": "Queries that move every row",
        "batch.wide_tables": "Wide tables",
        "batch.sql_clusters": "SQL on many workers",
        "batch.sql_memory": "SQL beyond memory",
    },
    Topic("large", "Large jobs"): {
        "large.share": "Cost per byte",
        "large.driver": "The driver",
        "large.sort": "Sorting beyond memory",
    },
    Topic("streams", "Streams"): {
        "nexmark": "Stream processing",
        "streaming.long": "Stream processing on long inputs",
        "streaming.scheduled": "Scheduled runs",
        "kafka": "Kafka",
        "streaming.upserts": "Tables that stay current",
        "outage": "Stream recovery",
        "state": "Keyed state",
        "checkpoint": "Checkpoints",
    },
    Topic("transport", "Transport"): {
        "repartition": "In-memory shuffle",
        "stream": "Transport throughput",
        "fabric.busy": "Beside a busy thread",
        "small": "Small messages",
        "cuts": "Connection loss",
    },
    Topic("cluster", "Cluster"): {
        "consensus": "Consensus",
        "gossip": "Gossip",
    },
}
"""The benchmark modules of each page, with their headings."""
SECTIONS = {name: heading for sections in TOPICS.values() for name, heading in sections.items()}
BY_CONTEST = {
    "parquet",
    "inputs.latency",
    "exchange.cost",
    "exchange.variants",
    "exchange.size",
    "exchange.watermarks",
    "batch.map_cost",
    "batch.wide_tables",
    "nexmark",
    "streaming.long",
    "fabric.busy",
}
"""The sections whose tables have a row for each contest, instead of one for each contestant."""
INTRODUCTION = "[Benchmarks](../benchmarks.md) explains the tables, and how to run a section."
TEMPLATE = Path(__file__).with_name("docs_template.md")
BOTTLENECKS = Path(__file__).with_name("bottlenecks.toml")
README_TABLE = re.compile(r"(?<=<!-- from benchmarks/results -->\n)(\|.*\n)*")


def build(results: Path, project: Path) -> dict[Path, str]:
    """The new text of each page and plot of ``project``, with the results in that folder."""
    bottlenecks = tomllib.loads(BOTTLENECKS.read_text())
    pages, index, sections, links = {}, [], {}, {}
    peers: set[tuple[str, str]] = set()
    for topic, headings in TOPICS.items():
        path = f"benchmarks/{topic.name}.md"
        parts = [f"# {topic.title}", INTRODUCTION]
        for name, heading in headings.items():
            found = saved.load(results, name)
            sections[name] = outcomes(name, found)
            links[name] = f"docs/{path}#{heading.lower().replace(' ', '-')}"
            parts += [f"## {heading}", *_method(name, sections[name])]
            module = importlib.import_module(f"benchmarks.{name}")
            layout = by_contest if name in BY_CONTEST else to_markdown
            tables = getattr(module, "page_tables", layout)
            parts += map(tables, _by_machine(sections[name], found))
            parts += [bottlenecks[name].strip(), f"`--only {name}`; {_environments(found)}."]
            peers |= {pair for result in found.values() for pair in result.versions.items()}
        pages[project / "docs" / path] = "\n\n".join(parts) + "\n"
        index.append(f"| [{topic.title}]({path}) | {'; '.join(headings.values())} |")
    contents = "\n".join(f"benchmarks/{topic.name}" for topic in TOPICS)
    text = TEMPLATE.read_text().format(
        index="\n".join(index), contents=contents, versions=_versions(peers)
    )
    table, readme = headlines.table(sections, links), project / "README.md"
    sizes = [shape.gib for shape in share.SHAPES]
    costs = dict(zip(sizes, sections["large.share"], strict=True))
    return pages | {
        project / "docs" / share.PLOT: plot.cost_by_size(costs),
        project / "docs" / "benchmarks.md": text,
        readme: README_TABLE.sub(lambda _: f"{table}\n", readme.read_text()),
    }


def outcomes(name: str, results: Mapping[str, Result]) -> list[Outcome]:
    """Each contest of a module, with its result if it has one."""
    unmeasured = Result("", {}, {}, [])
    with tempfile.TemporaryDirectory() as scratch, data.not_generated():
        settings = Settings(Path(scratch), Path(scratch), repeats=1, quick=False)
        contests = list(importlib.import_module(f"benchmarks.{name}").contests(settings))
    found = ((it, results.get(it.title, unmeasured)) for it in contests)
    return [Outcome(contest, result.samples, result.comparisons) for contest, result in found]


def _method(name: str, section: Sequence[Outcome]) -> Iterator[str]:
    """That of the module, and each remark once, after the title of its first contest."""
    if method := getattr(importlib.import_module(f"benchmarks.{name}"), "METHOD", ""):
        yield method
    titles: dict[str, str] = {}
    for outcome in section:
        titles.setdefault(outcome.contest.remark, outcome.contest.title)
    if len(titles) == 1:
        yield from filter(None, titles)
    else:
        yield "\n".join(f"- *{title}.* {remark}" for remark, title in titles.items() if remark)


def _by_machine(
    section: Sequence[Outcome], results: Mapping[str, Result]
) -> Iterator[list[Outcome]]:
    """Group the contests, so that no table has figures of two machines."""

    def machine(outcome: Outcome) -> str:
        result = results.get(outcome.contest.title)
        return "" if result is None else result.machine

    return (list(group) for _, group in groupby(section, machine))


def _environments(results: Mapping[str, Result]) -> str:
    """The trials, Laminar's version and the machine; contests on another one are named."""
    titles = defaultdict(list)
    for title, result in results.items():
        titles[f"Laminar {result.versions['Laminar']} on {result.machine}"].append(f"*{title}*")
    usual, *others = sorted(titles, key=lambda key: -len(titles[key])) or ["not measured"]
    counts = {len(samples) for result in results.values() for samples in result.samples.values()}
    trials = " to ".join(map(str, sorted({min(counts, default=0), max(counts, default=0)})))
    exceptions = (f"{', '.join(titles[key])}: {key}" for key in others)
    return "; ".join([f"{trials} trial{'' if trials == '1' else 's'}", usual, *exceptions])


def _versions(pairs: set[tuple[str, str]]) -> str:
    """Those of the libraries and peers, from pairs of a name and a version."""
    ordered = sorted(pairs, key=lambda pair: (pair[0].lower(), pair[1]))
    return ", ".join(
        f"{name} {' or '.join(version for _, version in group)}"
        for name, group in groupby(ordered, lambda pair: pair[0])
        if name != "Laminar"
    )
