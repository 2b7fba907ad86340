"""The common type of results, some of which have no values in a column. Pure.

Libraries guess the type of a column that has only nulls or empty lists: Arrow's null type, a float
in pandas, an integer in DuckDB. Such a guess gives way to the type of a result that has values.

Invariant: only nulls change their type, and categoricals their encoding. Any other two
types that both have values are a conflict.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence, Set
from dataclasses import dataclass
from itertools import zip_longest
from typing import Any

import pyarrow as pa

from laminar.arrow.codec import has_dictionaries
from laminar.io.conversion.cast import cast
from laminar.io.dialects.categories import is_open, is_unordered, plain_schema, widened
from laminar.io.dialects.hugging_face import features_of, with_features
from laminar.io.memory_budget import BATCH_BYTES_MAX
from laminar.io.nested import (
    Field,
    FieldPath,
    children,
    leaves,
    logical_children,
    map_child_arrays,
    map_children,
    map_fields,
    paths_of,
    walk,
)
from laminar.io.schema import conform, conform_in_slices


class TypeConflictError(Exception):
    """Two results cannot share the column at ``position``."""

    def __init__(self, position: int) -> None:
        super().__init__(position)
        self.position = position


@dataclass(frozen=True, slots=True)
class ResultType:
    """A schema, and those of its fields, at any depth, that have had no value."""

    schema: pa.Schema
    valueless: frozenset[FieldPath] = frozenset()

    @classmethod
    def of(cls, batch: pa.RecordBatch) -> ResultType:
        """Inspect the rows of a result."""
        columns = zip(batch.schema.names, batch.columns, strict=True)
        valueless = (path for name, column in columns for path in _valueless_paths((name,), column))
        return cls(batch.schema, frozenset(valueless))

    @classmethod
    def from_numbers(cls, schema: pa.Schema, numbers: tuple[int, ...]) -> ResultType:
        """The inverse of :attr:`valueless_numbers`."""
        paths = [path for path, _ in walk(schema)]
        return cls(schema, frozenset(paths[number] for number in numbers))

    @property
    def valueless_numbers(self) -> tuple[int, ...]:
        """The stored form of ``valueless``: positions among all fields, parents first."""
        if not self.valueless:
            return ()
        paths = (path for path, _ in walk(self.schema))
        return tuple(number for number, path in enumerate(paths) if path in self.valueless)

    def common(self, other: ResultType) -> ResultType:
        """The type that fits both results. Raises :class:`TypeConflictError`."""
        if self.schema.equals(other.schema):
            return ResultType(self.schema, self.valueless & other.valueless)
        merger = _Merger(self.valueless, other.valueless)
        fields = []
        for position, (ours, theirs) in enumerate(zip_longest(self.schema, other.schema)):
            field = None
            if ours is not None and theirs is not None and ours.name == theirs.name:
                field = merger.merge((ours.name,), ours, theirs)
            if field is None:
                raise TypeConflictError(position)
            fields.append(field)
        schema = with_common_metadata(pa.schema(fields), self.schema, other.schema)
        filled = paths_of(self.schema) - self.valueless
        filled |= paths_of(other.schema) - other.valueless
        return ResultType(schema, frozenset(paths_of(schema) - filled))


def with_common_metadata(schema: pa.Schema, own: pa.Schema, other: pa.Schema) -> pa.Schema:
    """Give ``schema`` the metadata of ``own``, which has no features for its untyped columns."""
    schema = schema.with_metadata(own.metadata or {})
    return with_features(schema, features_of(other) | features_of(own))


def with_stable_indices(
    result: pa.RecordBatch, inputs: Sequence[pa.Schema], existing: Callable[[], pa.Schema | None]
) -> pa.RecordBatch:
    """Give categoricals the indices of the ``existing`` files, of the ``inputs``, or of 32 bits.

    pandas sizes the indices for the categories of one frame, so later frames may need wider ones.
    """
    if not has_dictionaries(result.schema):
        return result
    models = [dict(walk(schema)) for schema in (existing() or (), *inputs)]

    def widen(path: FieldPath, field: Field) -> Field:
        kind: Any = field.type
        if not is_open(field):
            return field
        for model in (fields[path].type for fields in models if path in fields):
            if _index_bits(model) == _index_bits(kind):
                return field
            if _index_bits(model) > _index_bits(kind):
                wide = pa.dictionary(model.index_type, kind.value_type, kind.ordered)
                return field.with_type(wide)
        return widened(field)

    return conform(result, map_fields(result.schema, widen))


def with_plain_values(
    batches: Iterator[pa.RecordBatch], existing: Callable[[], pa.Schema | None]
) -> Iterator[pa.RecordBatch]:
    """Decode large dictionaries. The ``existing`` files, or else the first batch, decide which."""
    model = plain = seen = None
    for batch in batches:
        if batch.schema != seen:
            seen, plain = batch.schema, None
            if has_dictionaries(seen):
                plain = plain_schema(seen, [batch], model or existing())
                model = model or plain
        if plain is None or plain == seen:
            yield batch
        else:
            yield from conform_in_slices(batch, plain, BATCH_BYTES_MAX)
        del batch  # free it before the next one is computed


def _index_bits(kind: Any) -> int:
    """The width of a dictionary's indices; 0 for any other type."""
    return int(kind.index_type.bit_width) if pa.types.is_dictionary(kind) else 0


def _differ_only_in_indices(kind: Any, other: Any) -> bool:
    narrower, wider = sorted(map(_index_bits, (kind, other)))
    if not 0 < narrower < wider:
        return False
    return (kind.value_type, kind.ordered) == (other.value_type, other.ordered)


def has_null_type(fields: pa.Schema | list[Field]) -> bool:
    """Whether any of the fields, at any depth, has Arrow's null type."""
    return any(pa.types.is_null(leaf.type) for leaf in leaves(fields))


@dataclass(frozen=True, slots=True)
class _Merger:
    our_valueless: Set[FieldPath]
    their_valueless: Set[FieldPath]

    def merge(self, path: FieldPath, ours: Field, theirs: Field) -> Field | None:
        """The field for both, or None if they conflict."""
        if ours.type == theirs.type:
            field = ours
        elif _have_same_layout(ours.type, theirs.type):
            their_children = children(theirs.type)
            merged: dict[str, Field] = {}
            for name, child in children(ours.type).items():
                common = self.merge((*path, name), child, their_children[name])
                if common is None:
                    return None
                merged[name] = common
            field = ours.with_type(map_children(ours.type, lambda name, _: merged[name]))
        elif _differ_only_in_indices(ours.type, theirs.type):
            field = theirs if _index_bits(theirs.type) > _index_bits(ours.type) else ours
        elif is_unordered(theirs) and theirs.type.value_type == ours.type:
            field = ours
        elif is_unordered(ours) and ours.type.value_type == theirs.type:
            field = theirs
        elif path in self.their_valueless:
            field = theirs if pa.types.is_null(ours.type) else ours
        elif path in self.our_valueless:
            field = theirs
        elif _is_untyped_list(theirs.type) and _has_any_length(ours.type):
            field = ours
        elif _is_untyped_list(ours.type) and _has_any_length(theirs.type):
            field = theirs
        else:
            return None
        return field.with_nullable(ours.nullable or theirs.nullable)


def _is_untyped_list(kind: Any) -> bool:
    is_list = pa.types.is_list(kind) or pa.types.is_large_list(kind)
    return is_list and pa.types.is_null(kind.value_type)


def _has_any_length(kind: Any) -> bool:
    return pa.types.is_list(kind) or pa.types.is_large_list(kind) or pa.types.is_map(kind)


def _have_same_layout(kind: Any, other: Any) -> bool:
    """Whether two nested types differ at most in the types of their children."""
    names = list(children(kind))
    if not names or kind.id != other.id or names != list(children(other)):
        return False
    if pa.types.is_struct(kind):
        return bool(len(names) == kind.num_fields == other.num_fields)  # no name occurs twice
    return getattr(kind, "list_size", 0) == getattr(other, "list_size", 0)


def _valueless_paths(path: FieldPath, array: Any) -> Iterator[FieldPath]:
    if array.null_count == len(array):
        for own_path, _ in walk([pa.field(path[-1], array.type)]):
            yield (*path[:-1], *own_path)
    elif array.type.num_fields:
        for name, child in zip(children(array.type), logical_children(array), strict=False):
            yield from _valueless_paths((*path, name), child)


def retyped(batch: pa.RecordBatch, schema: pa.Schema) -> pa.RecordBatch:
    """``batch`` in ``schema``, the common type of its own and other results."""
    if batch.schema.equals(schema, check_metadata=True):
        return batch
    columns = list(map(_retyped_array, batch.columns, schema))
    return pa.RecordBatch.from_arrays(columns, schema=schema)


def _retyped_array(array: Any, field: Field) -> Any:
    kind: Any = field.type
    if array.type == kind:
        return array
    if array.null_count == len(array):
        return pa.nulls(len(array), kind)
    if _is_untyped_list(array.type) and pa.types.is_map(kind):
        return pa.array(array.to_pylist(), kind)
    if not _have_same_layout(array.type, kind):
        return cast(array, kind)  # a file has stored the values in another type
    inner = dict(zip(children(kind).values(), logical_children(array), strict=True))

    def convert(values: Any, child: Field) -> Any:
        """``values`` may include those of other rows, and those below a null."""
        if values.type != child.type and inner[child].null_count == len(inner[child]):
            return pa.nulls(len(values), child.type)
        return _retyped_array(values, child)

    return map_child_arrays(array, kind, convert)
