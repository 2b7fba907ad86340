"""Opens only those files of an input that may have wanted rows.

Invariant: a file stays closed only if its folders or its table's log rule out all of its rows. The
types of partition columns come from all folders, and those of other columns from the open files.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import replace
from typing import Any, Final

import pyarrow as pa

from laminar.errors import InputError
from laminar.io import hive
from laminar.io.nested import leaves
from laminar.io.read.file_facts import FileFacts
from laminar.io.read.inspection import inspect_all
from laminar.io.read.sources import SourceFile
from laminar.io.read.where.bounds import Known

SAMPLES_MAX: Final = 8
"""So many other files are opened to find the type of a column that has only nulls."""


class Selection:
    """Inspects ``sources`` on demand, each once. Bad rows are listed in ``report``."""

    def __init__(
        self, sources: Sequence[SourceFile], inspect: Callable[..., FileFacts], report: str | None
    ) -> None:
        self.sources = sources
        self._inspect, self._report = inspect, report
        self._known: dict[str, FileFacts] = {}

    def facts(
        self, chosen: Sequence[SourceFile], *, write: bool, likely: str = ""
    ) -> list[FileFacts]:
        """Those of the ``chosen`` files, and of others without their pieces if types are missing.

        Of the others, those whose partition values occur in the text ``likely`` come first.
        """
        facts = inspect_all(chosen, self._inspected, self._report, write=write)
        if len(chosen) == len(self.sources) or (facts and not _lacks_types(facts)):
            return facts
        others = without_files(self.sources, chosen)
        if facts:
            spread = others[:: -(-len(others) // SAMPLES_MAX)]
            return facts + [fact for it in spread if (fact := self._sample(it))]
        others.sort(key=lambda it: -sum(str(value) in likely for _, value in it.partition_values))
        if sample := next(filter(None, map(self._sample, others)), None):
            return [sample]
        return inspect_all(others[:1], self._inspected, self._report, write=False)

    def first(self, files: Sequence[SourceFile], rows: int) -> Sequence[SourceFile]:
        """The first of ``files`` that have so many rows for certain, or all."""
        count = 1
        while count < len(files):
            facts = inspect_all(files[:count], self._inspected, self._report, write=False)
            counts = (it.inspected_rows or sum(p.rows or 0 for p in it.pieces) for it in facts)
            if sum(counts) >= rows:
                break
            count *= 4
        return files[:count]

    def _sample(self, source: SourceFile) -> FileFacts | None:
        """None if it cannot be read, which is no error unless its rows are needed."""
        if source.schema is not None:
            source = replace(source, is_empty_table=True)
        try:
            [fact] = inspect_all([source], self._inspected, self._report, write=False)
        except InputError:
            return None
        return replace(fact, pieces=(), notes=())

    def _inspected(self, source: SourceFile, **options: Any) -> FileFacts:
        # Text files are scanned again to list their bad rows, or to count digits.
        is_final = self._report is None and source.format != "json"
        if source.is_empty_table or not (is_final or source.format in ("parquet", "arrow")):
            return self._inspect(source, **options)
        if source.name not in self._known:
            self._known[source.name] = self._inspect(source, **options)
        return self._known[source.name]


def can_prune(sources: Sequence[SourceFile]) -> bool:
    """Whether anything is known of files before they are opened."""
    return any(it.statistics or it.partition_values for it in sources)


def must_open_all(sources: Sequence[SourceFile], *, union_by_name: bool) -> bool:
    """Any file may add a column, unless a table has the schema. Resumed jobs keep their files."""
    differ = union_by_name and any(it.schema is None for it in sources)
    return differ or len(sources) < 2 or not sources[0].rules.since_0_4


def known_of(source: SourceFile, columns: Collection[str], from_folders: Collection[str]) -> Known:
    """What is known of ``columns`` in a closed file; see ``FileFacts.from_folders``."""
    keys = tuple(key for key in source.partition_values if key[0] in from_folders)
    return source.statistics(columns) if source.statistics else {}, keys


def guessed_schema(sources: Sequence[SourceFile]) -> pa.Schema:
    """The columns whose types can be told before any file is opened."""
    if (table := sources[0].schema) is not None:
        return table
    try:
        return hive.columns_of([(it.name, it.partition_values) for it in sources])
    except InputError:  # the files may store the columns that some folders lack
        return pa.schema([])


def without_files(sources: Iterable[SourceFile], others: Iterable[SourceFile]) -> list[SourceFile]:
    """``sources`` without ``others``."""
    names = {it.name for it in others}
    return [it for it in sources if it.name not in names]


def _lacks_types(facts: Sequence[FileFacts]) -> bool:
    def untyped(fact: FileFacts) -> set[str]:
        empty = (name for name, it in zip(fact.schema.names, fact.fitting, strict=False) if not it)
        nulls = (
            it.name for it in fact.schema if any(pa.types.is_null(x.type) for x in leaves([it]))
        )
        return {*empty, *nulls}

    names = untyped(facts[0]) if facts[0].source.schema is None else set()
    for fact in facts[1:]:
        names = names and names & untyped(fact)
    return bool(names)
