"""Schema comparison: whether a batch has exactly the schema of the previous ones."""

from __future__ import annotations

from typing import Any

import pyarrow as pa
import pyarrow.types as pat


class KnownSchema:
    """A schema that others are compared with, metadata included.

    ``Schema.equals`` alone is insufficient: it treats fixed-size lists of extensions of different
    lengths as equal, and ignores metadata within dictionaries and the parameters of extensions
    defined in Python. Schemas with such types are compared in serialized form.
    """

    __slots__ = ("_written", "schema", "subtle")

    def __init__(self, schema: pa.Schema) -> None:
        self.schema = schema
        self.subtle = any(_is_subtle(field.type) for field in schema)
        """Whether ``equals`` is not enough."""
        self._written = schema.serialize() if self.subtle else None

    def matches(self, schema: pa.Schema) -> bool:
        if not schema.equals(self.schema, True):
            return False
        return self._written is None or bool(schema.serialize().equals(self._written))


def _is_subtle(kind: Any) -> bool:
    """Whether ``kind`` has parts that ``equals`` may overlook."""
    if isinstance(kind, pa.BaseExtensionType):
        return isinstance(kind, pa.ExtensionType) or _is_nested(kind.storage_type)
    if pat.is_dictionary(kind):
        return _is_nested(kind.value_type)
    inner = [kind.field(index).type for index in range(kind.num_fields)]
    return any(isinstance(child, pa.BaseExtensionType) or _is_subtle(child) for child in inner)


def _is_nested(kind: pa.DataType) -> bool:
    return kind.num_fields > 0 or isinstance(kind, pa.BaseExtensionType) or pat.is_dictionary(kind)
