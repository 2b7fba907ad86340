"""Keeps one type for each column of a Parquet folder, across checkpoints, workers and runs.

Readers take the types of one file, and some round the values of the others to fit. The job's store
remembers the types, so the folder's files are opened only if a column arrives with another type.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, Final

import pyarrow as pa
import pyarrow.parquet as pq

from laminar.errors import OutputError
from laminar.flow.connectors.kept_types import KeptTypes, extended, holds
from laminar.io.location import display_name, location
from laminar.io.nested import (
    Field,
    FieldPath,
    is_bytes,
    is_list,
    is_text,
    map_fields,
    storage,
    walk,
)
from laminar.io.schema import as_decimal128, without
from laminar.io.schema_union import wider
from laminar.io.write.staged_folder import StagedFolder

_log = logging.getLogger(__name__)

_FILE: Final = re.compile(r"\d{6,}-.+-\d{6,}(_\d+)?[mr]?\.parquet")

REMEDY: Final = (
    "cast the column in a map(); or, to change its type, move the published files out of the "
    "folder and run the job again"
)


class OutputTypes:
    """The types in the folder ``path``. Its hidden files ``staged`` will be published."""

    def __init__(self, path: str, kept: KeptTypes, staged: Sequence[str]) -> None:
        self._path, self._kept, self._staged = path, kept, staged
        self._earlier = kept.schema
        """The types of earlier runs, whose files may be gone."""

    @property
    def schema(self) -> pa.Schema:
        """The columns that the folder is known to have."""
        return self._kept.schema

    def adopt_files(self, *, is_restored: bool = False) -> None:
        """Forget the types of an emptied folder; take those of its files if the store has none.

        If the store or the folder ``is_restored``, the files also overrule the store.
        """
        files = StagedFolder(self._path)
        of_files = self._types_of_files() if is_restored or not self._kept.schema else None
        if of_files:
            self._kept.propose(extended(of_files, self._kept.schema))
        elif self._kept.schema:
            has_files = any(published_files(files)) or any(map(files.size, self._staged))
            if not has_files:
                self._kept.propose(pa.schema([]))
        self._earlier = self._kept.schema

    def fitted(self, schema: pa.Schema, folders: Sequence[str]) -> tuple[pa.Schema, list[str]]:
        """``schema`` with the folder's types, and warnings. ``folders`` are partition columns.

        Raises :class:`~laminar.errors.OutputError` for a type that cannot be converted.
        """
        columns, before = without(schema, folders), self._kept.schema
        while (wanted := extended(self._in_use(columns), columns)) != self._kept.schema:
            self._kept.propose(wanted)
        kept = {path: field.type for path, field in walk(without(wanted, folders))}
        notes = _new_field_notes(before, columns)

        def fit(path: FieldPath, field: Field) -> Field:
            if path not in kept or _as_stored(kept[path]) == _as_stored(field.type):
                return field
            if not pa.types.is_null(field.type):
                change = (
                    f"column {'.'.join(path)!r} is {field.type}, but {kept[path]} in other files"
                )
                if not _is_convertible(field.type, kept[path]):
                    raise OutputError(f"{display_name(location(self._path))}: {change}: {REMEDY}")
                notes.append(f"{change}, so it is converted")
            return field.with_type(kept[path])

        return map_fields(schema, fit), notes

    def _types_of_files(self) -> pa.Schema:
        """The wider types of the first and the last file, which earlier releases let differ."""
        empty = pa.schema([])
        last = extended(empty, next(self._file_schemas(), empty))
        first = extended(empty, next(self._file_schemas(latest_first=False), empty))
        for name in sorted(_conflicts(first, last)):
            field, first_type = last.field(name), first.field(name).type
            _log.warning(
                "%s: column %r is %s in one file, and %s in another: read the folder with "
                "union_by_name",
                display_name(location(self._path)),
                name,
                first_type,
                field.type,
            )
            if (common := wider(first_type, field.type)) is not None:
                last = last.set(last.get_field_index(name), field.with_type(common))
        return extended(last, first)

    def _in_use(self, columns: pa.Schema) -> pa.Schema:
        """The kept types, except those that contradict ``columns`` although no file does."""
        kept = self._kept.schema
        changed = _conflicts(kept, columns)
        unused = {field.name for field in self._earlier if field.name in changed and field in kept}
        self._earlier = without(self._earlier, columns.names)  # this run now writes them
        if unused:
            for schema in self._file_schemas():
                unused -= _conflicts(schema, columns)
                if not unused:
                    break
        return without(kept, unused)

    def _file_schemas(self, *, latest_first: bool = True) -> Iterator[pa.Schema]:
        """Staged files come first, so that one that is published meanwhile is not missed."""
        files = StagedFolder(self._path)
        staged = self._staged if latest_first else ()
        for names in (staged, published_files(files, latest_first=latest_first)):
            for name in names:
                with suppress(FileNotFoundError), files.open(name) as raw:  # consumers take files
                    yield pq.ParquetFile(raw).schema_arrow


def published_files(
    files: StagedFolder, folder: str = "", *, latest_first: bool = True
) -> Iterator[str]:
    """The files of a sink, in order within each partition folder."""
    for name in sorted(files.names(folder), reverse=latest_first):
        if "=" in name:
            yield from published_files(files, f"{folder}{name}/", latest_first=latest_first)
        elif _FILE.fullmatch(name):
            yield folder + name


def _conflicts(first: pa.Schema, second: pa.Schema) -> set[str]:
    """The columns that have different types at some depth."""
    ours, theirs = _typed_fields(first), _typed_fields(second)
    return {path[0] for path in ours.keys() & theirs.keys() if ours[path] != theirs[path]}


def _typed_fields(schema: pa.Schema) -> dict[FieldPath, str]:
    return {path: _as_stored(field.type) for path, field in walk(schema) if field.type != pa.null()}


def _new_field_notes(before: pa.Schema, columns: pa.Schema) -> list[str]:
    added = _typed_fields(columns).keys() - _typed_fields(before).keys()
    if not (before and added):
        return []
    name = ".".join(min(added))
    return [f"other files have no values of {name!r}: read the folder with union_by_name"]


def _as_stored(kind: Any) -> str:
    """Equal for types that Parquet stores alike, whatever children they have."""
    kind, types = storage(kind), pa.types
    for is_family in (is_text, is_bytes, types.is_map, is_list, types.is_struct, types.is_date):
        if is_family(kind):
            return is_family.__name__
    if types.is_timestamp(kind):
        kind = pa.timestamp("ms" if kind.unit == "s" else kind.unit, kind.tz and "UTC")
    return str(pa.time32("ms") if types.is_time32(kind) else as_decimal128(kind))


def _is_convertible(found: Any, kept: Any) -> bool:
    """Whether a cast keeps each value, or else fails."""
    found, kept = storage(found), storage(kept)
    if found.num_fields or kept.num_fields:
        return False
    if pa.types.is_timestamp(found) and pa.types.is_timestamp(kept):
        return (found.tz is None) == (kept.tz is None)
    return is_text(kept) or holds(kept, found, by_value=True)
