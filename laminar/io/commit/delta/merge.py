"""The ``MERGE`` that applies changes of keys to a Delta table."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

import deltalake
import pyarrow as pa
import pyarrow.compute as pc

BOUND_CHARS_MAX: Final = 256
"""The table's log keeps the condition of each merge."""

_CODECS: Final[dict[str, Any]] = {"none": "UNCOMPRESSED", "lz4": "LZ4_RAW"}


class Merge(NamedTuple):
    """Changes in the table's types, at most one for each key, and none with a null key."""

    rows: pa.RecordBatch
    key: tuple[str, ...]
    version: str | None
    """A stored row with a greater value in this column stays."""
    deleted: str | None
    """A boolean column without nulls, which the table need not have."""
    compression: str
    markers: Mapping[str, str]
    """For each column that only some changes have, another one that is null in the other rows.

    With ``version``, a marker has the version of that column's value.
    """

    def execute(self, table: Any, properties: Any) -> None:
        """Merge into a ``deltalake.DeltaTable``. It gets no new version if no row changes."""
        matches = [f"stored.{name} = change.{name}" for name in map(_quoted, self.key)]
        codec = _CODECS.get(self.compression.lower(), self.compression.upper())
        merger = table.merge(
            pa.RecordBatchReader.from_batches(self.rows.schema, [self.rows]),
            " AND ".join([*matches, *self._bounds()]),
            source_alias="change",
            target_alias="stored",
            writer_properties=deltalake.WriterProperties(compression=codec),
            commit_properties=properties,
        )
        is_newer = is_kept = None
        if self.version is not None:
            is_newer = _is_newer(self.version, self.version)
        if self.deleted is not None:
            is_deleted = f"change.{_quoted(self.deleted)}"
            is_kept = f"NOT {is_deleted}"
            merger = merger.when_matched_delete(" AND ".join(filter(None, [is_deleted, is_newer])))
        in_table = {field.name for field in table.schema().fields}
        columns = [_quoted(name) for name in self.rows.schema.names if name in in_table]
        values = {name: f"change.{name}" for name in columns}
        updates = values | {_quoted(name): self._partial_update(name) for name in self.markers}
        merger.when_matched_update(updates, is_newer).when_not_matched_insert(
            values, is_kept
        ).execute()

    def _partial_update(self, name: str) -> str:
        column, marker = _quoted(name), self.markers[name]
        has_value = f"change.{_quoted(marker)} IS NOT NULL"
        if self.version is not None:
            has_value += f" AND {_is_newer(self.version, marker)}"
        return f"CASE WHEN {has_value} THEN change.{column} ELSE stored.{column} END"

    def _bounds(self) -> Iterator[str]:
        """Conditions that skip files. ``deltalake`` derives none from a streamed source."""
        for name in self.key:
            bounds = _literal_bounds(self.rows[name])
            for operator, literal in zip((">=", "<="), bounds, strict=False):
                yield f"stored.{_quoted(name)} {operator} {literal}"


def _is_newer(version: str, of_change: str) -> str:
    stored = f"stored.{_quoted(version)}"
    return f"({stored} IS NULL OR {stored} <= change.{_quoted(of_change)})"


def _literal_bounds(values: Any) -> list[str]:
    """No bounds for the types whose statistics may be rounded, such as decimals."""
    types = pa.types
    is_time = types.is_date(values.type) or types.is_timestamp(values.type)
    if not (is_time or types.is_integer(values.type) or types.is_string(values.type)):
        return []
    bounds = pc.min_max(values)
    texts = [bounds[end].cast(pa.string()).as_py() for end in ("min", "max")]
    if types.is_integer(values.type):
        return texts
    # DataFusion parses a time with nanoseconds, which cover only a few centuries.
    is_parsed = not is_time or all(re.match(r"(19|20|21)\d\d-", text) for text in texts)
    if not is_parsed or max(map(len, texts)) > BOUND_CHARS_MAX:
        return []
    return ["'" + text.replace("'", "''") + "'" for text in texts]


def _quoted(name: str) -> str:
    return "`" + name.replace("`", "``") + "`"
