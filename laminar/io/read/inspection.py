"""Inspects all input files of a job in parallel, and writes the report of their bad rows."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import PurePosixPath
from typing import Final

from laminar.errors import ConfigError
from laminar.io.read.discovery import is_hidden
from laminar.io.read.file_facts import FileFacts
from laminar.io.read.sources import SourceFile, local_path
from laminar.io.read.text.bad_rows import BadRows
from laminar.io.read.text.json_numbers import merged
from laminar.io.read.text.long_records import PROCESS_LOCK, long_record_guard
from laminar.io.read.text.records import EmptyFileError

INSPECTION_THREADS: Final = 8
LONG_RECORD_BYTES: Final = 1 << 20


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
    files are scanned again if a field may become a decimal, whose scale depends on all of them.
    """

    def inspect_one(
        source: SourceFile, bad_rows: BadRows, **options: bool
    ) -> FileFacts | EmptyFileError:
        try:
            with long_record_guard(PROCESS_LOCK, LONG_RECORD_BYTES) as before_growing:
                listed = None if report is None else bad_rows
                return inspect(source, bad_rows=listed, before_growing=before_growing, **options)
        except EmptyFileError as error:
            return error

    with closing(BadRows()) as bad_rows, ThreadPoolExecutor(INSPECTION_THREADS) as pool:
        first = partial(inspect_one, bad_rows=bad_rows)
        found = list(pool.map(first, sources) if len(sources) > 1 else map(first, sources))
        known = [(it.precision, it.schema) for it in found if isinstance(it, FileFacts)]
        if merged(known).needs_digits:
            with closing(BadRows()) as listed_again:
                again = partial(inspect_one, bad_rows=listed_again, measure=True)
                texts = [number for number, it in enumerate(sources) if it.format == "json"]
                measured = pool.map(again, [sources[number] for number in texts])
                for number, fact in zip(texts, measured, strict=True):
                    found[number] = fact
        if report is not None and write and (bad_rows.count or write_empty):
            bad_rows.write(report)
    facts = [one for one in found if isinstance(one, FileFacts)]
    if empty := [one for one in found if isinstance(one, EmptyFileError)]:
        if not facts:
            raise empty[0]
        note = f"empty files skipped: {len(empty):,} ({empty[0]})"
        facts[0] = replace(facts[0], notes=(note, *facts[0].notes))
    if bad_rows.count:
        note = f"bad rows skipped: {bad_rows.count:,}" + (f", listed in {report}" if write else "")
        facts[0] = replace(facts[0], notes=(note, *facts[0].notes))
    return facts


def check_report_path(report: str | None, inputs: Iterable[str]) -> None:
    """Refuse a report that would replace an input, or be read as one by the next run."""
    if report is None:
        return
    path = _resolved(report)
    for given in inputs:
        root = _resolved(given)
        inside = path.is_relative_to(root) and not any(map(is_hidden, path.relative_to(root).parts))
        if inside or (path.match(str(root)) and not is_hidden(path.name)):
            raise ConfigError(f"--bad-rows {report} is part of the input {given}: use another path")


def _resolved(name: str) -> PurePosixPath:
    local = local_path(name)
    return PurePosixPath(name.partition("?")[0] if local is None else os.path.realpath(local))
