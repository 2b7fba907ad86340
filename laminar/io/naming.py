"""What the files of an output are called, and which names are surely ours."""

from __future__ import annotations

import re
from typing import Final

from laminar.io.output_options import OutputFormat
from laminar.partition.hash_names import HashName

EXTENSION: Final[dict[str, str]] = {"parquet": "parquet", "arrow": "arrow"}

UNFINISHED: Final = "part-unfinished"
"""Stem of the file that is in an output while its parts move in. Being neither Parquet nor
Arrow, it makes whoever reads ``*.parquet`` or ``part-*`` fail instead of reading half."""

MANIFEST: Final = ".laminar-manifest"
"""In a staging folder: what is finished there. It may stay in an output when a run is killed in the
moment it publishes."""

SUCCESS: Final = "_SUCCESS"
"""An empty object that is the last of an output in a bucket."""

IN_A_TABLE: Final = "_IN_A_TABLE"
"""An empty file in an output that is a part of a table: nothing that :mod:`.outputs` replaces."""

DELTA_LOG: Final = "_delta_log"
"""The folder in a Delta table that says which of its files count."""

_PART = re.compile(
    r"(?:part-(?P<partition>\d{5})-[0-9a-f]+(?:-\d{5,})?"
    r"(?:(?P<spark>_(?P=partition)\.c000)|(?P<iceberg>\.iceberg))?"
    rf"|{UNFINISHED})\.(?:parquet|arrow)"
)
_HIDDEN = re.compile(r"\.(?:.+\.)?laminar-(?P<role>staging|old)-(?P<pid>\d+)-[0-9a-f]+")


def part_name(
    partition: int, run_id: str, output_format: OutputFormat, hash_name: HashName = "laminar"
) -> str:
    """``part-00007-1a2b3c4d.parquet``: the five digits are the partition.

    Other hashes add a suffix. Spark reads the bucket from the digits after the underscore.
    """
    suffix = {"laminar": "", "spark": f"_{partition:05d}.c000", "iceberg": ".iceberg"}[hash_name]
    return f"part-{partition:05d}-{run_id}{suffix}.{EXTENSION[output_format]}"


def hash_of(name: str) -> HashName:
    """The hash that partitioned the output file with this name or path."""
    match = _PART.fullmatch(name.rpartition("/")[2])
    if match and match["spark"]:
        return "spark"
    return "iceberg" if match and match["iceberg"] else "laminar"


def numbered(name: str, number: int) -> str:
    """One of several files that have the rows of ``name``: in order, also of their names."""
    return re.sub(r"(?=[_.])", f"-{number:05d}", name, count=1)


def partition_of(name: str) -> int | None:
    """The partition whose rows a file of this name has; None when it is no such file.

    The name may be a path.
    """
    match = _PART.fullmatch(name.rpartition("/")[2])
    return None if match is None or match["partition"] is None else int(match["partition"])


def is_part(name: str) -> bool:
    """Whether a file of this name, or path, belongs to an output, or marks an unfinished one."""
    *folders, last = name.split("/")
    return name == MANIFEST or (_PART.fullmatch(last) is not None and all(map(is_values, folders)))


def is_values(name: str) -> bool:
    """Whether a folder of this name holds the rows of some value, as ``--partition-by`` has it."""
    return "=" in name[1:]


def hidden_name(out: str | None, role: str, pid: int, run_id: str) -> str:
    """A folder of a run: inside the output, or beside the output named ``out``.

    Named after the process, so that a later run can tell whose leftovers it finds.
    """
    stem = "" if out is None else f".{out}"
    return f"{stem}.laminar-{role}-{pid}-{run_id}"


def hidden_pid(name: str, out: str | None, role: str) -> int | None:
    """The process of a name that :func:`hidden_name` made for ``out`` and ``role``."""
    match = _HIDDEN.fullmatch(name)
    if match is None or match["role"] != role:
        return None
    if not name.startswith(hidden_name(out, role, int(match["pid"]), "")):
        return None
    return int(match["pid"])


def natural_key(name: str) -> tuple[list[str | int], str]:
    """A sort key that compares digits as numbers: ``month=2`` precedes ``month=10``."""
    parts = re.split(r"([0-9]+)", name)
    return [int(part) if index % 2 else part for index, part in enumerate(parts)], name
