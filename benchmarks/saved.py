"""The latest result of each contest, saved as JSON with the machine that measured it."""

from __future__ import annotations

import os
import platform
import re
import shutil
import subprocess
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from importlib import metadata
from pathlib import Path

import msgspec
import psutil

import laminar
from benchmarks.contest import Comparison, Outcome, Sample

PACKAGES = {
    "polars": "polars",
    "DuckDB": "duckdb",
    "DataFusion": "datafusion",
    "Dask": "dask",
    "Ray": "ray",
    "Spark": "pyspark",
    "Bytewax": "bytewax",
    "Quix Streams": "quixstreams",
    "pyzmq": "pyzmq",
    "RocksDB": "rocksdict",
}
"""The package of each peer that is in this environment."""
_PRINT_VERSION = ["-c", "import sys, importlib.metadata as m; print(m.version(sys.argv[1]))"]


@dataclass(frozen=True, slots=True)
class Result:
    """The saved part of an outcome."""

    machine: str
    versions: dict[str, str]
    samples: dict[str, list[Sample]]
    comparisons: list[Comparison]


def save(folder: Path, name: str, outcome: Outcome) -> None:
    """Replace the saved result of this contest, unless nothing was measured."""
    if not outcome.samples:
        return
    versions = {"Laminar": laminar.__version__, "pyarrow": metadata.version("pyarrow")}
    peers = _peer_versions()
    versions |= {it: peers[it] for it in peers if any(it in one for one in outcome.samples)}
    results = load(folder, name)
    results[outcome.contest.title] = Result(
        _machine(), versions, outcome.samples, outcome.comparisons
    )
    folder.mkdir(parents=True, exist_ok=True)
    unfinished = folder / f".{name}.json"
    unfinished.write_bytes(msgspec.json.encode(results, enc_hook=float) + b"\n")
    unfinished.replace(folder / f"{name}.json")


def load(folder: Path, name: str) -> dict[str, Result]:
    """The saved results of a module, by contest title."""
    file = folder / f"{name}.json"
    return msgspec.json.decode(file.read_bytes(), type=dict[str, Result]) if file.exists() else {}


def _machine() -> str:
    cpu = platform.machine()
    with suppress(OSError, IndexError):
        cpu = re.findall(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())[0]
    cpu = re.sub(r"\(R\)| Processor", "", cpu)
    memory = f"{psutil.virtual_memory().total / (1 << 30):.0f} GiB"
    return f"{psutil.cpu_count()} cores of {cpu}, {memory}, Python {platform.python_version()}"


@cache
def _peer_versions() -> dict[str, str]:
    versions = {}
    for peer, package in PACKAGES.items():
        with suppress(metadata.PackageNotFoundError):
            versions[peer] = metadata.version(package)
    commands = {
        "Flink": [os.environ.get("FLINK_PYTHON", ""), *_PRINT_VERSION, "apache-flink"],
        "Daft": [os.environ.get("DAFT_PYTHON", ""), *_PRINT_VERSION, "daft"],
        "Sail": [os.environ.get("PYSAIL_PYTHON", ""), *_PRINT_VERSION, "pysail"],
        "etcd": ["etcd", "--version"],
        "serf": ["serf", "version"],
    }
    for peer, command in commands.items():
        if shutil.which(command[0]):
            printed = subprocess.run(command, capture_output=True, text=True, check=True).stdout
            versions[peer] = re.findall(r"\d+\.\d+\.\d+", printed)[0]
    return versions
