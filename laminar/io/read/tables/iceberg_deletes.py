"""The rows of an Iceberg data file that delete files remove, by position or by value.

One delete file can apply to every data file. It is downloaded once, and its decoded content waits
in a temporary file, so neither requests nor memory grow with the number of delete files.
"""

from __future__ import annotations

import os
import weakref
from collections.abc import Iterator, Mapping, Sequence
from tempfile import SpooledTemporaryFile, gettempdir
from threading import Lock
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from pyiceberg.manifest import DataFileContent
from pyiceberg.table.deletion_vector import deletion_vectors_from_puffin_file
from pyiceberg.table.puffin import PuffinFile

from laminar.arrow.compaction import to_ipc_stream
from laminar.errors import InputError
from laminar.io.conversion.cast import cast
from laminar.io.dialects.metadata import FIELD_ID
from laminar.io.nested import storage, tag
from laminar.io.read.access.input_file import InputFile
from laminar.io.read.file_facts import READ_ERRORS, unreadable
from laminar.io.read.sources import FieldIdentity, SourceFile, plain_name, reason, with_access_of
from laminar.io.read.tables.scan import pack_deleted
from laminar.storage.cloud.request_threads import all_results

KEY_ROWS: Final = 1 << 20
IN_MEMORY_BYTES: Final = 1 << 20
DOWNLOADS_AT_ONCE: Final = 4
"""The most concurrent downloads for each data file that is being inspected."""

_KEYS: Final = ""
"""Stands for the data file in the content of an equality delete file, which applies to any."""


class _Spool:
    """Tables that are written once and read many times. Thread-safe.

    This is not a ``TableSpill``, because a table with few deletes must be readable without a disk.
    """

    def __init__(self) -> None:
        self._file = SpooledTemporaryFile(IN_MEMORY_BYTES)  # noqa: SIM115 - closed with this object
        self._lock = Lock()
        weakref.finalize(self, self._file.close)

    def add(self, table: pa.Table) -> range:
        """Store ``table``, and return where it is."""
        encoded = to_ipc_stream([table])
        try:
            with self._lock:
                start = self._file.seek(0, os.SEEK_END)
                stop = start + self._file.write(memoryview(encoded))
                self._file.flush()
        except OSError as error:
            raise InputError(
                f"cannot keep Iceberg delete files in {gettempdir()}: {reason(error)}: set TMPDIR "
                "to a larger disk"
            ) from error
        return range(start, stop)

    def read(self, place: range) -> pa.Table:
        """The table that :meth:`add` has put at ``place``."""
        with self._lock:
            self._file.seek(place.start)
            data = self._file.read(len(place))
        return pa.ipc.open_stream(data).read_all()


class DeleteFiles:
    """The delete files of ``table``, whose top-level ``columns`` of all times are given by id."""

    def __init__(self, table: str, columns: Mapping[int, pa.Field[Any]]) -> None:
        self._table, self._columns = table, columns
        self._spool = _Spool()
        self._places: dict[str, dict[str, range]] = {}
        """By delete file, then by the data file that the content applies to."""
        self._locks: dict[str, Lock] = {}

    def deleted(self, data: Any, deletes: Sequence[Any], source: SourceFile) -> bytes:
        """See :attr:`.SourceFile.deleted`. ``data`` and ``deletes`` are from the manifests."""
        deleted = np.zeros(data.record_count, np.bool_)
        keys: dict[tuple[int, ...], list[pa.Table]] = {}
        unread = [file for file in deletes if file.file_path not in self._places]
        all_results(self._download, unread, DOWNLOADS_AT_ONCE)
        for file in deletes:
            places = self._places[file.file_path]
            if file.content == DataFileContent.EQUALITY_DELETES:
                rows = self._spool.read(places[_KEYS])
                keys.setdefault(tuple(file.equality_ids), []).append(rows)
            elif data.file_path in places:
                deleted[self._spool.read(places[data.file_path])[0].to_numpy()] = True
        for ids, tables in keys.items():
            deleted[self._matching(source, ids, pa.concat_tables(tables))] = True
        return pack_deleted(deleted) if deleted.any() else b""

    def _download(self, file: Any) -> None:
        with self._locks.setdefault(file.file_path, Lock()):
            if file.file_path not in self._places:
                content = self._read(file).items()
                self._places[file.file_path] = {to: self._spool.add(rows) for to, rows in content}

    def _read(self, file: Any) -> dict[str, pa.Table]:
        name, kind = with_access_of(self._table, plain_name(file.file_path)), file.file_format.name
        try:
            opened = InputFile(name, needs_tail=True)
            if file.content != DataFileContent.EQUALITY_DELETES:
                positions = _positions(name, kind, opened.last(opened.size))
                return {path: pa.table({"position": rows}) for path, rows in positions.items()}
            if kind != "PARQUET":
                raise InputError(f"{name}: {kind} delete files cannot be read")
            if unknown := set(file.equality_ids) - self._columns.keys():
                raise InputError(
                    f"{name} deletes rows by the nested field with id {min(unknown)}, which is not "
                    "supported: compact the table"
                )
            return {_KEYS: pa.concat_tables(self._keys(opened, file.equality_ids, None))}
        except InputError:
            raise
        except READ_ERRORS as error:
            raise unreadable(name, kind.title(), error) from error

    def _matching(self, source: SourceFile, ids: Sequence[int], deletes: pa.Table) -> Any:
        """The positions of the rows with one of these keys. Null equals null."""
        import polars as pl

        wanted, found, start = pl.DataFrame(deletes), [], 0
        for keys in self._keys(InputFile(source.name, needs_tail=True), ids, source):
            rows = pl.DataFrame(keys).with_row_index("position", start)
            joined = rows.join(wanted, on=keys.column_names, how="semi", nulls_equal=True)
            found.append(joined["position"].to_numpy())
            start += len(keys)
        return np.concatenate(found)

    def _keys(
        self, file: InputFile, ids: Sequence[int], data: SourceFile | None
    ) -> Iterator[pa.Table]:
        """The columns ``ids``, which are named by those numbers, in the table's types."""
        kinds = {str(field_id): storage(self._columns[field_id].type) for field_id in ids}
        yield pa.schema(kinds).empty_table()
        with pq.ParquetFile(file.open(), page_checksum_verification=True, pre_buffer=False) as rows:
            names = _names_by_id(rows.schema_arrow, data.fields if data else ())
            stored = [names[number] for number in kinds if number in names]
            if data is None and len(stored) < len(kinds):
                raise InputError(f"{file.name} lacks a column by which it deletes rows")
            fills = dict(data.fills if data else ())
            for batch in rows.iter_batches(KEY_ROWS, columns=stored, use_threads=False):
                columns = {}
                for number, kind in kinds.items():
                    if number in names:
                        columns[number] = cast(batch[names[number]], kind)
                    else:
                        fill = fills.get(self._columns[int(number)].name)
                        columns[number] = pa.repeat(pa.scalar(fill, kind), len(batch))
                yield pa.table(columns)


def _names_by_id(stored: pa.Schema, fields: Sequence[FieldIdentity]) -> dict[str | None, str]:
    """The names of a file's columns by field id; the table's ``fields`` supply missing ids."""
    mapped_ids = {name: str(field.id) for field in fields for name in field.stored_names}
    names = {}
    for column in stored:
        own_id = (tag(column, FIELD_ID) or b"").decode()
        names[own_id or mapped_ids.get(column.name)] = column.name
    return names


def _positions(name: str, kind: str, content: bytes) -> dict[str, Any]:
    """The row positions that a delete file lists, by the path of the data file."""
    if kind == "PUFFIN":
        vectors = deletion_vectors_from_puffin_file(PuffinFile(content))
        return {vector.referenced_data_file: vector.to_vector() for vector in vectors}
    source: Any = pa.BufferReader(content)
    if kind == "PARQUET":
        file = pq.ParquetFile(
            source, read_dictionary=["file_path"], page_checksum_verification=True
        )
        rows = file.read(["file_path", "pos"])
    elif kind == "ORC":
        from pyarrow import orc

        rows = orc.read_table(source, ["file_path", "pos"])
    else:
        raise InputError(f"{name}: {kind} delete files cannot be read")
    paths: Any = rows.unify_dictionaries().group_by("file_path").aggregate([("pos", "list")])
    lists = (positions.values for positions in paths["pos_list"])
    return dict(zip(paths["file_path"].to_pylist(), lists, strict=True))
