"""Parquet files as a sink: written under hidden names, published by renaming.

Invariant: a file that can be seen is whole, on disk, and part of a committed checkpoint.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final, Literal, TypeAlias

import pyarrow as pa

from laminar.durable import replace_file, sync_folder
from laminar.errors import ConfigError, OutputError
from laminar.flow.connectors.sinks import Sink, Transaction
from laminar.io.location import is_uri
from laminar.io.write.parquet_writer import ParquetWriter
from laminar.io.write.writers import SAMPLE_ROWS, Encoding, dictionary_columns, parquet_writer
from laminar.state.snapshot import Json

Codec: TypeAlias = Literal["snappy", "zstd", "lz4", "gzip", "brotli", "none"]

HIDDEN: Final = ".flow-"
ROW_GROUP_ROWS: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class ParquetFolder:
    """A folder that gets files at every checkpoint."""

    path: str
    compression: Codec
    kind: str = "parquet"

    def planned(self, *, resuming: bool) -> Sink:
        """See :class:`~laminar.flow.connectors.sinks.Sink`."""
        folder = os.path.abspath(self.path)
        try:
            os.makedirs(folder, exist_ok=True)
            seen = [name for name in os.listdir(folder) if not name.startswith(HIDDEN)]
        except OSError as error:
            raise OutputError(f"cannot write to {self.path}: {error.strerror}") from error
        if seen and not resuming:
            raise OutputError(
                f"{self.path} is not empty, and this job begins anew: give it an empty folder, or "
                "the store with which it began to go on"
            )
        return replace(self, path=folder)

    def begin(self, epoch: int, name: str) -> Transaction:
        """See :class:`~laminar.flow.connectors.sinks.Sink`."""
        return ParquetFile(Path(self.path), f"{epoch:06}-{name}", self.compression)

    def commit(self, prepared: Sequence[Json]) -> None:
        """See :class:`~laminar.flow.connectors.sinks.Sink`."""
        folder = Path(self.path)
        for name in prepared:
            hidden, shown = folder / f"{HIDDEN}{name}", folder / f"{name}.parquet"
            mark, number = folder / mark_of(name), int(name.rpartition("-")[2])
            try:
                if hidden.exists() and _published(mark) < number:
                    replace_file(mark, str(number).encode())  # first: readers may take the file
                os.rename(hidden, shown)
            except FileNotFoundError:
                if not shown.exists() and _published(mark) < number:
                    raise OutputError(
                        f"{hidden} is gone, which has rows of a committed checkpoint: the "
                        "output lacks them. Was it deleted, or did the job write to another folder?"
                    ) from None
            except OSError as error:
                raise OutputError(f"cannot publish {shown}: {error.strerror}") from error
        sync_folder(folder)

    def abandon(self, epoch: int, prepared: Sequence[Json]) -> None:
        """See :class:`~laminar.flow.connectors.sinks.Sink`."""
        kept = {f"{HIDDEN}{name}" for name in prepared} | set(map(mark_of, prepared))
        for name in os.listdir(self.path):
            if name.startswith(HIDDEN) and name not in kept and epoch_of(name) < epoch:
                with suppress(FileNotFoundError):  # another worker did it
                    os.unlink(os.path.join(self.path, name))


class ParquetFile:
    """One file; it does not exist while there are no rows."""

    def __init__(self, folder: Path, name: str, compression: Codec) -> None:
        self._folder = folder
        self._name = name
        self._compression = compression
        self._writer: ParquetWriter | None = None
        self._file: Any = None
        self._held: list[pa.RecordBatch] = []
        self._rows = 0
        self._schema: pa.Schema | None = None

    def write(self, batch: pa.RecordBatch) -> None:
        """See :class:`.Transaction`. Rows are gathered into row groups."""
        self._schema = self._schema or batch.schema
        if batch.schema != self._schema:
            raise OutputError(
                f"rows for {self._folder} had the columns {_columns(self._schema)}, and now have "
                f"{_columns(batch.schema)}: have functions return the same for all batches"
            )
        self._held.append(batch)
        self._rows += batch.num_rows
        if self._rows >= ROW_GROUP_ROWS:
            self._flush()

    def prepare(self) -> Json:
        """See :class:`~laminar.flow.connectors.sinks.Transaction`."""
        self._flush()
        if self._writer is None:
            return None
        try:
            self._writer.close()
            os.fsync(self._file.fileno())
            self._file.close()
            sync_folder(self._folder)
        except OSError as error:
            raise OutputError(f"cannot write to {self._folder}: {error}") from error
        return self._name

    def _flush(self) -> None:
        if not self._held:
            return
        table = pa.Table.from_batches(self._held)
        self._held, self._rows = [], 0
        try:
            if self._writer is None:
                path = self._folder / f"{HIDDEN}{self._name}"
                path.touch(exist_ok=False)  # Arrow would overwrite that of another transaction
                self._file = pa.OSFile(str(path), "wb")
                encoding = Encoding(
                    table.schema,
                    table.schema,
                    "parquet",
                    self._compression,
                    dictionaries=dictionary_columns(table[:SAMPLE_ROWS]),
                )
                self._writer = parquet_writer(self._file, encoding)
            self._writer.write(table)
        except OSError as error:
            raise OutputError(f"cannot write to {self._folder}: {error}") from error


def _columns(schema: pa.Schema) -> str:
    return ", ".join(f"{it.name} {it.type}{'' if it.nullable else ' not null'}" for it in schema)


def mark_of(name: str) -> str:
    """The file with the number of the newest transaction that its writer has published."""
    return f"{HIDDEN}{name.rpartition('-')[0]}.published"


def _published(mark: Path) -> int:
    return int(mark.read_bytes()) if mark.exists() else -1


def epoch_of(hidden: str) -> int:
    """The epoch in which a hidden file was begun: transactions are named ``EPOCH-…``."""
    return int(hidden.removeprefix(HIDDEN).partition("-")[0])


def parquet(path: str | os.PathLike[str], *, compression: Codec = "snappy") -> Sink:
    """Write Parquet files into a folder: every row once, and only whole files can be seen.

    Each worker adds one at every checkpoint, if it has rows. The folder must be empty when the job
    begins.
    """
    if is_uri(os.fspath(path)):
        raise ConfigError(f"the output is a local folder, not a URI: {path}")
    return ParquetFolder(os.fspath(path), compression)
