"""Files as a source: Parquet, Arrow, CSV, JSON and tables, divided by row group.

Invariant: pieces are totally ordered, by file and then by offset. Every worker reads its share in
that order. In a job that uses event time, each item states a time that no unread row of the share
precedes, so that no row is late.

The readers are imported at their first use, so that ``flow.run`` can start the workers sooner.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Literal

import pyarrow as pa

from laminar.config.arguments import checks_arguments
from laminar.config.places import writable_place
from laminar.errors import ConfigError
from laminar.flow.connectors.sources import FixedSource, Item, Source
from laminar.io.input_options import CsvOptions, InputOptions
from laminar.io.read.plan import SourceFormat, Split
from laminar.state.snapshot import Json
from laminar.support.paths import absolute_path, user_path
from laminar.support.redaction import redacted_repr


@redacted_repr
@dataclass(frozen=True, slots=True)
class Files(FixedSource):
    """Files that do not change while the job runs."""

    inputs: tuple[str, ...]
    columns: tuple[str, ...] | None
    pieces: tuple[tuple[Split, ...], ...] = ()
    """Each is a part of a file, or a run of small ones."""
    schema: pa.Schema = pa.schema([])  # noqa: RUF009 - a value that never changes
    row_bytes: float = 1.0
    kind: str = "files"
    ordered: bool = True
    options: InputOptions = InputOptions()  # noqa: RUF009 - a value that never changes
    earliest: tuple[int | None, ...] = field(default=(), repr=False)
    """For each piece, the lower bound on its event times that the statistics have."""

    def planned(self) -> tuple[Source, Json]:
        from laminar.flow.connectors.file_planning import plan_files

        planned, facts = plan_files(self.inputs, self.columns, self.options)
        return replace(self, **planned), facts

    def splits(self) -> Sequence[str]:
        from laminar.flow.connectors.piece_reader import LANES

        return [str(lane) for lane in range(min(LANES, len(self.pieces)))]

    def read(self, positions: Mapping[str, Json]) -> Iterator[Item | None]:
        """See :class:`.Source`. A position is a piece and a row offset in it."""
        from laminar.flow.connectors.file_share import FileShare
        from laminar.flow.connectors.piece_reader import reader_of

        reader = reader_of(self.schema, self.columns, self.row_bytes, self.options)
        share = FileShare(reader, self.pieces, len(self.splits()), positions)
        return share.items(self.earliest)


@checks_arguments(inputs="pass each path as an argument; yield a frame to flow.batches")
def files(
    *inputs: str | os.PathLike[str],
    columns: Sequence[str] | None = None,
    input_format: SourceFormat | None = None,
    csv: CsvOptions = CsvOptions(),  # noqa: B008 - a value that never changes
    folder_types: Mapping[str, str] | None = None,
    json_types: Mapping[str, str] | None = None,
    bad_rows: str | os.PathLike[str] | None = None,
) -> Source:
    """Read files, folders, globs, URIs or tables once. They must not change until the job ends.

    ``columns`` are the columns to read. The other options are those of
    :func:`~laminar.run_shuffle`.
    """
    if not inputs:
        raise ConfigError("pass at least one input file, folder, glob or URI")
    options = _options(columns, input_format, csv, folder_types, json_types, bad_rows)
    return Files(tuple(map(_absolute, inputs)), _names(columns), options=options)


@checks_arguments()
def folder(
    path: str | os.PathLike[str],
    *,
    columns: Sequence[str] | None = None,
    input_format: SourceFormat | None = None,
    csv: CsvOptions = CsvOptions(),  # noqa: B008 - a value that never changes
    folder_types: Mapping[str, str] | None = None,
    json_types: Mapping[str, str] | None = None,
    bad_rows: str | os.PathLike[str] | None = None,
    skip_changes: bool = False,
    pattern: str | None = None,
    min_age_s: float = 0.0,
    on_repeat: Literal["fail", "read", "skip"] = "fail",
) -> Source:
    """Read the files in a folder or below a URI, and keep watching for new ones.

    A text file that grows continues at its next row. Any other local file must appear atomically:
    write it under a hidden name, and rename it. If its writer does not, ``min_age_s`` waits until a
    file has been unmodified for so many seconds. ``pattern``, such as ``"orders-*.csv"``, selects
    files by the last part of their names. Neither applies to the files of a table.

    Rows that are known to have been read, as in a renamed or compressed file, are skipped. A file,
    table or commit that may repeat rows, such as an edited file, stops the job; ``on_repeat`` lets
    the job ``"read"`` or ``"skip"`` it instead.

    The options are those of :func:`files`, but ``bad_rows`` is a folder, which gets one report for
    each file that has bad rows.

    Of a Delta or Iceberg table, which may be ``iceberg:CATALOG.NAMESPACE.TABLE``, it reads the
    current rows and then those that are appended. A commit that updates or deletes rows stops the
    job; with ``skip_changes`` it is ignored, together with any rows that it adds.
    """
    from laminar.flow.connectors.watching.file_filter import FileFilter
    from laminar.flow.connectors.watching.source import Folder
    from laminar.io.read.sources import local_path

    options = _options(columns, input_format, csv, folder_types, json_types, bad_rows)
    place = _absolute(path)
    if place.lower().startswith("file://") or os.path.isdir(place):
        place = absolute_path(local_path(place) or place)
    if on_repeat not in ("fail", "read", "skip"):
        raise ConfigError(f'on_repeat must be "fail", "read" or "skip", got {on_repeat!r}')
    wanted = FileFilter(pattern, min_age_s)
    return Folder(
        place,
        _names(columns),
        options=options,
        skip_changes=skip_changes,
        on_repeat=on_repeat,
        wanted=wanted,
    )


def _options(
    columns: Sequence[str] | None,
    input_format: SourceFormat | None,
    csv: CsvOptions,
    folder_types: Mapping[str, str] | None,
    json_types: Mapping[str, str] | None,
    bad_rows: str | os.PathLike[str] | None,
) -> InputOptions:
    names = tuple(dict.fromkeys(_names(columns) or ()))
    return InputOptions(
        select=names if names and all(names) else None,
        format=input_format,
        csv=csv,
        folder_types=dict(folder_types or {}),
        json_types=dict(json_types or {}),
        bad_rows=None if bad_rows is None else writable_place(bad_rows, "bad_rows"),
    )


def _absolute(given: str | os.PathLike[str]) -> str:
    name = os.fspath(given)
    return name if name.startswith("iceberg:") else user_path(name, "an input")


def _names(columns: Sequence[str] | None) -> tuple[str, ...] | None:
    return None if columns is None else tuple(columns)
