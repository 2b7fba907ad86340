"""Keeps dictionaries and run-end encoding out of queries.

Invariant: no value in a query has such a type. The corrections recognize only plain types, so an
encoded integer would overflow unnoticed, and an encoded float would be compared by its bits.
"""

from __future__ import annotations

from typing import Any

import pyarrow as pa

from laminar.arrow.nested_types import any_type
from laminar.errors import QueryError
from laminar.io.nested import Field, map_children
from laminar.io.schema import physical_schema
from laminar.partition.gather import is_encoded


def without_encodings(schema: pa.Schema) -> pa.Schema:
    """Replace dictionaries, run-end encoding and views with the plain types of their values."""
    metadata: Any = schema.metadata
    return physical_schema(pa.schema(map(_decoded_field, schema), metadata), ())


def has_encodings(kind: pa.DataType) -> bool:
    """Whether ``kind`` has a dictionary or run-end encoding at any depth."""
    return any_type(kind, is_encoded)


def plain_type(kind: Any) -> Any:
    """``kind`` without encodings, and without extension types that have one. Unions keep theirs."""
    if not has_encodings(kind):
        return kind
    if isinstance(kind, pa.BaseExtensionType):
        return plain_type(kind.storage_type)
    if is_encoded(kind):
        return plain_type(kind.value_type)
    return map_children(kind, lambda _, child: _decoded_field(child))


def refuse_encodings(kind: pa.DataType, origin: str) -> None:
    """Raise :class:`~laminar.errors.QueryError` if ``kind`` has an encoding at any depth."""
    if has_encodings(kind):
        plain = plain_type(kind)
        raise QueryError(f"{origin} returns {kind}, but queries have no encoded types: use {plain}")


def _decoded_field(field: Field) -> Field:
    return field.with_type(plain_type(field.type))
