"""From a data file to its table's rows: deleted positions, renamed fields, and constant columns."""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from laminar.errors import InputError
from laminar.io import hive
from laminar.io.nested import Field, FieldPath, children, map_children, walk
from laminar.io.read.parquet.footer import groups_of
from laminar.io.read.plan import TableScan
from laminar.io.read.sources import FieldIdentity, SourceFile
from laminar.partition.gather import filter_rows

_SEPARATOR: Final = "\x1f"
"""Joins the names in a field's path, and marks a field that the table has dropped."""


def pack_deleted(deleted: Any) -> bytes:
    """Compress a boolean array with one entry per row, for :attr:`TableScan.deleted`."""
    return zlib.compress(np.packbits(deleted).tobytes(), 1)


def scan_of(source: SourceFile, stored: pa.Schema) -> TableScan | None:
    """What a reader must apply to a file with the schema ``stored``; None if nothing."""
    renames = {}
    if source.fields:
        renames = dict(_renames(source.name, stored, source.fields, ""))
    elif source.schema is not None and source.rules.since_0_3 and stored != source.schema:
        # Delta matches names in any letter case; a converted table's files may differ in it.
        in_file, spellings = spellings_of(stored), {}
        for path, names in spellings_of(source.schema).items():
            if len(names) == len(in_file.get(path, ())) == 1:
                spellings[path] = min(names)
        renames = dict(respellings(stored, spellings))
    present = {renames.get(name, name) for name in stored.names}
    table: Any = source.schema
    fills = {
        name: pa.scalar(value, table.field(name).type).cast(pa.string()).as_py()
        for name, value in source.fills
        if name not in present
    }
    return TableScan(source.deleted, renames, fills) if source.deleted or renames or fills else None


def stored_names(scan: TableScan | None, stored: pa.Schema) -> dict[str, str]:
    """The names of a file's columns, by their names in the table."""
    renames = scan.renames if scan else {}
    return {renames.get(name, name): name for name in stored.names}


def _renames(
    file: str, stored: Iterable[Any], fields: Sequence[FieldIdentity], prefix: str
) -> Iterator[tuple[str, str]]:
    by_id = {field.id: field for field in fields if field.id is not None}
    by_name = {name: field for field in fields for name in field.stored_names}
    missing = {field.name for field in fields if field.has_default}
    for column in stored:
        number = (column.metadata or {}).get(b"PARQUET:field_id")
        if number is None and not by_name:
            raise InputError(f"{file} has no field ids, and its table has no name mapping")
        field = by_id.get(int(number)) if number and by_id else by_name.get(column.name)
        path = prefix + column.name
        if field is None:
            yield path, _SEPARATOR + column.name
            continue
        missing.discard(field.name)
        if field.name != column.name:
            yield path, field.name
        yield from _nested_renames(file, column.type, field, path + _SEPARATOR)
    if missing and prefix:
        raise InputError(f"{file}: the default of nested field {min(missing)!r} is not supported")


def _nested_renames(
    file: str, kind: Any, field: FieldIdentity, prefix: str
) -> Iterator[tuple[str, str]]:
    if field.children and pa.types.is_struct(kind):
        yield from _renames(file, kind, field.children, prefix)
    elif field.children:
        items = children(kind).values()
        for index, (item, child) in enumerate(zip(items, field.children, strict=True)):
            yield from _nested_renames(file, item.type, child, f"{prefix}{index}{_SEPARATOR}")


def respellings(
    stored: Iterable[Any],
    spellings: Mapping[FieldPath, str],
    path: FieldPath = (),
    prefix: str = "",
) -> Iterator[tuple[str, str]]:
    """The :attr:`TableScan.renames` that give fields their ``spellings``, by lower-case path."""
    for field in stored:
        here = (*path, field.name.lower())
        if spellings.get(here, field.name) != field.name:
            yield prefix + field.name, spellings[here]
        yield from _nested_respellings(field.type, spellings, here, prefix + field.name)


def _nested_respellings(
    kind: Any, spellings: Mapping[FieldPath, str], path: FieldPath, prefix: str
) -> Iterator[tuple[str, str]]:
    if pa.types.is_struct(kind):
        yield from respellings(kind, spellings, path, prefix + _SEPARATOR)
        return
    for index, (name, item) in enumerate(children(kind).items()):
        below = f"{prefix}{_SEPARATOR}{index}"
        yield from _nested_respellings(item.type, spellings, (*path, name), below)


def spellings_of(fields: Iterable[Any]) -> dict[FieldPath, set[str]]:
    """The names of all fields at every depth, by their lower-case path."""
    found: dict[FieldPath, set[str]] = {}
    for path, _ in walk(fields):
        found.setdefault(tuple(map(str.lower, path)), set()).add(path[-1])
    return found


def renamed_field(field: Field, renames: Mapping[str, str], prefix: str = "") -> Field:
    """A column of a file with the names that it has in the table, at every depth."""
    path = prefix + field.name
    kind = _renamed(field.type, renames, path)
    return field.with_type(kind).with_name(renames.get(path, field.name))


def renamed_batch(batch: pa.RecordBatch, renames: Mapping[str, str]) -> dict[str, Any]:
    """The columns of a batch, by the names that they have in the table."""
    columns = {}
    for stored, column in zip(batch.schema, batch.columns, strict=True):
        field = renamed_field(stored, renames)
        columns[field.name] = column if field.type == column.type else column.view(field.type)
    return columns


def _renamed(kind: Any, renames: Mapping[str, str], path: str) -> Any:
    prefix = path + _SEPARATOR
    if not kind.num_fields or not any(key.startswith(prefix) for key in renames):
        return kind
    if pa.types.is_struct(kind):
        return pa.struct([renamed_field(field, renames, prefix) for field in kind])
    paths = {name: f"{prefix}{index}" for index, name in enumerate(children(kind))}
    return map_children(
        kind, lambda name, child: child.with_type(_renamed(child.type, renames, paths[name]))
    )


class Scanner:
    """Applies a :class:`TableScan` to the row groups of one file."""

    def __init__(self, scan: TableScan, metadata: Any) -> None:
        self._scan = scan
        self._bits = np.frombuffer(scan.deleted and zlib.decompress(scan.deleted), np.uint8)
        counts = [group.num_rows for group in groups_of(metadata)]
        self._starts = np.cumsum([0, *counts])

    def live_rows(self, group: int) -> int:
        """The number of rows of a row group that are not deleted."""
        return int(np.count_nonzero(self._live(*self._starts[group : group + 2])))

    def rows(
        self, group: int, batches: Iterable[pa.RecordBatch], schema: pa.Schema
    ) -> Iterator[pa.RecordBatch]:
        """The table's rows, given all ``batches`` of a row group and the wanted ``schema``."""
        start, renames = self._starts[group], self._scan.renames
        for batch in batches:
            live = pa.array(self._live(start, start + batch.num_rows))
            start += batch.num_rows
            columns: dict[str, Any] = {_SEPARATOR: live}  # keeps the length if no column is read
            columns |= renamed_batch(batch, renames)
            for name in self._scan.fills.keys() & schema.names:
                kind = schema.field(name).type
                columns[name] = hive.column(self._scan.fills[name], kind, len(live))
            rows = pa.record_batch(columns)
            yield filter_rows(rows, live) if self._scan.deleted else rows

    def _live(self, start: int, stop: int) -> Any:
        """The bitmap may end before the file does."""
        deleted = np.unpackbits(self._bits[start // 8 : stop // 8 + 1])[start % 8 :][: stop - start]
        return np.pad(deleted, (0, stop - start - len(deleted))) == 0
