"""Keeps a skipped file from turning a CSV column of the files that are read into text.

A job often skips a file because it is dirty. As text, the greatest of 9 and 10 would be ``'9'``.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace

import pyarrow as pa

from laminar.io.nested import is_text
from laminar.io.read.file_facts import FileFacts
from laminar.io.read.text.csv_types import Types, counterparts, settle


def without_dirty_columns(
    facts: Sequence[FileFacts], read: Collection[str], texts: Collection[str]
) -> tuple[Sequence[FileFacts], tuple[str, ...]]:
    """Ignore the values of skipped files in each column that they would turn into text.

    ``read`` names the other files. ``texts`` are the columns that are text in the earlier work that
    the job continues, and so stay text. Returns the changed facts, and a note for each column.
    """
    if all(fact.source.format != "csv" for fact in facts):
        return facts, ()
    own = _csv_kinds(fact for fact in facts if fact.source.name in read)
    together = _csv_kinds(facts)
    kept = {*texts, *map(str.lower, texts)}
    dirty = {key for key, kind in own.items() if not is_text(kind) and is_text(together[key])}
    dirty -= kept
    if not dirty:
        return facts, ()
    names = {
        key: name
        for fact in facts
        for key, name in zip(_keys(fact), fact.schema.names, strict=True)
    }
    notes = tuple(
        f"column {names[key]!r} has the type of the files that are read; with the skipped files "
        "it would be text: --csv-types fixes its type"
        for key in sorted(dirty)
    )
    cleaned = [fact if fact.source.name in read else _emptied(fact, dirty) for fact in facts]
    return cleaned, notes


def _keys(fact: FileFacts) -> list[str]:
    """The names of a file's columns, in lower case unless two of them would then be equal."""
    counts = Counter(map(str.lower, fact.schema.names))
    return [name if counts[name.lower()] > 1 else name.lower() for name in fact.schema.names]


def _csv_kinds(facts: Iterable[FileFacts]) -> dict[str, pa.DataType]:
    """The type that each column would have in a CSV file beside these files."""
    columns: list[tuple[str, Types | None]] = []
    for fact in facts:
        types = fact.fitting or map(counterparts, fact.schema.types)
        columns += zip(_keys(fact), types, strict=True)
    return settle(columns)


def _emptied(fact: FileFacts, keys: Collection[str]) -> FileFacts:
    """The file as if these columns had only nulls."""
    if fact.fitting:
        pairs = zip(_keys(fact), fact.fitting, strict=True)
        return replace(fact, fitting=tuple(None if key in keys else types for key, types in pairs))
    fields = [
        pa.field(field.name, pa.null()) if key in keys else field
        for key, field in zip(_keys(fact), fact.schema, strict=True)
    ]
    return replace(fact, schema=pa.schema(fields).with_metadata(fact.schema.metadata))
