"""Several files as one data set: common columns and types, and splits."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Mapping, Sequence

import pyarrow as pa

from laminar.io.nested import Field, FieldPath, map_fields, walk
from laminar.io.read.file_facts import FileFacts, Piece
from laminar.io.read.folder_columns import shadowing_keys, with_folders
from laminar.io.read.letter_case import incompatible_columns, with_common_names
from laminar.io.read.parquet.decoding import is_short_decimal
from laminar.io.read.plan import SMALL_BYTES, Split
from laminar.io.read.sources import SourceFile
from laminar.io.read.text import json_numbers
from laminar.io.read.text.csv_types import (
    ANY_NUMBER,
    DATE_ORDERS,
    Types,
    candidates,
    counterparts,
    is_undecided,
    settle,
)


def unify(
    facts: Sequence[FileFacts],
    stored: pa.Schema | None = None,
    folder_types: Mapping[str, str] | None = None,
    named: Collection[str] = (),
    *,
    closed: Sequence[SourceFile] = (),
    texts: Collection[str] = (),
) -> list[FileFacts]:
    """Settle names and inferred types across files, and add the columns of partition folders.

    Inferred types yield to those of the ``stored`` output or table. ``named`` are the columns that
    the job refers to, and ``closed`` the files of the input that were not opened. ``texts`` are
    text in an output that they reach through a computation: numbers in mixed notations stay text
    there. Raises :class:`~laminar.errors.InputError` if the folders do not fit.
    """
    stored = stored or pa.schema([])
    facts = [_without_mixed_numbers(fact, texts) for fact in facts] if texts else facts
    if facts[0].source.rules.since_0_3:
        facts = _settle_names_and_types(facts, stored, {*named, *stored.names})
    else:
        facts = _settle_csv(facts, stored)
    return with_folders(facts, stored, folder_types or {}, named, closed)


def _without_mixed_numbers(fact: FileFacts, names: Collection[str]) -> FileFacts:
    fitting = tuple(
        types
        and tuple(candidate for candidate in types if candidate != ANY_NUMBER or name not in names)
        for name, types in zip(fact.schema.names, fact.fitting, strict=False)
    )
    return dataclasses.replace(fact, fitting=fitting)


def _settle_names_and_types(
    facts: Sequence[FileFacts], stored: pa.Schema, named: Collection[str]
) -> list[FileFacts]:
    """Match names in any letter case, except in columns that would then have no common type."""
    folders = shadowing_keys(facts)
    matched = with_common_names(facts, folders, named)
    respelled = {
        new.name
        for before, after in zip(facts, matched, strict=True)
        if after is not before
        for old, new in zip(before.schema, after.schema, strict=True)
        if old != new
    }
    settled = _settle_csv(_settle_json(matched, stored), stored)
    # A folder's value replaces the stored one, whatever its type.
    replaced = {name.lower() for name in folders}
    compared = sorted(name for name in respelled if name.lower() not in replaced)
    if separate := incompatible_columns(settled, compared):
        listed = ", ".join(map(repr, separate[:8]))
        note = f"names that differ in letter case and have no common type stay separate: {listed}"
        matched = with_common_names(facts, folders, named, separate)
        matched[0] = dataclasses.replace(matched[0], notes=(*matched[0].notes, note))
        return _settle_csv(_settle_json(matched, stored), stored)
    return settled


def split_of(fact: FileFacts, pieces: Sequence[Piece]) -> Split:
    """A unit of work: ``pieces`` of one file."""
    counts = [piece.rows for piece in pieces if piece.rows is not None]
    return Split(
        source=fact.source.name,
        format=fact.source.format,
        pieces=tuple(piece.index for piece in pieces),
        rows=sum(counts) if len(counts) == len(pieces) else None,
        size_bytes=sum(piece.size_bytes for piece in pieces),
        fingerprint=fact.fingerprint,
        constants=fact.constants,
        numbers=fact.numbers,
        date_orders=fact.date_orders,
        scan=fact.scan,
        rules=fact.source.rules,
        shadowed=fact.shadowed,
        undecided=fact.undecided,
        rounded=tuple((path, int(rounding.loss)) for path, rounding in fact.precision.lost.items()),
        exact=fact.exact,
        is_simple=fact.stored_schema is not None
        and fact.source.size_bytes <= SMALL_BYTES
        and len(pieces) == 1 == fact.row_groups
        and not (fact.scan or fact.shadowed),
    )


def _settle_json(facts: Sequence[FileFacts], stored: pa.Schema) -> Sequence[FileFacts]:
    """Read a JSON field as decimal in all files if a double would change one of its numbers.

    A field that is decimal in the ``stored`` output or table is read as that.
    """
    files = [fact for fact in facts if fact.source.format == "json"]
    precision = json_numbers.merged([(fact.precision, fact.schema) for fact in files])
    given = {
        path: field.type
        for path, field in walk(stored)
        if files and pa.types.is_decimal128(field.type)
    }
    exact = {
        field.name: field.type
        for fact in files
        for field in fact.schema
        if field.name in fact.exact
    }
    given = {path: kind for path, kind in given.items() if path[0] not in exact}
    if not precision.lost and not given:
        return facts
    precision = dataclasses.replace(
        precision,
        lost={path: rounding for path, rounding in precision.lost.items() if path not in given},
    )
    # Decimals have no common type with the numbers of other formats.
    others = (stored, *(fact.schema for fact in facts if fact.source.format != "json"))
    taken = {path for schema in others for path, field in walk(schema) if _is_number(field)}
    kinds, notes = json_numbers.decimal_types(precision, taken | {(name,) for name in exact})
    kinds |= given

    def retyped(path: FieldPath, field: Field) -> Field:
        return field.with_type(kinds[path]) if path in kinds and _is_number(field) else field

    return [
        dataclasses.replace(
            fact,
            schema=map_fields(fact.schema, retyped),
            precision=precision,
            notes=(*fact.notes, *notes),
        )
        if fact.source.format == "json"
        else fact
        for fact in facts
    ]


def _is_number(field: Field) -> bool:
    return pa.types.is_floating(field.type) or pa.types.is_integer(field.type)


def _settle_csv(facts: Sequence[FileFacts], stored: pa.Schema) -> list[FileFacts]:
    """Give the columns of CSV files the first file's order, and types that fit in all files."""
    if all(fact.source.format != "csv" for fact in facts):
        return list(facts)
    rules = facts[0].source.rules
    columns: list[tuple[str, Types | None]] = []
    for fact in sorted(facts, key=lambda fact: fact.source.format == "csv"):  # typed formats first
        types = fact.fitting or [counterparts(kind, rules) for kind in fact.schema.types]
        columns += zip(fact.schema.names, types, strict=True)
    kinds = settle(columns)
    floats = {
        field.name: counterparts(field.type) for field in stored if pa.types.is_floating(field.type)
    }
    widened_floats = settle(
        [*floats.items(), *(column for column in columns if column[0] in floats)]
    )
    kinds |= {name: kind for name, kind in widened_floats.items() if kind == ANY_NUMBER}
    texts = {field.name for field in stored if field.type in (pa.string(), pa.large_string())}
    texts -= {name for name, types in columns if types and pa.string() not in types}
    kinds |= dict.fromkeys(texts, pa.string())
    for fact in facts:  # a type without alternatives was declared
        pairs = zip(fact.schema.names, fact.fitting, strict=False)
        kinds |= {name: types[0] for name, types in pairs if types and len(types) == 1}
    fitting = candidates(columns)
    exact = tuple(
        {name: None for file in facts if file.source.format == "csv" for name in file.exact}
    )
    undecided = tuple(
        name
        for name, types in fitting.items()
        if name not in texts and kinds[name] == pa.string() and is_undecided(types)
    )
    orders = {
        name: kind.field(0).name for name, kind in kinds.items() if kind in DATE_ORDERS.values()
    }
    kinds |= dict.fromkeys(orders, pa.date32())
    # Later values of a column of floats may have any notation, unless they could make it decimal.
    numbers = tuple(
        name
        for name, kind in kinds.items()
        for types in [fitting.get(name) or ()]
        if kind == ANY_NUMBER
        or (rules.since_0_4 and kind == pa.float64() and types[1:2] == (ANY_NUMBER,))
    )
    kinds |= dict.fromkeys(numbers, pa.float64())
    short = frozenset(name for name in kinds if rules.since_0_4 and is_short_decimal(kinds[name]))
    return [
        dataclasses.replace(
            fact,
            schema=pa.schema([(name, kinds[name]) for name in names]),
            numbers=numbers,
            exact=exact,
            short_decimals=short,
            undecided=undecided if fact.is_sample and fact.source.rules.since_0_3 else (),
            date_orders=tuple(orders.items()),
        )
        if fact.source.format == "csv"
        else fact
        for fact in facts
        for names in [_ordered(fact.schema.names, facts[0].schema.names)]
    ]


def _ordered(names: list[str], first: list[str]) -> list[str]:
    """The names as in the first file, if they are the same ones."""
    return first if len(set(names)) == len(names) and sorted(names) == sorted(first) else names
