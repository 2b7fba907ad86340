"""Several files as one data set: common columns and types, and splits."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from itertools import chain

import pyarrow as pa

from laminar.io.location import shown_name
from laminar.io.nested import Field, FieldPath, map_fields, walk
from laminar.io.read.file_facts import FileFacts, Piece
from laminar.io.read.folder_columns import shadowing_keys, with_folders
from laminar.io.read.letter_case import incompatible_columns, with_common_names
from laminar.io.read.parquet.decoding import is_short_decimal
from laminar.io.read.plan import SMALL_BYTES, Rules, Split
from laminar.io.read.sources import SourceFile
from laminar.io.read.text import json_numbers
from laminar.io.read.text.csv_hints import Hint, ambiguous_points, points_error
from laminar.io.read.text.csv_types import (
    ANY_NUMBER,
    LONG_NUMBER,
    Types,
    candidates,
    counterparts,
    is_undecided,
    order_of,
    settle,
    stands_for,
)
from laminar.support.option_names import spell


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
    facts = _without_assumed_points(facts)
    if texts:
        facts = [_without_mixed_numbers(fact, texts) for fact in facts]
    if facts[0].source.rules.since_0_3:
        facts = _settle_names_and_types(facts, stored, {*named, *stored.names})
    else:
        facts = _settle_csv(facts, stored)
    return with_folders(facts, stored, folder_types or {}, named, closed)


def _without_assumed_points(facts: Sequence[FileFacts]) -> Sequence[FileFacts]:
    """Beside a file with decimal commas, ``1.234`` is ambiguous in one that shows no mark."""
    if not any(fact.dialect and fact.dialect.decimal_mark == "," for fact in facts):
        return facts

    def doubted(fact: FileFacts) -> FileFacts:
        names, example = fact.assumed_points, f"{shown_name(fact.source.name)} has only points"
        if known := names.intersection(fact.exact):
            raise points_error(fact.source.name, min(known))
        columns = zip(fact.schema.names, fact.fitting, strict=True)
        return replace(
            fact,
            fitting=tuple((pa.string(),) if name in names else types for name, types in columns),
            options={**fact.options, **{it: Hint(ambiguous_points(it), example) for it in names}},
        )

    return [doubted(fact) if fact.assumed_points else fact for fact in facts]


def _without_mixed_numbers(fact: FileFacts, names: Collection[str]) -> FileFacts:
    fitting: list[Types | None] = []
    for name, types in zip(fact.schema.names, fact.fitting, strict=False):
        if types and name in names:
            fitting.append(tuple(kind for kind in types if kind not in (ANY_NUMBER, LONG_NUMBER)))
        else:
            fitting.append(types)
    return replace(fact, fitting=tuple(fitting))


def _settle_names_and_types(
    facts: Sequence[FileFacts], stored: pa.Schema, named: Collection[str]
) -> list[FileFacts]:
    """Match names in any letter case, except in columns that would then have no common type."""
    folders = shadowing_keys(facts)
    matched = with_common_names(facts, folders, named)
    respelled: set[str] = set()
    for before, after in zip(facts, matched, strict=True):
        if after is not before:
            fields = zip(before.schema, after.schema, strict=True)
            respelled.update(new.name for old, new in fields if old != new)
    settled = _settle_csv(_settle_json(matched, stored), stored)
    # A folder's value replaces the stored one, whatever its type.
    replaced = {name.lower() for name in folders}
    compared = sorted(name for name in respelled if name.lower() not in replaced)
    if separate := incompatible_columns(settled, compared):
        listed = ", ".join(map(repr, separate[:8]))
        note = f"names that differ in letter case and have no common type stay separate: {listed}"
        matched = with_common_names(facts, folders, named, separate)
        matched[0] = replace(matched[0], notes=(*matched[0].notes, note))
        return _settle_csv(_settle_json(matched, stored), stored)
    return settled


def doubtful_columns(facts: Sequence[FileFacts]) -> dict[str, str]:
    """The CSV columns of unified files that are text, although they look like numbers or dates.

    Each has a sentence that shows a value, and names the option that converts the column.
    """
    return {
        name: f"{hint.example}: convert it with {hint.option}"
        for fact in facts
        for name, hint in fact.options.items()
        if not hint.code_length and name in fact.schema.names
    }


def split_of(fact: FileFacts, pieces: Sequence[Piece]) -> Split:
    """A unit of work: ``pieces`` of one file."""
    counts = [piece.rows for piece in pieces if piece.rows is not None]
    is_small = fact.source.size_bytes <= SMALL_BYTES and len(pieces) == fact.row_groups == 1
    is_standard = fact.stored_schema is not None and not (fact.scan or fact.shadowed)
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
        dialect=fact.dialect,
        undecided=fact.undecided,
        doubtful=tuple(name for name in fact.undecided if name in fact.options),
        rounded=tuple((path, int(rounding.loss)) for path, rounding in fact.precision.lost.items()),
        exact=fact.exact,
        is_simple=is_small and is_standard,
    )


def _settle_json(facts: Sequence[FileFacts], stored: pa.Schema) -> Sequence[FileFacts]:
    """Read a JSON field as decimal in all files if a double would change one of its numbers.

    A field that is decimal in the ``stored`` output or table is read as that.
    """
    files = [fact for fact in facts if fact.source.format == "json"]
    if not files:
        return facts
    precision = json_numbers.merged([(fact.precision, fact.schema) for fact in files])
    exact = {name for fact in files for name in fact.schema.names if name in fact.exact}
    decimals = ((path, field.type) for path, field in walk(stored) if path[0] not in exact)
    given = {path: kind for path, kind in decimals if pa.types.is_decimal128(kind)}
    if not precision.lost and not given:
        return facts
    lost = {path: rounding for path, rounding in precision.lost.items() if path not in given}
    precision = replace(precision, lost=lost)
    excluded: set[FieldPath] = {(name,) for name in exact}
    # Decimals have no common type with the numbers of other formats.
    other_schemas = [fact.schema for fact in facts if fact.source.format != "json"]
    for schema in (stored, *other_schemas):
        excluded.update(path for path, field in walk(schema) if _is_number(field))
    kinds, notes = json_numbers.decimal_types(precision, excluded)
    kinds |= given

    def retyped(path: FieldPath, field: Field) -> Field:
        return field.with_type(kinds[path]) if path in kinds and _is_number(field) else field

    def settled(fact: FileFacts) -> FileFacts:
        schema = map_fields(fact.schema, retyped)
        return replace(fact, schema=schema, precision=precision, notes=(*fact.notes, *notes))

    return [settled(fact) if fact.source.format == "json" else fact for fact in facts]


def _is_number(field: Field) -> bool:
    return pa.types.is_floating(field.type) or pa.types.is_integer(field.type)


def _settle_csv(facts: Sequence[FileFacts], stored: pa.Schema) -> list[FileFacts]:
    """Give the columns of CSV files the first file's order, and types that fit in all files."""
    files = [fact for fact in facts if fact.source.format == "csv"]
    if not files:
        return list(facts)
    rules = facts[0].source.rules
    columns: list[tuple[str, Types | None]] = []
    for fact in sorted(facts, key=lambda fact: fact.source.format == "csv"):  # typed formats first
        candidate_types = fact.fitting or [counterparts(kind, rules) for kind in fact.schema.types]
        columns += zip(fact.schema.names, candidate_types, strict=True)
    texts = {field.name for field in stored if field.type in (pa.string(), pa.large_string())}
    texts -= {name for name, types in columns if types and pa.string() not in types}
    kinds = settle(columns) | _widened_floats(columns, stored) | dict.fromkeys(texts, pa.string())
    kinds |= _declared_types(facts)
    fitting = candidates(columns)
    undecided = tuple(
        name
        for name, types in fitting.items()
        if name not in texts and kinds[name] == pa.string() and is_undecided(types)
    )
    date_orders = tuple((name, order_of(kind)) for name, kind in kinds.items() if order_of(kind))
    numbers = tuple(
        name for name in kinds if _has_any_notation(kinds[name], fitting.get(name), rules)
    )
    kinds |= {name: stands_for(kinds[name]) for name, _ in date_orders}
    kinds |= dict.fromkeys(numbers, pa.float64())
    exact = tuple(dict.fromkeys(chain.from_iterable(file.exact for file in files)))
    short = frozenset(name for name in kinds if rules.since_0_4 and is_short_decimal(kinds[name]))
    stated = texts.union(*(fact.schema.names for fact in facts if fact.source.format != "csv"))
    hints = _hints(files, {name for name in kinds if kinds[name] == pa.string()} - stated)

    def settled(fact: FileFacts) -> FileFacts:
        empty = fact.dialect.empty_columns if fact.dialect else ()
        names = [*fact.schema.names, *(name for name in empty if name in kinds)]
        names = _ordered(names, facts[0].schema.names)
        return replace(
            fact,
            schema=pa.schema([(name, kinds[name]) for name in names]),
            numbers=numbers,
            options=hints,
            exact=exact,
            short_decimals=short,
            undecided=undecided if fact.is_sample and fact.source.rules.since_0_3 else (),
            date_orders=date_orders,
        )

    return [settled(fact) if fact.source.format == "csv" else fact for fact in facts]


def _hints(files: Sequence[FileFacts], texts: Collection[str]) -> dict[str, Hint]:
    """The hints for ``texts``, also for those that have a type in some of the files."""
    hints: dict[str, Hint] = {}
    for file in files:
        for name, hint in file.options.items():
            if name in texts and hints.setdefault(name, hint).code_length not in (
                0,
                hint.code_length,
            ):
                hints[name] = hint._replace(code_length=0)
    for file in files if files[0].source.rules.since_0_8 else ():
        for name, types in zip(file.schema.names, file.fitting, strict=True):
            if name in texts and types and types[0] not in (pa.string(), pa.bool_()):
                example = f"{shown_name(file.source.name)} has {stands_for(types[0])} there"
                remedy = f"{spell('--csv-types')} and {spell('--bad-rows')}"
                hints.setdefault(name, Hint(remedy, f"{example}, unlike another file"))
    return hints


def _widened_floats(
    columns: Sequence[tuple[str, Types | None]], stored: pa.Schema
) -> dict[str, pa.DataType]:
    """``ANY_NUMBER`` for each column of numbers that is ``stored`` as floats."""
    floats = {
        field.name: counterparts(field.type) for field in stored if pa.types.is_floating(field.type)
    }
    in_files = [(name, types) for name, types in columns if name in floats]
    kinds = settle([*floats.items(), *in_files])
    return {name: kind for name, kind in kinds.items() if kind == ANY_NUMBER}


def _has_any_notation(kind: pa.DataType, types: Types | None, rules: Rules) -> bool:
    """Later values of a column of floats may have any notation, unless it could become decimal."""
    if rules.since_0_4 and kind == pa.float64():
        return types is not None and types[1:2] == (ANY_NUMBER,)
    return kind == ANY_NUMBER


def _declared_types(facts: Sequence[FileFacts]) -> dict[str, pa.DataType]:
    """The types that have no alternative in some file."""
    columns = (
        pair for fact in facts for pair in zip(fact.schema.names, fact.fitting, strict=False)
    )
    return {name: types[0] for name, types in columns if types and len(types) == 1}


def _ordered(names: list[str], first: list[str]) -> list[str]:
    """The names as in the first file, if they are the same ones."""
    return first if len(set(names)) == len(names) and sorted(names) == sorted(first) else names
