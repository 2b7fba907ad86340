"""Types that do not round-trip through pyarrow's Arrow IPC.

Found by writing and reading every combination; each would arrive as another type, or not at all.
Rejecting them at the sender guarantees that the received data equals the sent data.
"""

from __future__ import annotations

from typing import Any

import pyarrow as pa
import pyarrow.types as pat

from laminar.errors import SchemaError

UNREADABLE = (21, 22)
"""``INTERVAL_MONTHS`` and ``INTERVAL_DAY_TIME`` of Arrow's C++, which Python has no class for."""


def check_carried(schema: pa.Schema) -> None:
    """Raise :class:`SchemaError` if a column of ``schema`` would not round-trip."""
    for field in schema:
        why = _unsupported_reason(field.type)
        if why:
            raise SchemaError(f"column {field.name!r} ({field.type}) cannot be sent: {why}")


def is_carried(schema: pa.Schema) -> bool:
    """Whether :func:`check_carried` accepts ``schema``."""
    return not any(map(_unsupported_reason, schema.types))


def _unsupported_reason(kind: Any) -> str:
    """The reason why ``kind`` does not round-trip; empty if it does."""
    if kind.id in UNREADABLE:
        return "pyarrow cannot read such a column; cast it to month_day_nano_interval"
    inner: list[Any] = [kind.field(index).type for index in range(kind.num_fields)]
    if isinstance(kind, pa.BaseExtensionType):
        inner = [kind.storage_type]
        if isinstance(kind.storage_type, pa.BaseExtensionType):
            return "Arrow IPC drops an extension type nested in another; send the inner type"
    elif pat.is_dictionary(kind):
        inner = [kind.value_type]
        if isinstance(kind.value_type, pa.BaseExtensionType) or pat.is_dictionary(kind.value_type):
            return (
                "Arrow IPC does not support a dictionary of dictionaries or extension types; "
                "decode it once"
            )
    elif pat.is_map(kind):
        inner = [kind.key_type, kind.item_type]
        names = (kind.key_field.name, kind.item_field.name)
        if names != ("key", "value"):
            return f"Arrow IPC requires the map field names 'key' and 'value', not {names}; cast it"
    return next(filter(None, map(_unsupported_reason, inner)), "")
