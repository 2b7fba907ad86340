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
    decoded_type,
    is_bytes,
    is_list,
    is_text,
    map_children,
    map_fields,
    walk,
)
from laminar.support.option_names import spell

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
    in_all_files = set(first.names).intersection(*(schema.names for _, schema in distinct))
    fields = []
    for _, field in found.values():
        fields.append(field.with_nullable(field.nullable or field.name not in in_all_files))
    return pa.schema(fields).with_metadata(first.metadata)


def differences(schemas: Sequence[Named], common: pa.Schema) -> tuple[str, ...]:
    """Notes for the user on columns that are filled with nulls or change their type."""
    distinct = _distinct(schemas)
    if len(distinct) == 1:
        return ()
    found = list(_notes(schemas, distinct, common))
    more = len(found) - NOTES_MAX
    if more > 0:
        return (*found[:NOTES_MAX], f"{more} more column differences are not shown")
    return tuple(found)


def _notes(schemas: Sequence[Named], distinct: Sequence[Named], common: pa.Schema) -> Iterator[str]:
    for field in common:
        having = [schema for _, schema in distinct if schema.get_all_field_indices(field.name)]
        kinds = [schema.field(field.name).type for schema in having]
        others = {str(kind) for kind in kinds if not (kind == field.type or pa.types.is_null(kind))}
        if len(kinds) < len(distinct):
            lacking = sum(not schema.get_all_field_indices(field.name) for _, schema in schemas)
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


def _check_names(first: Named, second: Named) -> None:
    first_names, second_names = first[1].names, second[1].names
    unmatched = set(first_names).symmetric_difference(second_names)
    for name in (*first_names, *second_names):
        if name in unmatched:
            which = "first" if name in first_names else "second"
            raise InputError(
                f"{first[0]} and {second[0]} have different schemas: column {name!r} is only in "
                f"the {which} (with {spell('--union-by-name')} it is null in the other)"
            )


def _merged(
    before: tuple[str, pa.Field[Any]] | None, now: tuple[str, pa.Field[Any]]
) -> tuple[str, pa.Field[Any]]:
    if before is None:
        return now
    (first, prior), (second, added) = before, now
    kind = wider(prior.type, added.type)
    if kind is None:
        hint = ""
        if ".csv" in first.lower() or ".csv" in second.lower():
            option = spell("--csv-types")
            hint = f"; CSV types are inferred: use one format per column, or see {option}"
        raise InputError(
            f"{first} and {second} have different schemas: column {prior.name!r} is {prior.type} "
            f"in the first, {added.type} in the second{hint}"
        )
    field = prior.with_type(kind).with_nullable(prior.nullable or added.nullable)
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


def wider(left: Any, right: Any) -> Any | None:
    """The type that holds the values of both unchanged; None if there is none.

    64-bit integers are promoted to floats, since pandas writes nullable integers as floats. The
    reader checks that no value is too large for that.
    """
    if left == right or pa.types.is_null(right):
        return left
    if pa.types.is_null(left):
        return right
    if pa.types.is_dictionary(left) or pa.types.is_dictionary(right):
        return wider(decoded_type(left), decoded_type(right))
    if isinstance(left, pa.JsonType) or isinstance(right, pa.JsonType):
        return wider(_json_as_text(left), _json_as_text(right))
    family = _family(left)
    if family is None or family != _family(right):
        return None
    if family in ("text", "binary"):
        return pa.binary() if pa.types.is_fixed_size_binary(left) else left
    if family == "timestamp" and left.tz and right.tz and left.tz != right.tz:
        return wider(pa.timestamp(left.unit, "UTC"), pa.timestamp(right.unit, "UTC"))
    if family in ("list", "map"):
        return _wider_container(left, right)
    if family == "struct":
        return _wider_struct(left, right)
    pair = [pa.schema([("", left)]), pa.schema([("", right)])]
    try:
        return pa.unify_schemas(pair, promote_options="permissive").field(0).type
    except pa.ArrowException:  # for example, timestamps with and without a time zone
        return None


def _json_as_text(kind: Any) -> Any:
    return kind.storage_type if isinstance(kind, pa.JsonType) else kind


def _wider_container(left: Any, right: Any) -> Any | None:
    fields = {}
    for name, field in children(left).items():
        peer = children(right)[name]
        kind = wider(field.type, peer.type)
        if kind is None:
            return None
        fields[name] = field.with_type(kind).with_nullable(field.nullable or peer.nullable)
    if pa.types.is_map(left):
        arrow: Any = pa
        return arrow.map_(*fields.values(), keys_sorted=left.keys_sorted and right.keys_sorted)
    layouts = {(list_type.id, getattr(list_type, "list_size", None)) for list_type in (left, right)}
    if len(layouts) > 1 and not pa.types.is_large_list(left):
        return pa.list_(fields["element"])
    return map_children(left, lambda name, _: fields[name])


def _wider_struct(left: Any, right: Any) -> Any | None:
    """The union of two structs' fields; a field that only one has is nullable, as in JSON."""
    if any(len(set(struct.names)) < struct.num_fields for struct in (left, right)):
        return None
    fields = []
    for name in dict.fromkeys(left.names + right.names):
        found = [
            struct.field(name) for struct in (left, right) if struct.get_field_index(name) >= 0
        ]
        kind = wider(found[0].type, found[-1].type)
        if kind is None:
            return None
        optional = len(found) == 1 or any(field.nullable for field in found)
        fields.append(pa.field(name, kind, optional))
    return pa.struct(fields)


def _family(kind: Any) -> str | None:
    for name, tests in _FAMILIES.items():
        if any(test(kind) for test in tests):
            return name
    return None
