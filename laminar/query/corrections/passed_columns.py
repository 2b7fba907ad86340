"""Finds the result columns that hold unchanged values of input columns, and so keep their meaning.

That meaning is a Hugging Face feature, such as the names of classes, or an extension type, such as
a tensor. Names and types cannot tell: ``1 - label AS label`` has both, but other classes.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

import pyarrow as pa

from laminar.io.dialects.hugging_face import check_classes, features_of, with_features
from laminar.io.nested import storage, tag
from laminar.io.schema import physical_type, unpack_schema
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr, quoted
from laminar.query.corrections.algebra.relations import Project, Relation, Source, Union
from laminar.query.corrections.rules.sizes import scanned_table
from laminar.query.encodings import without_encodings
from laminar.query.inputs.tables import Table


class PassedColumn(NamedTuple):
    """An input's column with a feature or an extension type. ``field`` has no name."""

    field: pa.Field[Any]
    feature: Any


def passed_columns(root: Relation, catalog: Catalog) -> dict[int, PassedColumn]:
    """Trace the columns of a query to which no rule has been applied. The keys are positions."""
    by_table = {table.number: _described_columns(table) for table in catalog.tables.values()}
    if not any(by_table.values()):
        return {}
    origins: dict[Expr, PassedColumn | None] = {}
    for rows in rel.walk(root):
        if isinstance(rows, Source) and (table := scanned_table(rows, catalog)):
            for column, text in rows.fields:
                origins[column] = by_table[table.number].get(text)
        elif isinstance(rows, Project):
            for column, value in rows.items:
                origins[column] = origins.get(value)
        elif isinstance(rows, Union):
            for position, column in enumerate(rows.columns):
                first, *others = (origins.get(branch.columns[position]) for branch in rows.branches)
                check_classes(
                    {
                        f"branch {number} of a union": {f"#{position + 1}": origin.feature}
                        for number, origin in enumerate((first, *others), 1)
                        if origin
                    }
                )
                if all(_agree(first, other) for other in others):
                    origins[column] = first
    found = map(origins.get, root.columns)
    return {position: origin for position, origin in enumerate(found) if origin}


def with_meanings(schema: pa.Schema, passed: Mapping[int, PassedColumn]) -> pa.Schema:
    """Give the ``passed`` columns of a result their features and extension types."""
    fields = list(schema)
    features = {}
    for position, (stored, feature) in passed.items():
        field = fields[position]
        if physical_type(storage(field.type)) != storage(stored.type):
            continue  # a set operation has converted the values
        if _is_extension(stored):  # a correction's CASE leaves only the storage type
            fields[position] = stored.with_name(field.name)
        if feature is not None and len(schema.get_all_field_indices(field.name)) == 1:
            features[field.name] = feature
    return with_features(pa.schema(fields), features)


def _described_columns(table: Table) -> dict[str, PassedColumn]:
    """The columns that have a meaning to keep, by their quoted names."""
    stored = unpack_schema(table.plan.layout.schema)
    features = features_of(stored)
    decoded = without_encodings(stored) if features else stored
    columns = {}
    for field in table.schema:
        feature = features.get(field.name)
        if feature is not None and field.type != decoded.field(field.name).type:
            continue  # the session's time zone has replaced the one that the feature states
        if feature is not None or _is_extension(field):
            unnamed = field.with_name("").with_nullable(True)
            columns[quoted(field.name)] = PassedColumn(unnamed, feature)
    return columns


def _agree(first: PassedColumn | None, second: PassedColumn | None) -> bool:
    if first is None or second is None or first != second:
        return False
    return not _is_extension(first.field) or first.field.metadata == second.field.metadata


def _is_extension(field: pa.Field[Any]) -> bool:
    is_unregistered = tag(field, b"ARROW:extension:name") is not None
    return is_unregistered or isinstance(field.type, pa.BaseExtensionType)
