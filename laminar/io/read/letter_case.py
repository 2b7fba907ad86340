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
    files = list(filter(_may_be_respelled, facts))
    distinct = {key: fact.schema for key, fact in zip(schema_keys(files), files, strict=True)}
    if len(distinct) < 2 and not folders:
        return list(facts)
    folder_schema = pa.schema((name, pa.null()) for name in folders)
    found: dict[FieldPath, set[str]] = {}
    apart: set[FieldPath] = {(name.lower(),) for name in separate}
    for schema in (*distinct.values(), folder_schema):
        for path, names in spellings_of(schema).items():
            found.setdefault(path, set()).update(names)
            if len(names) > 1:
                apart.add(path)
    for path, names in found.items():
        if len(path) == 1 and len(names.intersection(named)) > 1:
            apart.add(path)
    spellings = {}
    for path, names in found.items():
        prefixes = (path[:end] for end in range(1, len(path) + 1))
        if len(names) > 1 and apart.isdisjoint(prefixes):
            spellings[path] = max(names, key=lambda name: (name in named, name in folders, name))
    if not spellings:
        return list(facts)
    listed = ", ".join(repr(name) for name in sorted(set(spellings.values()))[:8])
    note = f"names that differ only in letter case are matched, as in Spark and DuckDB: {listed}"
    return [
        _respelled(fact, spellings, note) if _may_be_respelled(fact) else fact for fact in facts
    ]


def _may_be_respelled(fact: FileFacts) -> bool:
    return fact.source.schema is None and fact.source.format != "json"


def incompatible_columns(facts: Sequence[FileFacts], columns: Sequence[str]) -> list[str]:
    """The ``columns`` that have no common type in all files, found by bisection."""
    try:
        if columns:
            reconcile(facts, columns, union_by_name=True)
    except InputError:
        if len(columns) == 1:
            return list(columns)
        half = len(columns) // 2
        first, second = columns[:half], columns[half:]
        return incompatible_columns(facts, first) + incompatible_columns(facts, second)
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
