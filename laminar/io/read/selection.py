"""Opens only those files of an input that may have wanted rows.

Invariant: a file is skipped only if its folders or its table's log rule out all of its rows.
Skipped files can still widen the type of a column, as far as a bounded sample reaches; a note says
when it may not reach far enough.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

import pyarrow as pa

from laminar.errors import InputError
from laminar.io import hive
from laminar.io.input_options import InputOptions
from laminar.io.nested import leaves
from laminar.io.read.discovery import in_order, ungrouped
from laminar.io.read.file_facts import FileFacts, Unit
from laminar.io.read.footers import SAMPLE_BYTES
from laminar.io.read.inspection import inspect_all
from laminar.io.read.sources import SourceFile, local_path
from laminar.io.read.text.csv_types import best
from laminar.io.read.text.records import EmptyFileError
from laminar.io.read.where.bounds import Known
from laminar.storage.cloud.request_threads import all_results
from laminar.support.option_names import spell

SAMPLES_MAX: Final = 8
"""The most extra files that are opened to find the type of a column that has only nulls."""

TEXT_FILES_MAX: Final = 1024
SCANNED_BYTES_MAX: Final = 32 << 20
SAMPLED_BYTES_MAX: Final = 128 << 20
"""Skipped text files are scanned whole if together they are small, and otherwise sampled."""

LOCAL_FOOTERS_MAX: Final = 256
"""The skipped Parquet and Arrow files that are inspected. Remote ones would cost requests."""


_TEXT_FORMATS: Final = ("csv", "json")


class Selection:
    """Inspects ``sources`` on demand, each once."""

    def __init__(
        self,
        sources: Sequence[SourceFile],
        inspect: Callable[..., FileFacts],
        options: InputOptions,
    ) -> None:
        self.sources = sources
        self._inspect, self._options, self._report = inspect, options, options.bad_rows
        self._known: dict[object, FileFacts] = {}
        self.stand_in: SourceFile | None = None
        """The file that gives the columns while none is chosen; see :meth:`stand_ins`."""

    def ungrouped(
        self, files: Sequence[SourceFile], wanted: Sequence[SourceFile]
    ) -> Sequence[SourceFile]:
        """Replace the groups among ``wanted`` by their files, in ``files`` and in ``sources``."""
        if not (groups := groups_in(wanted)):
            return files
        members = ungrouped(groups)
        self.sources = in_order([*without_files(self.sources, [*groups, *members]), *members])
        return in_order([*without_files(files, [*groups, *members]), *members])

    def facts(
        self, chosen: Sequence[SourceFile], *, write: bool, likely: str = ""
    ) -> list[FileFacts]:
        """The facts of the ``chosen`` files, and of others (without pieces) if types are missing.

        Of the others, those whose partition values occur in the text ``likely`` come first.
        """
        facts = inspect_all(chosen, self._inspected, self._report, write=write)
        if len(chosen) == len(self.sources) or (facts and not untyped_columns(facts)):
            return facts
        others = without_files(self.sources, chosen)
        if facts:
            spread = others[:: math.ceil(len(others) / SAMPLES_MAX)]
            return [*facts, *filter(None, map(self._sample, spread))]
        if self.stand_in and (sample := self._sample(self.stand_in)):
            return [sample]

        def mentions(source: SourceFile) -> int:
            return sum(str(value) in likely for _, value in source.partition_values)

        others.sort(key=mentions, reverse=True)
        if sample := next(filter(None, map(self._sample, others)), None):
            return [sample]
        return inspect_all(others[:1], self._inspected, self._report, write=False)

    def stand_ins(self) -> Iterator[SourceFile]:
        """One file for each set of columns and types, to retry a job that does not fit the others.

        The last file comes first, and alone, because it usually has the newest columns.
        """
        files = [file for file in reversed(self.sources) if file.schema is None]
        seen = set()
        for some in (files[:1], _spread(files[1:], TEXT_FILES_MAX)):
            for fact in filter(None, all_results(self._sample, some)):
                columns = fact.schema.remove_metadata(), tuple(map(best, fact.fitting))
                if columns not in seen:
                    seen.add(columns)
                    yield fact.source

    def with_skipped(
        self, facts: Sequence[FileFacts], chosen: Sequence[SourceFile]
    ) -> tuple[list[FileFacts], tuple[str, ...]]:
        """``facts`` with those of skipped files, which have no pieces; and a note on the rest."""
        skipped = [file for file in without_files(self.sources, chosen) if file.schema is None]
        if all(file.format == "csv" for file in skipped) and all(map(self._is_declared, facts)):
            return list(facts), ()
        samples, scans_whole = _samples_of(skipped)
        own = {fact.source.name: fact for fact in facts}
        sampled, read = {file.name for file in samples}, {file.name for file in chosen}

        def inspected(source: SourceFile, **options: Any) -> FileFacts:
            if source.name in read:
                return self._inspected(source, **options)
            if not scans_whole:
                options |= {"bad_rows": None, "measure": False}  # either would scan all rows
            try:
                return self._inspected(source, whole_csv=scans_whole, **options)
            except InputError as error:  # no job that needs this file succeeds, so it has no say
                raise EmptyFileError(str(error)) from error

        # The digits and kinds of JSON values are decided for all files together.
        together = [
            file
            for file in self.sources
            if file.name in sampled or (file.name in read and file.format == "json")
        ]
        found = own.copy()
        with suppress(EmptyFileError):
            for fact in inspect_all(together, inspected, self._report, write=False):
                name = fact.source.name
                if name in read:
                    found[name] = _with_rows_of(own.get(name), fact)
                else:
                    found[name] = _without_rows(fact)
        wider = [found[file.name] for file in self.sources if file.name in found]
        if scans_whole and all(file.name in sampled or file.name in found for file in skipped):
            return wider, ()
        return wider, (_partial_note(skipped),)

    def _is_declared(self, fact: FileFacts) -> bool:
        """Whether no value of any CSV file can change the types of this one's columns."""
        csv = self._options.csv
        declared = {*csv.types, *fact.exact}
        return fact.source.format == "csv" and (csv.all_text or declared >= {*fact.schema.names})

    def first(self, files: Sequence[SourceFile], rows: int) -> Sequence[SourceFile]:
        """A prefix of ``files`` that certainly has ``rows`` rows; all files if there is none."""
        count = 1
        while count < len(files):
            facts = inspect_all(files[:count], self._inspected, self._report, write=False)
            if sum(map(_known_rows, facts)) >= rows:
                break
            count *= 4
        return files[:count]

    def _sample(self, source: SourceFile) -> FileFacts | None:
        """A file's facts; None if it is unreadable, which matters only if its rows are needed."""
        if source.schema is not None:
            source = replace(source, is_empty_table=True)
        try:
            [fact] = inspect_all([source], self._inspected, self._report, write=False)
        except InputError:
            return None
        return _without_rows(fact)

    def _inspected(self, source: SourceFile, **options: Any) -> FileFacts:
        is_text = source.format in _TEXT_FORMATS
        # Text files are scanned again to list their bad rows.
        if source.is_empty_table or (is_text and self._report is not None):
            return self._inspect(source, **options)
        key = source.name, is_text and (options.get("whole_csv"), bool(options.get("measure")))
        if key not in self._known:
            self._known[key] = self._inspect(source, **options)
        return self._known[key]


def _samples_of(skipped: Sequence[SourceFile]) -> tuple[list[SourceFile], bool]:
    """The skipped files to inspect, and whether to scan the text files among them whole."""
    texts = [file for file in skipped if file.format in _TEXT_FORMATS]
    local = [file for file in without_files(skipped, texts) if local_path(file.name)]
    texts = _spread(texts, TEXT_FILES_MAX)
    if sum(min(file.size_bytes, SAMPLE_BYTES) for file in texts) > SAMPLED_BYTES_MAX:
        texts = _spread(texts, SAMPLED_BYTES_MAX // SAMPLE_BYTES)
    scans_whole = sum(file.size_bytes for file in texts) <= SCANNED_BYTES_MAX
    return texts + _spread(local, LOCAL_FOOTERS_MAX), scans_whole


def _spread(files: Sequence[SourceFile], count: int) -> list[SourceFile]:
    """At most ``count`` of ``files`` at even distances, with the first and the last."""
    if len(files) <= count:
        return list(files)
    return [files[number * (len(files) - 1) // (count - 1)] for number in range(count)]


def _known_rows(fact: FileFacts) -> int:
    return fact.inspected_rows or sum(piece.rows or 0 for piece in fact.pieces)


def _without_rows(fact: FileFacts) -> FileFacts:
    return replace(fact, pieces=(), notes=(), unit=Unit(), footer=b"", inspected_rows=0)


def _with_rows_of(alone: FileFacts | None, together: FileFacts) -> FileFacts:
    """A file as it was inspected ``together`` with skipped ones, if the same rows are bad."""
    if alone is None or (alone.pieces, alone.votes) != (together.pieces, together.votes):
        raise InputError(f"{together.source.name} has other kinds of values than the skipped files")
    return replace(together, notes=alone.notes)


def _partial_note(skipped: Sequence[SourceFile]) -> str:
    formats = sorted({file.format for file in skipped}.intersection(_TEXT_FORMATS))
    remedy = f"{spell('--union-by-name')} opens all files"
    if formats:
        remedy = spell(f"--{formats[0]}-types") + " declares them"
    return (
        f"the {len(skipped):,} skipped files are not fully examined, so columns may have other "
        f"types when all files are read: {remedy}"
    )


def groups_in(files: Iterable[SourceFile]) -> list[SourceFile]:
    """The entries that stand for several files. A condition is tested on them separately.

    A group may have many values of a partition column, and only a column that has one value in
    every entry can be used in any condition.
    """
    return [file for file in files if file.group]


def matching(
    files: Sequence[SourceFile], matches: Callable[[Sequence[SourceFile]], Collection[int]]
) -> list[SourceFile]:
    """The ``files`` whose indices ``matches`` gives, in order."""
    return [files[number] for number in sorted(matches(files))] if files else []


def can_prune(sources: Sequence[SourceFile]) -> bool:
    """Whether anything is known of files before they are opened."""
    return any(source.statistics or source.partition_values for source in sources)


def must_open_all(sources: Sequence[SourceFile], *, union_by_name: bool) -> bool:
    """Any file may add a column, unless a table has the schema. Resumed jobs keep their files."""
    differ = union_by_name and any(source.schema is None for source in sources)
    is_one_file = len(sources) < 2 and not groups_in(sources)
    return differ or is_one_file or not sources[0].rules.since_0_4


def known_of(source: SourceFile, columns: Collection[str], from_folders: Collection[str]) -> Known:
    """What is known of ``columns`` in a closed file; see ``FileFacts.from_folders``."""
    keys = tuple(key for key in source.partition_values if key[0] in from_folders)
    return source.statistics(columns) if source.statistics else {}, keys


def guessed_schema(sources: Sequence[SourceFile]) -> pa.Schema:
    """The columns whose types can be told before any file is opened."""
    if (table := sources[0].schema) is not None:
        return table
    try:
        return hive.columns_of([(source.name, source.partition_values) for source in sources])
    except InputError:  # the files may store the columns that some folders lack
        return pa.schema([])


def without_files(sources: Iterable[SourceFile], others: Iterable[SourceFile]) -> list[SourceFile]:
    """``sources`` without ``others``."""
    names = {source.name for source in others}
    return [source for source in sources if source.name not in names]


def untyped_columns(facts: Sequence[FileFacts]) -> set[str]:
    """The columns that have no type in any file, because they have no value."""
    names = _untyped_columns(facts[0]) if facts[0].source.schema is None else set()
    for fact in facts[1:]:
        if names:
            names &= _untyped_columns(fact)
    return names


def _untyped_columns(fact: FileFacts) -> set[str]:
    names = {
        name for name, types in zip(fact.schema.names, fact.fitting, strict=False) if not types
    }
    for field in fact.schema:
        if any(pa.types.is_null(leaf.type) for leaf in leaves([field])):
            names.add(field.name)
    return names
