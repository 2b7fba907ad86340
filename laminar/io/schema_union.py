"""Schema unification: the common schema of files whose schemas differ.

Invariant: it holds every value of every file unchanged, or the inputs are rejected. Columns are
matched by name. Types that differ only in representation are unified automatically. A missing
column may be a mistake, so it requires an opt-in. Missing struct fields are null, as in JSON.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, TypeAlias

import pyarrow as pa

from laminar.errors import InputError
from laminar.io.nested import (
    Field,
    FieldPath,
    children,
    is_bytes,
    is_list,
    is_text,
    map_children,
    map_fields,
    walk,
)

CSV_HINT: Final = "; CSV types are inferred: use one format per column, or see --csv-types"
NOTES_MAX: Final = 8

_FAMILIES: Final[dict[str, tuple[Callable[[Any], bool], ...]]] = {
    "number": (pa.types.is_integer, pa.types.is_floating),
    "decimal": (pa.types.is_decimal,),
    "timestamp": (pa.types.is_timestamp,),
    "date": (pa.types.is_date,),
    "time": (pa.types.is_time,),
    "duration": (pa.types.is_duration,),
    "text": (is_text,),
    "binary": (is_bytes, pa.types.is_fixed_size_binary),
    "list": (is_list,),
    "map": (pa.types.is_map,),
    "struct": (pa.types.is_struct,),
}
"""Only types of the same family can be promoted to a common type."""

Named: TypeAlias = tuple[str, pa.Schema]
"""A file's name and schema."""


def common_schema(schemas: Sequence[Named], *, union_by_name: bool = False) -> pa.Schema:
    """The common schema of all files, with the first file's column order and metadata.

    Files must have the same columns, unless ``union_by_name`` is set. Raises
    :class:`~laminar.errors.InputError` naming two incompatible files and the column.
    """
    distinct = _distinct(schemas)
    first_name, first = distinct[0]
    if len(distinct) == 1:
        return first
    for name, schema in distinct:
        if len(set(schema.names)) < len(schema.names):
            raise InputError(
                f"{first_name} and {distinct[1][0]} have different schemas, and {name} has "
                "duplicate column names, which cannot be matched"
            )
    found = {field.name: (first_name, field) for field in first}
    for name, schema in distinct[1:]:
        if not union_by_name:
            _check_names(distinct[0], (name, schema))
        for field in schema:
            found[field.name] = _merged(found.get(field.name), (name, field))
    fields = [
        field.with_nullable(
            field.nullable
            or any(field.name not in file_schema.names for _, file_schema in distinct)
        )
        for _, field in found.values()
    ]
    return pa.schema(fields).with_metadata(first.metadata)


def differences(schemas: Sequence[Named], common: pa.Schema) -> tuple[str, ...]:
    """Notes for the user on columns that are filled with nulls or change their type."""
    distinct = _distinct(schemas)
    if len(distinct) == 1:
        return ()
    found = list(_notes(schemas, distinct, common))
    more = len(found) - NOTES_MAX
    return (
        *found[:NOTES_MAX],
        *([f"{more} more column differences are not shown"] if more > 0 else []),
    )


def _notes(schemas: Sequence[Named], distinct: Sequence[Named], common: pa.Schema) -> Iterator[str]:
    for field in common:
        kinds = [
            file_schema.field(field.name).type
            for _, file_schema in distinct
            if field.name in file_schema.names
        ]
        others = {str(kind) for kind in kinds if not (kind == field.type or pa.types.is_null(kind))}
        if len(kinds) < len(distinct):
            lacking = sum(field.name not in schema.names for _, schema in schemas)
            yield f"column {field.name!r} is null for {lacking:,} of {len(schemas):,} files"
        if others:
            had = ", ".join(sorted(others))
            yield f"column {field.name!r} is {field.type}; some files had {had}"


def _distinct(schemas: Sequence[Named]) -> list[Named]:
    """One file of each schema."""
    found: list[Named] = []
    seen: set[int] = set()
    for name, schema in schemas:
        if id(schema) not in seen and not any(schema.equals(other) for _, other in found):
            found.append((name, schema))
        seen.add(id(schema))
    return found


def _check_names(one: Named, other: Named) -> None:
    names, others = one[1].names, other[1].names
    for extra, which in (
        (next((name for name in names if name not in others), None), "first"),
        (next((name for name in others if name not in names), None), "second"),
    ):
        if extra is not None:
            raise InputError(
                f"{one[0]} and {other[0]} have different schemas: column {extra!r} is only in the "
                f"{which} (with --union-by-name it is null in the other)"
            )


def _merged(
    before: tuple[str, pa.Field[Any]] | None, now: tuple[str, pa.Field[Any]]
) -> tuple[str, pa.Field[Any]]:
    if before is None:
        return now
    (first, prior), (second, other) = before, now
    kind = wider(prior.type, other.type)
    if kind is None:
        hint = CSV_HINT if any(".csv" in file.lower() for file in (first, second)) else ""
        raise InputError(
            f"{first} and {second} have different schemas: column {prior.name!r} is {prior.type} "
            f"in the first, {other.type} in the second{hint}"
        )
    field = prior.with_type(kind).with_nullable(prior.nullable or other.nullable)
    return (first if kind == prior.type else second), field


def widest(kinds: Iterable[Any]) -> Any | None:
    """The type that holds the values of all ``kinds``, whatever their order; None if there is none.

    Of equivalent types the plainest is chosen, which has the shortest name.
    """
    ordered = sorted(kinds, key=lambda kind: (len(str(kind)), str(kind)))
    common = ordered[0] if ordered else None
    for kind in ordered[1:]:
        common = None if common is None else wider(common, kind)
    return common


def in_any_order(common: pa.Schema, schemas: Iterable[pa.Schema]) -> pa.Schema:
    """The result of :func:`common_schema` with types that do not depend on the order of files."""
    kinds: dict[FieldPath, list[Any]] = {}
    for schema in schemas:
        for path, field in walk(schema):
            if not pa.types.is_null(field.type):
                kinds.setdefault(path, []).append(field.type)

    def settle(path: FieldPath, field: Field) -> Field:
        found = kinds.get(path, ())
        if all(kind == field.type for kind in found):
            return field
        if is_list(field.type) and any(kind.id != field.type.id for kind in found):
            return field.with_type(pa.list_(children(field.type)["element"]))
        kind = None if pa.types.is_nested(field.type) else widest(found)
        return field if kind is None else field.with_type(kind)

    return map_fields(common, settle)


def wider(one: Any, other: Any) -> Any | None:
    """The type that holds the values of both unchanged; None if there is none.

    64-bit integers are promoted to floats, since pandas writes nullable integers as floats. The
    reader checks that no value is too large for that.
    """
    if one == other or pa.types.is_null(other):
        return one
    if pa.types.is_null(one):
        return other
    if pa.types.is_dictionary(one) or pa.types.is_dictionary(other):
        return wider(
            *(kind.value_type if pa.types.is_dictionary(kind) else kind for kind in (one, other))
        )
    if isinstance(one, pa.JsonType) or isinstance(other, pa.JsonType):
        return wider(
            *(kind.storage_type if isinstance(kind, pa.JsonType) else kind for kind in (one, other))
        )
    family = _family(one)
    if family is None or family != _family(other):
        return None
    if family in ("text", "binary"):
        return pa.binary() if pa.types.is_fixed_size_binary(one) else one
    if family == "timestamp" and one.tz and other.tz and one.tz != other.tz:
        return wider(pa.timestamp(one.unit, "UTC"), pa.timestamp(other.unit, "UTC"))
    if family in ("list", "map"):
        return _wider_container(one, other)
    if family == "struct":
        return _wider_struct(one, other)
    pair = [pa.schema([("", one)]), pa.schema([("", other)])]
    try:
        return pa.unify_schemas(pair, promote_options="permissive").field(0).type
    except pa.ArrowException:  # for example, timestamps with and without a time zone
        return None


def _wider_container(one: Any, other: Any) -> Any | None:
    fields = {}
    for name, field in children(one).items():
        peer = children(other)[name]
        kind = wider(field.type, peer.type)
        if kind is None:
            return None
        fields[name] = field.with_type(kind).with_nullable(field.nullable or peer.nullable)
    if pa.types.is_map(one):
        arrow: Any = pa
        return arrow.map_(*fields.values(), keys_sorted=one.keys_sorted and other.keys_sorted)
    layouts = {(list_type.id, getattr(list_type, "list_size", None)) for list_type in (one, other)}
    if len(layouts) > 1 and not pa.types.is_large_list(one):
        return pa.list_(fields["element"])
    return map_children(one, lambda name, _: fields[name])


def _wider_struct(one: Any, other: Any) -> Any | None:
    """The union of two structs' fields; a field that only one has is nullable, as in JSON."""
    if any(len({field.name for field in struct}) < struct.num_fields for struct in (one, other)):
        return None
    fields = []
    for name in dict.fromkeys(field.name for field in (*one, *other)):
        found = [struct.field(name) for struct in (one, other) if struct.get_field_index(name) >= 0]
        kind = wider(found[0].type, found[-1].type)
        if kind is None:
            return None
        optional = len(found) == 1 or any(field.nullable for field in found)
        fields.append(pa.field(name, kind, optional))
    return pa.struct(fields)


def _family(kind: Any) -> str | None:
    return next(
        (name for name, tests in _FAMILIES.items() if any(test(kind) for test in tests)), None
    )
