"""Matches columns and struct fields whose names differ between files only in letter case.

Spark and DuckDB treat them as one. Names stay apart if one file has both, if the job names both, or
if they have no common type. The keys of JSON objects are data, and always stay apart.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace

import pyarrow as pa

from laminar.errors import InputError
from laminar.io.nested import FieldPath
from laminar.io.read.file_facts import FileFacts, schema_keys
from laminar.io.read.plan import TableScan
from laminar.io.read.reconcile import reconcile
from laminar.io.read.tables.scan import renamed_field, respellings, spellings_of


def with_common_names(
    facts: Sequence[FileFacts],
    folders: Collection[str],
    named: Collection[str],
    separate: Collection[str] = (),
) -> list[FileFacts]:
    """Give each name one spelling: as the job names it, else as ``folders`` do, else lower case.

    The columns ``separate`` keep their spellings, at every depth.
    """
    keys = [
        key if fact.source.schema is None and fact.source.format != "json" else None
        for key, fact in zip(schema_keys(facts), facts, strict=True)
    ]
    distinct = {key: fact.schema for key, fact in zip(keys, facts, strict=True) if key}
    if len(distinct) < 2 and not folders:
        return list(facts)
    found: dict[FieldPath, set[str]] = {}
    apart: set[FieldPath] = {(name.lower(),) for name in separate}
    for schema in (*distinct.values(), pa.schema((name, pa.null()) for name in folders)):
        for path, names in spellings_of(schema).items():
            found.setdefault(path, set()).update(names)
            apart.update([path] if len(names) > 1 else [])
    apart.update(
        field_path
        for field_path in found
        if len(field_path) == 1 and len(found[field_path].intersection(named)) > 1
    )
    spellings = {
        path: max(names, key=lambda name: (name in named, name in folders, name))
        for path, names in found.items()
        if len(names) > 1 and not any(path[:end] in apart for end in range(1, len(path) + 1))
    }
    if not spellings:
        return list(facts)
    listed = ", ".join(repr(name) for name in sorted(set(spellings.values()))[:8])
    note = f"names that differ only in letter case are matched, as in Spark and DuckDB: {listed}"
    return [
        _respelled(fact, spellings, note) if key else fact
        for key, fact in zip(keys, facts, strict=True)
    ]


def incompatible_columns(facts: Sequence[FileFacts], columns: Sequence[str]) -> list[str]:
    """The ``columns`` that have no common type in all files, found by bisection."""
    try:
        if columns:
            reconcile(facts, columns, union_by_name=True)
    except InputError:
        if half := len(columns) // 2:
            parts = columns[:half], columns[half:]
            return [name for part in parts for name in incompatible_columns(facts, part)]
        return list(columns)
    return []


def _respelled(fact: FileFacts, spellings: Mapping[FieldPath, str], note: str) -> FileFacts:
    renames = dict(respellings(fact.schema, spellings))
    if not renames:
        return fact

    def moved(path: FieldPath) -> FieldPath:
        lower = tuple(map(str.lower, path))
        return tuple(spellings.get(lower[:end], name) for end, name in enumerate(path, 1))

    schema = pa.schema([renamed_field(field, renames) for field in fact.schema])
    return replace(
        fact,
        schema=schema.with_metadata(fact.schema.metadata),
        scan=TableScan(b"", renames, {}),
        categories={moved(path): values for path, values in fact.categories.items()},
        options={renames.get(name, name): hint for name, hint in fact.options.items()},
        short_decimals=frozenset(),
        notes=(*fact.notes, note),
    )
