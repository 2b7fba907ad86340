"""Names of output files and staging folders, and recognition of those that Laminar wrote."""

from __future__ import annotations

import re
from collections.abc import Collection
from pathlib import PurePosixPath
from typing import Final

from laminar.io.output_options import OutputFormat
from laminar.partition.hash_names import HashName

UNFINISHED: Final = "part-unfinished"
"""Stem of the marker file that exists while an output is being published. It is neither Parquet nor
Arrow, so readers of ``*.parquet`` or ``part-*`` fail instead of reading partial data."""

STAGED: Final = ".staged"
"""Ends the name of a local file until its commit, so that no glob for data files matches it."""

BLOCK: Final = ".laminar-block"
"""The extension of a temporary Arrow file beside an output, where globs must not match it."""

CLAIM: Final = ".laminar-run-"
"""Starts the name of the object by which a run owns a prefix in a bucket."""

PENDING: Final = "_laminar-pending-"
"""Starts the name of the file that lists what a run is about to commit to a table."""

MANIFEST: Final = ".laminar-manifest"
"""Lists the finished files of a staging folder. It may remain in an output if the run is killed
while publishing. In a bucket, the run's id follows."""

MAP_MANIFEST_START: Final = b"laminar map "
"""Tells the manifest of ``map`` from that of a shuffle."""

SUCCESS: Final = "_SUCCESS"
"""An empty object, written last, that marks an output in a bucket as complete."""

IN_A_TABLE: Final = "_IN_A_TABLE"
"""An empty file that marks an output as part of a table; :mod:`.outputs` never replaces it."""

TABLE_FOLDER: Final = "laminar-"
"""Starts the name of the output folder of a job that names only its table."""

LOCK: Final = ".laminar-lock"
"""Ends the name of the file that a run locks while it publishes a folder."""

DELTA_LOG: Final = "_delta_log"
"""The transaction log folder of a Delta table."""

_PART = re.compile(
    r"(?:part-(?P<partition>\d{5})-[0-9a-f]+(?:-\d{5,})?"
    r"(?:(?P<spark>_(?P=partition)\.c000)|(?P<iceberg>\.iceberg))?"
    rf"|{UNFINISHED}(?:-[0-9a-f]+(?:-(?P<depth>\d+))?)?)\.(?:parquet|arrow)"
)
_HIDDEN = re.compile(r"\.(?:.+\.)?laminar-(?P<role>staging|old|commit)-(?P<pid>\d+)-[0-9a-f]+")


def part_name(
    partition: int, run_id: str, output_format: OutputFormat, hash_name: HashName = "laminar"
) -> str:
    """``part-00007-1a2b3c4d.parquet``: the five digits are the partition.

    Other hashes add a suffix. Spark reads the bucket from the digits after the underscore.
    """
    suffix = {"laminar": "", "spark": f"_{partition:05d}.c000", "iceberg": ".iceberg"}[hash_name]
    return f"part-{partition:05d}-{run_id}{suffix}.{output_format}"


def with_writer_id(name: str, writer_id: str) -> str:
    """The name or path of an output file, with the id of another run or attempt."""
    return re.sub(r"(part-\d{5}-)[0-9a-f]+(?=[^/]*$)", rf"\g<1>{writer_id}", name)


def hash_of(name: str) -> HashName:
    """The hash that partitioned the output file with this name or path."""
    match = _PART.fullmatch(name.rpartition("/")[2])
    if match and match["spark"]:
        return "spark"
    return "iceberg" if match and match["iceberg"] else "laminar"


def numbered(name: str, number: int) -> str:
    """``name`` with a sequence number, so that rolled files sort by name in row order."""
    return re.sub(r"(?=[_.])", f"-{number:05d}", name, count=1)


def partition_of(name: str) -> int | None:
    """The partition number in an output file's name; None for any other file.

    The name may be a path.
    """
    match = _PART.fullmatch(name.rpartition("/")[2])
    return None if match is None or match["partition"] is None else int(match["partition"])


def is_part(name: str) -> bool:
    """Whether a file of this name, or path, belongs to an output, or marks an unfinished one."""
    *folders, last = name.split("/")
    match = _PART.fullmatch(last)
    if match is None:
        return name == MANIFEST
    is_of_enclosing_output = int(match["depth"] or 0) > len(folders)
    return all(map(is_values, folders)) and not is_of_enclosing_output


def marker_names(names: Collection[str], run_id: str) -> list[str]:
    """The markers for a commit of these files.

    A second marker is among the files, because a glob such as ``*/*.parquet`` skips the top level.
    Its name has its depth, so that a run into that partition folder does not remove it.
    """
    first = PurePosixPath(min(names, default="part.parquet"))
    markers = [f"{UNFINISHED}-{run_id}{first.suffix}"]
    if depth := len(first.parts) - 1:
        markers.append(str(first.with_name(f"{UNFINISHED}-{run_id}-{depth}{first.suffix}")))
    return markers


def is_marker(name: str) -> bool:
    """Whether a file of this name, or path, marks an output as unfinished."""
    return name.rpartition("/")[2].startswith(UNFINISHED)


def is_values(name: str) -> bool:
    """Whether ``name`` is a Hive-style partition folder, as ``--partition-by`` writes them."""
    return "=" in name[1:] and hidden_role(name) is None


def hidden_name(out: str | None, role: str, pid: int, run_id: str) -> str:
    """The name of a run's hidden folder: inside the output, or beside the output named ``out``.

    It includes the pid, so that a later run can tell whether the owner is still alive.
    """
    stem = "" if out is None else f".{out}"
    return f"{stem}.laminar-{role}-{pid}-{run_id}"


def hidden_pid(name: str, out: str | None, role: str) -> int | None:
    """The pid in a name that :func:`hidden_name` made for ``out`` and ``role``; else None."""
    match = _HIDDEN.fullmatch(name)
    if match is None or match["role"] != role:
        return None
    if not name.startswith(hidden_name(out, role, int(match["pid"]), "")):
        return None
    return int(match["pid"])


def hidden_role(name: str) -> str | None:
    """The role in a name that :func:`hidden_name` made for any output; else None."""
    match = _HIDDEN.fullmatch(name)
    return match["role"] if match else None


def is_table_folder(out: object) -> bool:
    """Whether Laminar has chosen this output folder or URI for a table."""
    return re.search(rf"(^|/){TABLE_FOLDER}[0-9a-f]{{16}}(\?|$)", str(out)) is not None


def natural_key(name: str) -> tuple[list[str | int], str]:
    """A sort key that compares digits as numbers: ``month=2`` precedes ``month=10``."""
    parts = re.split(r"([0-9]+)", name)
    return [int(part) if index % 2 else part for index, part in enumerate(parts)], name
