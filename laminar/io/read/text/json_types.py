"""The types of JSON fields that inference alone does not decide: given ones, and disputed ones."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Mapping
from decimal import Decimal
from typing import Any, Final, TypeAlias

import pyarrow as pa

from laminar.io.conversion import exact
from laminar.io.conversion.cast import cast
from laminar.io.nested import (
    Field,
    FieldPath,
    children,
    decoded_type,
    is_list,
    is_text,
    map_fields,
    walk,
    walk_arrays,
)
from laminar.io.read.text.json_parser import Number, values_in

Votes: TypeAlias = Counter[tuple[FieldPath, str]]
"""How many values of each kind a field has."""

_KINDS: Final = {Number: "number", bool: "boolean", dict: "object", list: "array", str: "string"}
"""In the order in which they win a tie: "n/a" is more often the odd value than 1.5 is."""

_NUMBER: Final = re.compile(r"-?(0|[1-9]\d*)(\.\d+)?([eE][-+]?\d{1,3})?", re.ASCII)


def as_parsed(schema: pa.Schema) -> pa.Schema:
    """The types in which the parser reads values without changing them."""

    def parsed(_: FieldPath, field: Field) -> Field:
        kind = decoded_type(field.type)
        if is_text(kind) or exact.is_moment(kind):
            return field.with_type(pa.string())
        return field.with_type(pa.float64() if kind == pa.float32() else kind)

    return map_fields(schema.remove_metadata(), parsed)


def converted(table: pa.Table, given: Mapping[str, pa.DataType]) -> pa.Table:
    """A parsed table with the ``given`` types. Raises ``pyarrow.ArrowInvalid``."""
    for position, name in enumerate(table.column_names if given else ()):
        if name in given and table.field(position).type != given[name]:
            try:
                values = cast(table[position].combine_chunks(), given[name])
            except pa.ArrowInvalid as error:
                why = f"cannot convert column {name!r} to {given[name]}: {error}"
                raise pa.ArrowInvalid(why) from error
            table = table.set_column(position, name, values)
    return table


def coerced(value: Any, kind: pa.DataType) -> Any:
    """A decoded value as the kind of JSON value that the parser expects for a type."""
    if is_text(kind) and isinstance(value, Number | bool):
        return str(value).lower() if isinstance(value, bool) else str(value)
    if not (exact.is_number(kind) and isinstance(value, str) and _NUMBER.fullmatch(value)):
        return value
    is_whole = (
        pa.types.is_integer(kind) and len(value) < 40 and Decimal(value) == int(Decimal(value))
    )
    return Number(int(Decimal(value)) if is_whole else value)


def votes_in(table: pa.Table) -> Votes:
    """Count the kinds of JSON value that each field has in parsed rows."""

    def has_values(_: FieldPath, field: Field) -> bool:
        """Arrow's lists of nulls are corrupt, and must not be touched."""
        return any(_kind_of(child.type) for child in children(field.type).values())

    votes: Votes = Counter()
    for path, field, array in walk_arrays(table, has_values):
        if kind := _kind_of(field.type):
            votes[path, kind] += len(array) - array.null_count
    return votes


def votes_in_text(line: bytes) -> Votes:
    """Count the kinds of JSON value per field in a valid line that the parser has refused."""
    values = values_in(line, tuple(_KINDS))
    return Counter((path, _KINDS[type(value)]) for path, value in values if path)


def majorities(files: Iterable[Votes]) -> dict[FieldPath, str]:
    """The most frequent kind of each field that has several."""
    total: Votes = Counter()
    for votes in files:
        total.update(votes)
    counts: dict[FieldPath, Counter[str]] = {}
    for kind in _KINDS.values():  # of equal counts, the first one wins
        for (path, voted_kind), count in total.items():
            if count and voted_kind == kind:
                counts.setdefault(path, Counter())[kind] = count
    return {path: kinds.most_common(1)[0][0] for path, kinds in counts.items() if len(kinds) > 1}


def nested_kinds(stored: Mapping[str, pa.DataType]) -> dict[FieldPath, str]:
    """The JSON kinds of the columns that are structs or lists at the rows' destination."""
    nested = {
        name: kind for name, kind in stored.items() if is_list(kind) or pa.types.is_struct(kind)
    }
    return {(name,): "array" if is_list(kind) else "object" for name, kind in nested.items()}


def odd_field(schema: pa.Schema, kinds: Mapping[FieldPath, str]) -> str | None:
    """Describes the first field that is not of the kind that it should be."""
    for path, field in walk(schema) if kinds else ():
        if (found := _kind_of(field.type)) and kinds.get(path, found) != found:
            return f"field {'.'.join(path)!r} is of type {found}, but {kinds[path]} in other rows"
    return None


def _kind_of(kind: pa.DataType) -> str | None:
    if pa.types.is_null(kind):
        return None
    if pa.types.is_nested(kind):
        return "object" if pa.types.is_struct(kind) else "array"
    if exact.is_number(kind):
        return "number"
    return "boolean" if kind == pa.bool_() else "string"
