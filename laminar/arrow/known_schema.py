"""Schema comparison: whether a batch has exactly the schema of the previous ones."""

from __future__ import annotations

from typing import Any

import pyarrow as pa
import pyarrow.types as pat

from laminar.errors import SchemaError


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
        """Whether ``schema`` is the same."""
        if not schema.equals(self.schema, True):
            return False
        return self._written is None or bool(schema.serialize().equals(self._written))


class SchemaWatch:
    """Applies the deprecated ``ShuffleConfig.schema_change`` to one stream of batches."""

    def __init__(self, channel: str, policy: str | None) -> None:
        self._channel = channel
        self._policy = policy
        self._known: KnownSchema | None = None

    def changed(self, schema: pa.Schema) -> bool:
        """Whether a change to ``schema`` is to be announced; raises ``SchemaError`` if refused."""
        known = self._known
        if self._policy is None or (known is not None and known.matches(schema)):
            return False
        if known is not None and self._policy == "refuse":
            raise SchemaError(
                f"the schema on channel {self._channel!r} may not change (schema_change is "
                f"'refuse'): earlier batches had\n{known.schema}\nand this one has\n{schema}\n"
                "cast it, or send it on another channel"
            )
        self._known = KnownSchema(schema)
        return known is not None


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
