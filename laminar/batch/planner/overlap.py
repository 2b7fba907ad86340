"""Refuses an output that overlaps with the inputs."""

from __future__ import annotations

import os
from collections.abc import Sequence
from functools import cache

from laminar.batch.request.spec import JobSpec
from laminar.errors import OutputError
from laminar.io.location import display_name, is_uri
from laminar.io.read.sources import format_of, local_path


def check_apart(spec: JobSpec, names: Sequence[str]) -> None:
    """Raise :class:`~laminar.errors.OutputError` when input and output overlap.

    Replacing a folder that holds an input would destroy it; writing into a folder that is
    an input would make the output the next run's input.
    """
    out, report = resolved(str(spec.out)), spec.reading.bad_rows
    if report is not None and _inside(resolved(report), out):
        raise OutputError(f"--bad-rows {report} is inside the output folder: use another path")
    kind, _, place = str(spec.writing.table).partition(":")
    # A query or function may also append to the table that it reads, whose log names its files.
    may_read_table = spec.writing.replaces or spec.compute is not None
    replaced = resolved(place) if kind == "delta" and may_read_table else None
    if spec.writing.replace_partitions and spec.writing.table is None:
        replaced, names = out, ()  # the files that are read stay until the new ones are published
    folder = cache(resolved)
    for name in names:
        is_plain = not is_uri(name) and not os.path.islink(name)  # its folder is resolved only once
        parent, last = os.path.split(name)
        if _inside(os.path.join(folder(parent), last) if is_plain else resolved(name), out):
            raise OutputError(f"the output folder {spec.out} holds the input {name}")
    for given in spec.inputs:
        if resolved(given) == replaced:
            continue  # the output takes the place of the rows that are read
        local = local_path(given)
        is_folder = os.path.isdir(local) if local else format_of(given) is None
        if is_folder and _inside(out, resolved(given)):
            raise OutputError(f"the output folder {spec.out} is inside the input {given}")


def resolved(name: str) -> str:
    """The canonical form of a path or URI, as far as it can be determined."""
    local = local_path(name)
    if local is not None:
        return os.path.realpath(local)
    scheme, _, path = display_name(name).partition("://")
    return f"{scheme.removesuffix('a')}://{path.rstrip('/')}"  # Hadoop uses s3a


def _inside(path: str, folder: str) -> bool:
    return path == folder or path.startswith(folder.rstrip(os.sep) + os.sep)
