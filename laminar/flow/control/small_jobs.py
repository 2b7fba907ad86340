"""Recognises a job that is too small for several workers."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from laminar.flow import steps
from laminar.flow.connectors.file_sources import Files
from laminar.io.location import are_small_files

if TYPE_CHECKING:
    from laminar.flow.stream import Job


def is_small(job: Job) -> bool:
    """Whether ``job`` reads only a few small files, and gains nothing from more workers."""
    operations = list(_operations(job))
    paths: list[str] = []
    for operation in operations:
        if isinstance(operation, steps.Read):
            if not isinstance(operation.source, Files):
                return False
            paths += operation.source.inputs
    return not any(map(_needs_all_workers, operations)) and are_small_files(paths)


def _operations(job: Job) -> Iterator[steps.Operation]:
    unvisited, seen = [job.last, *job.others], set()
    while unvisited:
        if (step := unvisited.pop()) not in seen:
            seen.add(step)
            unvisited += step.inputs
            yield step.operation


def _needs_all_workers(operation: steps.Operation) -> bool:
    match operation:
        case steps.Map() | steps.Fold(reduction=steps.Custom()):
            return True
        case steps.EventTime():  # one worker reads the files in turn, which can make rows late
            return True
        case steps.Filter(condition):
            return callable(condition)
        case steps.Write(sink):
            return hasattr(sink, "function") or not type(sink).__module__.startswith("laminar.")
    return False
