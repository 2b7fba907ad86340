"""Saved results, and the pages in ``docs/`` that are built from them."""

from __future__ import annotations

import importlib
import os
import platform
import re
import shutil
import subprocess
import tempfile
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from importlib import metadata
from pathlib import Path
from typing import NamedTuple

import msgspec
import psutil

from benchmarks import data
from benchmarks.contest import Comparison, Outcome, Sample
from benchmarks.report import summary_row, to_markdown
from benchmarks.settings import Settings


class Topic(NamedTuple):
    """A page in ``docs/benchmarks/``."""

    name: str
    title: str


TOPICS = {
    Topic("files", "Shuffling files"): {
        "parquet": "File shuffle",
        "batch.parquet_sf10": "File shuffle at scale factor 10",
        "batch.network": "File shuffle on a slow network",
        "batch.cores": "File shuffle on many cores",
        "batch.startup": "Fixed costs",
        "buckets": "Bucketed tables",
        "objects": "Object storage",
        "memory": "Memory limits",
        "recovery": "Batch recovery",
    },
    Topic("inputs", "Reading inputs"): {
        "inputs.pruning": "Partition pruning",
        "inputs.tables": "Delta and Iceberg tables",
        "inputs.files": "Small and large files",
    },
    Topic("shuffle", "Shuffles for engines"): {
        "fabric.retained": "Retained output",
        "fabric.join": "Joins in Dask and Ray tasks",
        "fabric.peers": "Many peers",
        "fabric.memory": "Network memory",
        "fabric.batches": "Small batches",
        "fabric.handles": "Handles",
    },
    Topic("compute", "Joins and SQL"): {
        "batch.join": "Partitioned join",
        "batch.join_sf10": "Partitioned join at scale factor 10",
        "batch.sql": "SQL",
        "batch.sql_clusters": "SQL on many workers",
        "batch.driver": "The driver on a large cluster",
        "batch.sql_memory": "SQL beyond memory",
        "batch.engines": "Distributed engines",
    },
    Topic("streams", "Streams"): {
        "nexmark": "Stream processing",
        "streaming.long": "Stream processing on long inputs",
        "streaming.windows": "Hopping windows",
        "streaming.rows": "Row-at-a-time Bytewax",
        "kafka": "Kafka",
        "outage": "Stream recovery",
        "state": "Keyed state",
        "checkpoint": "Checkpoints",
    },
    Topic("transport", "Transport"): {
        "repartition": "In-memory shuffle",
        "batch.split": "Splitting rows",
        "stream": "Transport throughput",
        "small": "Small messages",
        "bus": "Control bus",
        "barrier": "Barriers",
        "stalled": "Head-of-line blocking",
        "cuts": "Connection loss",
        "shards": "Shards",
    },
    Topic("cluster", "Cluster"): {
        "consensus": "Consensus",
        "gossip": "Gossip",
    },
}
"""The benchmark modules of each page, with their headings."""
SECTIONS = {name: heading for sections in TOPICS.values() for name, heading in sections.items()}
PACKAGES = (
    "pyarrow polars duckdb datafusion dask ray pyspark bytewax quixstreams pyzmq rocksdict uvloop "
    "trio"
)
INTRODUCTION = "[Benchmarks](../benchmarks.md) has the summary, and explains the tables."
TEMPLATE = Path(__file__).with_name("docs_template.md")


@dataclass(frozen=True, slots=True)
class Result:
    """The saved part of an outcome."""

    environment: str
    samples: dict[str, list[Sample]]
    comparisons: list[Comparison]


def save(folder: Path, name: str, outcome: Outcome) -> None:
    """Replace the saved result of this contest, unless nothing was measured."""
    if outcome.samples:
        results = load(folder, name)
        results[outcome.contest.title] = Result(environment(), outcome.samples, outcome.comparisons)
        folder.mkdir(parents=True, exist_ok=True)
        unfinished = folder / f".{name}.json"
        unfinished.write_bytes(msgspec.json.encode(results, enc_hook=float) + b"\n")
        unfinished.replace(folder / f"{name}.json")


def load(folder: Path, name: str) -> dict[str, Result]:
    """The saved results of a module, by contest title."""
    file = folder / f"{name}.json"
    return msgspec.json.decode(file.read_bytes(), type=dict[str, Result]) if file.exists() else {}


def build(folder: Path) -> dict[str, str]:
    """The pages by their paths in ``docs/``: methods from the code, results from ``folder``."""
    pages, rows = {}, []
    with tempfile.TemporaryDirectory() as scratch, data.not_generated():
        settings = Settings(Path(scratch), Path(scratch), repeats=1, quick=False)
        for topic, names in TOPICS.items():
            path = f"benchmarks/{topic.name}.md"
            saved = {name: load(folder, name) for name in names}
            environments = [it.environment for results in saved.values() for it in results.values()]
            usual = max(environments, key=environments.count, default="")
            parts = [f"# {topic.title}", INTRODUCTION, usual]
            rows.append(f"| **[{topic.title}]({path})** | | | | |")
            for name, heading in names.items():
                outcomes = _outcomes(name, saved[name], settings)
                parts.append(_section(folder, name, saved[name], outcomes, usual))
                link = f"{path}#{heading.lower().replace(' ', '-')}"
                rows += filter(None, (summary_row(it, link) for it in outcomes))
            pages[path] = "\n\n".join(filter(None, parts)) + "\n"
    contents = "\n".join(path.removesuffix(".md") for path in pages)
    summary = TEMPLATE.read_text().format(summary="\n".join(rows), contents=contents)
    return {"benchmarks.md": summary} | pages


def _outcomes(name: str, results: dict[str, Result], settings: Settings) -> list[Outcome]:
    unmeasured = Result("", {}, [])
    outcomes = []
    for contest in importlib.import_module(f"benchmarks.{name}").contests(settings):
        result = results.get(contest.title, unmeasured)
        outcomes.append(Outcome(contest, result.samples, result.comparisons))
    return outcomes


def _section(
    folder: Path, name: str, results: dict[str, Result], outcomes: list[Outcome], usual: str
) -> str:
    module = importlib.import_module(f"benchmarks.{name}")
    parts = [f"## {SECTIONS[name]}", f'```sh\nmake bench BENCH_ARGS="--only {name}"\n```']
    parts.append(getattr(module, "METHOD", ""))
    environments = {result.environment for result in results.values()}
    if len(environments) == 1 and environments != {usual}:
        parts.append(usual := environments.pop())
    previous = None
    for outcome in outcomes:
        contest = outcome.contest
        repeated, previous = previous and contest.remark == previous, contest.remark
        parts += [f"### {contest.title}", "As above." if repeated else contest.remark]
        if result := results.get(contest.title):
            parts.append(to_markdown(outcome))
            parts.append(result.environment if result.environment != usual else "")
    if (notes := folder / f"{name}.md").exists():
        parts.append(notes.read_text().strip())
    return "\n\n".join(filter(None, parts))


@cache
def environment() -> str:
    """The hardware and the versions of the installed peers, as a sentence."""
    cpu = platform.machine()
    with suppress(OSError, IndexError):
        cpu = re.findall(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())[0]
    versions = [f"Python {platform.python_version()}"]
    for package in PACKAGES.split():
        with suppress(metadata.PackageNotFoundError):
            versions.append(f"{package} {metadata.version(package)}")
    program = "import sys, importlib.metadata as m; print(m.version(sys.argv[1]))"
    for name, command in {
        "Flink": [os.environ.get("FLINK_PYTHON", ""), "-c", program, "apache-flink"],
        "DuckDB for S3": [os.environ.get("DUCKDB_S3_PYTHON", ""), "-c", program, "duckdb"],
        "Sail": [os.environ.get("PYSAIL_PYTHON", ""), "-c", program, "pysail"],
        "etcd": ["etcd", "--version"],
        "serf": ["serf", "version"],
    }.items():
        if shutil.which(command[0]):
            printed = subprocess.run(command, capture_output=True, text=True, check=False).stdout
            versions += [f"{name} {it}" for it in re.findall(r"\d+\.\d+\.\d+", printed)[:1]]
    return (
        f"Measured on {psutil.cpu_count()} cores ({cpu}) with "
        f"{psutil.virtual_memory().total / (1 << 30):.0f} GiB of memory: {', '.join(versions)}."
    )
