"""Inspects all input files of a job in parallel, and writes the report of their bad rows."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, closing, nullcontext
from dataclasses import replace
from functools import partial
from itertools import chain
from pathlib import PurePosixPath
from typing import Any, Final, TypeAlias

from laminar.errors import ConfigError
from laminar.io.allocators import trim_heaps
from laminar.io.read.file_facts import FileFacts
from laminar.io.read.globs import is_hidden
from laminar.io.read.sources import SourceFile, local_path
from laminar.io.read.text.bad_rows import BadRows
from laminar.io.read.text.json_numbers import merged
from laminar.io.read.text.json_types import majorities, odd_field
from laminar.io.read.text.long_records import PROCESS_LOCK, long_record_guard
from laminar.io.read.text.records import EmptyFileError
from laminar.storage.cloud.request_threads import all_results
from laminar.support.option_names import spell
from laminar.support.task_clock import waiting_for_store

INSPECTION_THREADS: Final = 8
REMOTE_THREADS: Final = 16
LONG_RECORD_BYTES: Final = 1 << 20

_Found: TypeAlias = FileFacts | EmptyFileError


def inspect_all(
    sources: Sequence[SourceFile],
    inspect: Callable[..., FileFacts],
    report: str | None,
    *,
    write: bool = True,
    write_empty: bool = True,
) -> list[FileFacts]:
    """The facts of each file. With a ``report`` path, bad rows are skipped and listed there.

    Empty text files, which Spark and Dask write for empty partitions, are skipped with a note
    unless there is no other file. Files with long records are inspected one at a time. JSON
    files are scanned again if a field may become a decimal, whose scale depends on all of them,
    and if a file starts with a row whose types are not those of most rows.
    """

    def inspect_each(files: Sequence[SourceFile], bad: BadRows, **options: Any) -> list[_Found]:
        listed = None if report is None else bad
        return _inspect_in_threads(files, partial(inspect, bad_rows=listed, **options))

    with ExitStack() as stack:
        bad_rows = stack.enter_context(closing(BadRows()))
        found = inspect_each(sources, bad_rows)
        json_files = [fact for fact in _facts_in(found) if fact.source.format == "json"]
        kinds = majorities(file.votes for file in json_files)
        if any(odd_field(file.schema, kinds) for file in json_files):
            bad_rows = stack.enter_context(closing(BadRows()))
            found = inspect_each(sources, bad_rows, kinds=kinds)
        if merged([(fact.precision, fact.schema) for fact in _facts_in(found)]).needs_digits:
            places = [place for place, source in enumerate(sources) if source.format == "json"]
            json_sources = [sources[place] for place in places]
            with closing(BadRows()) as again:
                measured = inspect_each(json_sources, again, measure=True, kinds=kinds)
            for place, result in zip(places, measured, strict=True):
                found[place] = result
        if report is not None and write and (bad_rows.count or write_empty):
            bad_rows.write(report)
    facts = _facts_in(found)
    if empty := [result for result in found if isinstance(result, EmptyFileError)]:
        if not facts:
            raise empty[0]
        note = f"empty files skipped: {len(empty):,} ({empty[0]})"
        facts[0] = replace(facts[0], notes=(note, *facts[0].notes))
    if bad_rows.count:
        note = f"bad rows skipped: {bad_rows.count:,}" + (f", listed in {report}" if write else "")
        facts[0] = replace(facts[0], notes=(note, *facts[0].notes))
    return facts


def _facts_in(found: Iterable[_Found]) -> list[FileFacts]:
    return [result for result in found if isinstance(result, FileFacts)]


def _inspect_in_threads(
    files: Sequence[SourceFile], inspect: Callable[..., FileFacts]
) -> list[_Found]:
    def inspect_part(part: Sequence[SourceFile]) -> list[_Found]:
        return [_inspected(source, inspect) for source in part]

    if len(files) < 2:
        return inspect_part(files)
    is_local = all(local_path(source.name) for source in files)
    threads = INSPECTION_THREADS if is_local else REMOTE_THREADS
    step = max(1, len(files) // (threads * 4))
    parts = (files[start : start + step] for start in range(0, len(files), step))
    with nullcontext() if is_local else waiting_for_store():
        found = list(chain.from_iterable(all_results(inspect_part, parts, threads)))
    if step > 1:  # many files: the freed footers of a large table take hundreds of megabytes
        trim_heaps()
    return found


def _inspected(source: SourceFile, inspect: Callable[..., FileFacts]) -> _Found:
    if source.format in ("parquet", "arrow"):
        return inspect(source)
    try:
        with long_record_guard(PROCESS_LOCK, LONG_RECORD_BYTES) as before_growing:
            return inspect(source, before_growing=before_growing)
    except EmptyFileError as error:
        return error


def check_report_path(report: str | None, inputs: Iterable[str]) -> None:
    """Refuse a report that would replace an input, or be read as one by the next run."""
    if report is None:
        return
    path = _resolved(report)
    for given in inputs:
        root = _resolved(given)
        inside = path.is_relative_to(root) and not any(map(is_hidden, path.relative_to(root).parts))
        if inside or (path.match(str(root)) and not is_hidden(path.name)):
            raise ConfigError(
                f"{spell('--bad-rows')} {report} is part of the input {given}: use another path"
            )


def _resolved(name: str) -> PurePosixPath:
    local = local_path(name)
    return PurePosixPath(name.partition("?")[0] if local is None else os.path.realpath(local))
