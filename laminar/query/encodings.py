"""Keeps dictionaries and run-end encoding out of queries.

Invariant: no value in a query has such a type. The corrections recognize only plain types, so an
encoded integer would overflow unnoticed, and an encoded float would be compared by its bits.
"""

from __future__ import annotations

import pyarrow as pa
import pyarrow.types as pat

from laminar.arrow.nested_types import any_type
from laminar.errors import QueryError
from laminar.io.nested import Field, map_fields
from laminar.io.schema import physical_schema


def without_encodings(schema: pa.Schema) -> pa.Schema:
    """Replace dictionaries, run-end encoding and views with the plain types of their values."""

    def decode_field(_: object, field: Field) -> Field:
        return field.with_type(field.type.value_type) if _is_encoded(field.type) else field

    return physical_schema(map_fields(schema, decode_field), ())


def refuse_encodings(kind: pa.DataType, origin: str) -> None:
    """Raise :class:`~laminar.errors.QueryError` if ``kind`` has an encoding at any depth."""
    if any_type(kind, _is_encoded):
        [plain] = without_encodings(pa.schema({"": kind})).types
        raise QueryError(f"{origin} returns {kind}, but queries have no encoded types: use {plain}")


def _is_encoded(kind: pa.DataType) -> bool:
    return pat.is_dictionary(kind) or pat.is_run_end_encoded(kind)
