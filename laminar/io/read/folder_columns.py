"""The columns that partition folders add to a data set, and their types.

If the files store such a column too, the folders decide its values, as in Spark and DuckDB.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Any, TypeAlias

import pyarrow as pa

from laminar.errors import InputError
from laminar.io import hive
from laminar.io.nested import is_text, storage
from laminar.io.read.file_facts import FileFacts, row_bytes_of
from laminar.io.read.sources import SourceFile
from laminar.io.read.text.csv_types import type_named
from laminar.io.schema_union import widest
from laminar.support.option_names import spell

Values: TypeAlias = Mapping[str | None, str]
"""The distinct values of a folder column, each with a file that has it."""


def shadowing_keys(facts: Sequence[FileFacts]) -> set[str]:
    """The folder keys that stand for a stored column whose name differs only in letter case."""
    first = facts[0]
    if first.source.keys is not None:
        return set()
    keys = set(hive.keys_of(first.source.name)).difference(first.source.outer_keys)
    return {name for name, _ in keys}.difference(hive.recorded_types(first.schema))


def with_folders(
    facts: Sequence[FileFacts],
    stored: pa.Schema,
    given: Mapping[str, str],
    named: Collection[str],
    closed: Sequence[SourceFile] = (),
) -> list[FileFacts]:
    """Add the columns of partition folders; see :func:`~laminar.io.read.dataset.unify`."""
    opened = list(facts)
    facts = [*opened, *_stand_ins(opened[0], closed)]
    found, notes, agreeing = _partition_keys(facts, given, {*named, *given, *stored.names})
    keys = [tuple(values.items()) for values in found]
    files = [(fact.source.name, key) for fact, key in zip(facts, keys, strict=True)]
    rules = facts[0].source.rules
    inferred = hive.columns_of(files, rules)
    for name in given.keys() - inferred.names:
        raise InputError(
            f"{spell('--folder-types')} names {name!r}, but no partition folder defines it"
        )
    table = next((fact.source.schema for fact in facts if fact.source.schema is not None), None)
    schemas = _schemas(facts)
    recorded = list(map(hive.recorded_types, schemas)) if inferred and rules.since_0_3 else []
    fields = []
    for index, field in enumerate(inferred):
        name = field.name
        values = {key[index][1]: file for file, key in files}
        if name in given:
            fields.append(field.with_type(_given_type(name, given[name], values)))
        elif table is not None and name in table.names:
            fields.append(table.field(name))
        else:
            written = written_type({types[name] for types in recorded if name in types}, values)
            fields.append(
                field.with_type(_chosen_type(field, values, written, facts, stored, notes))
            )
    added = pa.schema(fields)
    decided = frozenset((*added.names, *agreeing))
    if not (decided or notes or any(map(hive.recorded_types, schemas))):
        return opened
    extended = {id(schema): _extended(schema, added) for schema in schemas}
    names, added_bytes = added.names, row_bytes_of(added)

    def with_constants(fact: FileFacts, constants: hive.Keys) -> FileFacts:
        schema, shadowed = extended[id(fact.schema)]
        return replace(
            fact,
            schema=schema,
            constants=constants,
            shadowed=shadowed,
            from_folders=decided,
            low_cardinality=fact.low_cardinality.difference(names),
            short_decimals=fact.short_decimals.difference(names),
            row_bytes=fact.row_bytes + added_bytes,
            notes=(*fact.notes, *notes),
        )

    return list(map(with_constants, opened, keys))


def _given_type(name: str, type_name: str, values: Values) -> pa.DataType:
    kind = type_named(type_name, "--folder-types")
    if mismatch := _mismatch(values, kind):
        raise InputError(f"{mismatch}: change {spell('--folder-types')} {name}={type_name}")
    return kind


def _chosen_type(
    inferred: pa.Field[Any],
    values: Values,
    written: pa.DataType | None,
    facts: Sequence[FileFacts],
    stored: pa.Schema,
    notes: list[str],
) -> pa.DataType:
    """The first type that fits: the output's, the ``written`` one, the files', the inferred one."""
    name = inferred.name
    kind: pa.DataType = inferred.type
    if written is not None:
        if kind == pa.string() and not is_text(storage(written)):
            notes.append(f"folder column {name!r} is {written} as it was written, not text")
        kind = written
    else:
        in_files = _stored_type(facts, name)
        if in_files is not None and not _mismatch(values, in_files):
            kind = in_files
    wanted: pa.DataType = stored.field(name).type if name in stored.names else kind
    if wanted != kind and not _mismatch(values, wanted):
        notes.append(f"folder column {name!r} is {wanted} as in the output, not {kind}")
        return wanted
    return kind


def _stand_ins(opened: FileFacts, closed: Sequence[SourceFile]) -> list[FileFacts]:
    """For each folder of closed files, a file like one that is open."""
    folders = {
        (source.name.rpartition("/")[0], source.keys, source.outer_keys): source
        for source in closed
    }
    return [replace(opened, source=source) for source in folders.values()]


def _schemas(facts: Sequence[FileFacts]) -> list[pa.Schema]:
    """The distinct schema objects; small files share one."""
    return list({id(fact.schema): fact.schema for fact in facts}.values())


def _partition_keys(
    facts: Sequence[FileFacts], given: Collection[str], named: Collection[str]
) -> tuple[list[dict[str, str | None]], list[str], list[str]]:
    """The keys of each file, notes, and the stored columns that agree with their folders.

    An outer key counts if it is named or tells files apart.
    """
    sources = [fact.source for fact in facts]
    found = [dict(source.partition_values) for source in sources]
    if sources[0].rules.since_0_3:
        found = _in_case_of_columns(facts, found, named)
    outer = [set(source.outer_keys if source.keys is None else ()) for source in sources]
    columns = {number: set(facts[number].schema.names) for number, keys in enumerate(found) if keys}
    notes, agreeing = [], []
    for name in sorted(set().union(*found)):
        having = [number for number, keys in enumerate(found) if name in keys]
        is_outer = all((name, found[number][name]) in outer[number] for number in having)
        storing = [number for number in having if name in columns[number]]
        folders_win = False
        if storing and sources[0].rules.since_0_3 and not is_outer:
            folders_win, note = _precedence(facts, found, name, storing, is_given=name in given)
            if note:
                notes.append(note)
            elif len(having) == len(facts) and not (folders_win or _is_summary(facts, found, name)):
                agreeing.append(name)
        if not folders_win:
            for number in storing:
                del found[number][name]
            having = [number for number in having if name in found[number]]
        differs = len(having) == len(facts) and len({found[index][name] for index in having}) > 1
        if having and is_outer and not differs and name not in named:
            notes.append(
                f"the folder {name}=… is above the data set and adds no column "
                f"({spell('--folder-types')} adds it)"
            )
            for number in having:
                del found[number][name]
    return found, notes, agreeing


def _in_case_of_columns(
    facts: Sequence[FileFacts], found: list[dict[str, str | None]], named: Collection[str]
) -> list[dict[str, str | None]]:
    """Spell a key like the stored column that the job names in another letter case."""
    keys = {name.lower(): name for name in shadowing_keys(facts) if name not in named}
    spellings = {}
    for name in named:
        if name.lower() in keys and any(name in fact.schema.names for fact in facts):
            spellings[keys[name.lower()]] = name
    return [{spellings.get(name, name): values[name] for name in values} for values in found]


def _precedence(
    facts: Sequence[FileFacts],
    found: Sequence[Mapping[str, str | None]],
    name: str,
    storing: Sequence[int],
    *,
    is_given: bool,
) -> tuple[bool, str | None]:
    """Whether the folders replace a column that the files ``storing`` have too, and a note."""
    may_differ = any(name not in facts[index].as_folders for index in storing)
    if not all(name in keys for keys in found):
        wins = False
    elif is_given or len(storing) < len(facts):
        wins = True
    else:
        wins = may_differ and not _is_summary(facts, found, name)
    if not may_differ:
        return wins, None
    start = f"column {name!r} is in both the files and their folder names"
    if wins:
        return wins, (
            f"{start}: the folders' values are used, as in Spark and DuckDB (to use those of the "
            "files, rename the folders)"
        )
    return wins, f"{start}: the files' values are used; Spark and DuckDB use those of the folders"


def _is_summary(
    facts: Sequence[FileFacts], found: Sequence[Mapping[str, str | None]], name: str
) -> bool:
    """Whether folder names cannot be meant as the values: the day of a timestamp, for example."""
    kind = _stored_type(facts, name)
    if kind is None:
        return False
    values = {keys[name]: "" for keys in found if name in keys}
    if pa.types.is_timestamp(kind) and any(":" not in value for value in filter(None, values)):
        return True
    is_formatted = pa.types.is_temporal(kind) or pa.types.is_nested(kind)
    # DuckDB writes null as NULL.
    return "NULL" in values or (is_formatted and _mismatch(values, kind) is not None)


def _stored_type(facts: Sequence[FileFacts], name: str) -> pa.DataType | None:
    kinds = set()
    for schema in _schemas(facts):
        for position in schema.get_all_field_indices(name):
            kinds.add(storage(schema.field(position).type))
    return widest(kinds - {pa.null()})


def written_type(kinds: Collection[pa.DataType], values: Values) -> pa.DataType | None:
    """The type that Laminar wrote, unless folders of other values were added or renamed since."""
    if not kinds:
        return None
    common = widest(kinds)
    kind = pa.string() if common is None else common
    return kind if all(hive.is_spelled_as(kind, value) for value in values) else None


def _mismatch(values: Values, kind: pa.DataType) -> str | None:
    """Describe the first of the values that cannot have this type."""
    for value, file in values.items():
        try:
            hive.column(value, kind, 1)
        except pa.ArrowException:
            return f"{file}: the folder value {value!r} is not {kind}"
    return None


def _extended(schema: pa.Schema, added: pa.Schema) -> tuple[pa.Schema, tuple[str, ...]]:
    """The schema with the columns ``added``, and those that it had, which keep their positions."""
    entries = dict(schema.metadata or {})
    if entries.pop(hive.TYPES_KEY, None):
        schema = schema.with_metadata(entries) if entries else schema.remove_metadata()
    shadowed = tuple(name for name in added.names if name in schema.names)
    for field in added:
        if field.name in shadowed:
            schema = schema.set(schema.names.index(field.name), field)
        else:
            schema = schema.append(field)
    return schema, shadowed
