"""Refuses an output that overlaps with the inputs."""

from __future__ import annotations

import os
from collections.abc import Sequence
from functools import cache

from laminar.batch.request.spec import JobSpec
from laminar.errors import OutputError
from laminar.io.location import display_name
from laminar.io.read.sources import format_of, local_path
from laminar.support.option_names import spell
from laminar.support.paths import is_uri


def check_no_overlap(spec: JobSpec, input_files: Sequence[str]) -> None:
    """Raise :class:`~laminar.errors.OutputError` when input and output overlap.

    Replacing a folder that holds an input would destroy the input. Writing into a folder that is
    an input would make the output a part of the next run's input.
    """
    out = canonical_path(str(spec.out))
    report = spec.reading.bad_rows
    if report is not None and _is_inside(canonical_path(report), out):
        raise OutputError(
            f"{spell('--bad-rows')} {report} is inside the output folder: use another path"
        )

    if spec.writing.table is not None:  # the job only adds files to its output folder
        _check_output_outside_inputs(spec, out, exempt_input=_readable_target_table(spec))
    elif spec.writing.replace_partitions:
        # The job may read its own output folder: old files stay until the new ones are published.
        _check_output_outside_inputs(spec, out, exempt_input=out)
    else:
        _check_files_outside_output(spec, out, input_files)
        _check_output_outside_inputs(spec, out, exempt_input=None)


def _readable_target_table(spec: JobSpec) -> str | None:
    """The path of the job's target Delta table, if the job may also read that table.

    A shuffle may read a table whose rows it replaces. A query or function may also append to the
    table that it reads, because the table's log names its files.
    """
    table_format, _, path = str(spec.writing.table).partition(":")
    if table_format == "delta" and (spec.writing.replaces or spec.compute is not None):
        return canonical_path(path)
    return None


def _check_files_outside_output(spec: JobSpec, out: str, input_files: Sequence[str]) -> None:
    canonical_folder = cache(canonical_path)  # each folder is resolved only once
    for name in input_files:
        if is_uri(name) or os.path.islink(name):
            path = canonical_path(name)
        else:
            folder, base_name = os.path.split(name)
            path = os.path.join(canonical_folder(folder), base_name)
        if _is_inside(path, out):
            raise OutputError(f"the output folder {spec.out} holds the input {name}")


def _check_output_outside_inputs(spec: JobSpec, out: str, exempt_input: str | None) -> None:
    for source in spec.inputs:
        path = canonical_path(source)
        if path != exempt_input and _is_folder(source) and _is_inside(out, path):
            raise OutputError(f"the output folder {spec.out} is inside the input {source}")


def _is_folder(source: str) -> bool:
    """Whether an input is a folder; a URI counts as one unless it has a known file extension."""
    local = local_path(source)
    if local:
        return os.path.isdir(local)
    return format_of(source) is None


def canonical_path(name: str) -> str:
    """The canonical form of a path or URI, as far as it can be determined."""
    local = local_path(name)
    if local is not None:
        return os.path.realpath(local)
    scheme, _, path = display_name(name).partition("://")
    return f"{scheme.removesuffix('a')}://{path.rstrip('/')}"  # Hadoop uses s3a


def _is_inside(path: str, folder: str) -> bool:
    return path == folder or path.startswith(folder.rstrip(os.sep) + os.sep)
