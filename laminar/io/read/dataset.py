"""Several files as one data set: common columns and types, and splits."""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence

import pyarrow as pa

from laminar.io.hive import columns_of, keys_of
from laminar.io.read.file_facts import FileFacts, Piece, row_bytes_of
from laminar.io.read.plan import Split
from laminar.io.read.text.csv_types import ANY_NUMBER, Types, counterparts, settle


def unify(facts: Sequence[FileFacts], stored: pa.Schema | None = None) -> list[FileFacts]:
    """Give all files the columns that they have together, in one order.

    Numbers of CSV files become floats if they will be ``stored`` in such columns.
    """
    return _with_folders(_settle_csv(facts, stored or pa.schema([])))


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
    )


def _settle_csv(facts: Sequence[FileFacts], stored: pa.Schema) -> list[FileFacts]:
    """Give the columns of CSV files the first file's order, and types that fit in all files."""
    columns: list[tuple[str, Types | None]] = []
    for fact in sorted(facts, key=lambda fact: fact.source.format == "csv"):  # others know better
        types = fact.fitting or [counterparts(kind) for kind in fact.schema.types]
        columns += zip(fact.schema.names, types, strict=True)
    kinds = settle(columns)
    floats = {
        field.name: counterparts(field.type) for field in stored if pa.types.is_floating(field.type)
    }
    suited = settle([*floats.items(), *(column for column in columns if column[0] in floats)])
    kinds |= {name: kind for name, kind in suited.items() if kind == ANY_NUMBER}
    numbers = tuple(name for name, kind in kinds.items() if kind == ANY_NUMBER)
    kinds |= dict.fromkeys(numbers, pa.float64())
    return [
        dataclasses.replace(
            fact, schema=pa.schema([(name, kinds[name]) for name in names]), numbers=numbers
        )
        if fact.source.format == "csv"
        else fact
        for fact in facts
        for names in [_ordered(fact.schema.names, facts[0].schema.names)]
    ]


def _ordered(names: list[str], first: list[str]) -> list[str]:
    """The names as in the first file, if they are the same ones."""
    return first if len(set(names)) == len(names) and sorted(names) == sorted(first) else names


def _with_folders(facts: Sequence[FileFacts]) -> list[FileFacts]:
    """Add the columns that folders make to every file's own."""
    keys = []
    for fact in facts:
        own = set(fact.schema.names)
        found = fact.source.keys
        found = keys_of(fact.source.name) if found is None else found
        keys.append(tuple(key for key in found if key[0] not in own))
    added = columns_of([(fact.source.name, key) for fact, key in zip(facts, keys, strict=True)])
    table = next((fact.source.schema for fact in facts if fact.source.schema is not None), None)
    if table is not None:  # knows the types
        added = pa.schema(
            [
                table.field(name) if name in table.names else added.field(name)
                for name in added.names
            ]
        )
    return [
        dataclasses.replace(
            fact,
            schema=_extended(fact.schema, added),
            constants=constants,
            row_bytes=fact.row_bytes + row_bytes_of(added),
        )
        for fact, constants in zip(facts, keys, strict=True)
    ]


def _extended(schema: pa.Schema, added: pa.Schema) -> pa.Schema:
    for field in added:
        schema = schema.append(field)
    return schema
