"""The statistics in a Delta log, widened into bounds that hold whichever engine wrote them."""

from __future__ import annotations

from collections.abc import Collection, Container, Mapping
from typing import Any, Final

import pyarrow as pa

from laminar.io.naming import is_table_folder
from laminar.io.nested import is_text, tag
from laminar.io.read.sources import Ranges

_PHYSICAL_NAME: Final = b"delta.columnMapping.physicalName"
_LAST_CHARACTER: Final = "\U0010ffff"
_TIE_BREAKERS: Final = f"\x7f\ufffd{_LAST_CHARACTER}"
"""Writers cut a long maximum, and some append one of these, which is not always enough."""

_MILLISECOND_US: Final = 1000
_YEAR_1900_DAYS: Final = -25_567
"""Before 1900, calendars and the offsets of time zones differ between writers."""


def has_right_text_statistics(path: str, modified_ms: int, table_created_ms: int | None) -> bool:
    """Whether a file was written for this table, and not by an early release of ``deltalake``.

    pyarrow omits a row group's bound if that text is long, and Spark omits its null count too.
    ``convert_to_deltalake``, and those releases, then record what the other row groups state.
    """
    if is_table_folder(path.partition("/")[0]):  # a job writes files before it creates the table
        return True
    is_newer_than_table = table_created_ms is not None and modified_ms > table_created_ms
    return is_newer_than_table and path.rpartition("/")[2].startswith("part-")


class Statistics:
    """``actions`` are those of ``get_add_actions``; ``names`` has the physical name of a column."""

    def __init__(self, actions: pa.Table, names: Mapping[str, str]) -> None:
        self._actions, self._names = actions, names
        self._columns: dict[str, list[tuple[Any, Any, bool]]] = {}

    def of(self, file: int, unknown: Container[str], columns: Collection[str]) -> Ranges:
        """The value ranges of ``columns`` for the file in row ``file`` of the actions.

        What the log states of the columns in ``unknown`` is ignored.
        """
        for name in columns:
            if name not in self._columns:
                self._columns[name] = self._ranges(name)
        return {name: self._columns[name][file] for name in columns if name not in unknown}

    def _ranges(self, name: str) -> list[tuple[Any, Any, bool]]:
        low, high, nulls = (self._values(part, name) for part in ("min", "max", "null_count"))
        return [
            (_widened(least, -1), _widened(most, 1), count.as_py() != 0)
            for least, most, count in zip(low, high, nulls, strict=True)
        ]

    def _values(self, part: str, name: str) -> Any:
        wanted = self._names.get(name) if self._names else name
        if part in self._actions.column_names:
            struct: Any = self._actions[part]
            for field, values in zip(struct.type, struct.flatten(), strict=True):
                stored = (tag(field, _PHYSICAL_NAME) or b"").decode() if self._names else ""
                if (stored or field.name) == wanted and not pa.types.is_nested(field.type):
                    return values
        return pa.nulls(self._actions.num_rows)


def _widened(bound: Any, direction: int) -> Any:
    """None for decimals, which some writers record as doubles."""
    kind = bound.type
    if not bound.is_valid:
        return None
    if is_text(kind):
        text = bound.as_py()
        return pa.scalar(text if direction < 0 else text.rstrip(_TIE_BREAKERS) + _LAST_CHARACTER)
    if pa.types.is_timestamp(kind) and kind.unit == "us":  # recorded in milliseconds
        is_sure = _YEAR_1900_DAYS * 86_400 * 10**6 < bound.value < 2**62
        return pa.scalar(bound.value + direction * _MILLISECOND_US, kind) if is_sure else None
    if kind == pa.date32():
        return bound if bound.value > _YEAR_1900_DAYS else None
    return bound if pa.types.is_integer(kind) or kind == pa.bool_() else None
