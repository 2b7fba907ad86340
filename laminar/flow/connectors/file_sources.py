"""Files as a source: Parquet, Arrow, CSV, JSON and tables, divided by row group.

Invariant: pieces are totally ordered, by file and then by offset. Every worker reads its share in
that order, so input that is sorted by time is read in time order.
"""

from __future__ import annotations

import logging
import math
import os
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

import pyarrow as pa

from laminar.config.arguments import checks_arguments
from laminar.errors import ConfigError
from laminar.flow.connectors.known_paths import known_name
from laminar.flow.connectors.piece_reader import (
    LANES,
    PieceReader,
    check_columns,
    inspect_whole,
    notes_of,
    recorded,
)
from laminar.flow.connectors.source_context import FIRST_RUN, Outputs
from laminar.flow.connectors.sources import FixedSource, Item, Source
from laminar.flow.connectors.watching.file_filter import FileFilter
from laminar.flow.connectors.watching.source import Folder
from laminar.io.input_options import CsvOptions, InputOptions
from laminar.io.location import is_uri
from laminar.io.memory_budget import STREAM_LIMIT_BYTES
from laminar.io.read.access.input_file import modified_ns
from laminar.io.read.dataset import split_of, unify
from laminar.io.read.discovery import WILDCARD, find_sources
from laminar.io.read.inspection import check_report_path, inspect_all
from laminar.io.read.parquet.siblings import Siblings
from laminar.io.read.plan import SourceFormat, Split, runs_of
from laminar.io.read.reconcile import reconcile
from laminar.io.read.sources import Kinds, local_path
from laminar.state.snapshot import Json
from laminar.storage.cloud.request_threads import all_results
from laminar.storage.collapsed_uri import check_not_collapsed
from laminar.support.home_paths import expand_home
from laminar.support.redaction import without_secrets

_log = logging.getLogger(__name__)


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
    has_one_reader: bool = field(default=False, repr=False)

    def planned(self) -> tuple[Source, Json]:
        """See :class:`~laminar.flow.connectors.sources.Source`."""
        options, kinds = self.options, Kinds(self.options.format)
        first, rules, outputs = FIRST_RUN.get()
        has_one_reader = outputs.has_changes
        outputs = outputs if rules.since_0_4 else Outputs()
        table, texts = outputs.table, outputs.texts
        earlier = list(first) if rules.legacy and isinstance(first, Mapping) else []
        sources = find_sources(self.inputs, kinds, rules=rules, earlier=earlier)
        by_name = {without_secrets(file.name): file for file in sources}
        order = list(map(without_secrets, earlier))
        if by_name.keys() == set(order):
            sources = [by_name[name] for name in order]  # positions refer to this order
        check_report_path(options.bad_rows, (*self.inputs, *(file.name for file in sources)))
        inspect = partial(inspect_whole, options, stored=table, siblings=Siblings())
        facts = inspect_all(sources, inspect, options.bad_rows)
        facts = unify(facts, table, options.folder_types, self.columns or (), texts=texts)
        check_columns(self.columns, facts[0].schema, facts[0].source.name)
        schema, notes = reconcile(facts, options.select, memory_limit_bytes=STREAM_LIMIT_BYTES)
        for note in (*kinds.notes, *notes, *notes_of(facts, schema)):
            _log.warning("%s", without_secrets(note))
        splits = [split_of(fact, [piece]) for fact in facts for piece in fact.pieces]
        pieces = tuple(runs_of(splits, len(splits) // LANES if rules.since_0_4 else 1))
        row_bytes = max(fact.row_bytes for fact in facts)
        planned = replace(self, pieces=pieces, schema=schema, row_bytes=row_bytes)
        planned = replace(planned, has_one_reader=has_one_reader)
        moved = {given: name for given in self.inputs if (name := known_name(given)) != given}
        seen = {_known_file(fact.source.name, moved): fact.fingerprint for fact in facts}
        return planned, seen | recorded(options, rules)

    def oldest_ns(self) -> float:
        """The modification time of the oldest file that was planned."""
        names = {split.source for piece in self.pieces for split in piece}
        return min((time_ns or 0 for time_ns in all_results(modified_ns, names)), default=math.inf)

    def splits(self) -> Sequence[str]:
        """See :class:`~laminar.flow.connectors.sources.Source`."""
        return [str(lane) for lane in range(min(LANES, len(self.pieces)))]

    def read(self, positions: Mapping[str, Json]) -> Iterator[Item | None]:
        """See :class:`.Source`. A position is a piece and a row offset in it."""
        reader = PieceReader(self.schema, self.columns, self.row_bytes, self.options)
        lanes = len(self.splits())
        for number, piece in enumerate(self.pieces):
            lane = str(number % lanes)
            if lane not in positions:
                continue
            begun, rows = positions[lane] or (0, 0)
            if number < begun:
                continue
            done = rows if number == begun else 0
            for batch in reader.read(piece, done):
                done += batch.num_rows
                yield lane, [number, done], batch


@checks_arguments(inputs="to stream a frame, write it to a file, or yield it to flow.batches")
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
) -> Source:
    """Read the files in a folder or below a URI, and keep watching for new ones.

    A local file must appear atomically: write it under a hidden name, and rename it. If its writer
    does not, ``min_age_s`` waits until a file has been unmodified for so many seconds. ``pattern``,
    such as ``"orders-*.csv"``, selects files by the last part of their names. Neither applies to
    the files of a table.

    The options are those of :func:`files`, but ``bad_rows`` is a folder, which gets one report for
    each file that has bad rows.

    Of a Delta or Iceberg table, which may be ``iceberg:CATALOG.NAMESPACE.TABLE``, it reads the
    current rows and then those that are appended. A commit that updates or deletes rows stops the
    job; with ``skip_changes`` it is ignored, together with any rows that it adds.
    """
    options = _options(columns, input_format, csv, folder_types, json_types, bad_rows)
    place = expand_home(path)
    if place.lower().startswith("file://"):
        place = local_path(place) or place
    if not (is_uri(place) or place.startswith("iceberg:")) or os.path.isdir(place):
        place = os.path.abspath(place)
    wanted = FileFilter(pattern, min_age_s)
    return Folder(place, _names(columns), options=options, skip_changes=skip_changes, wanted=wanted)


def _known_file(name: str, moved: Mapping[str, str]) -> str:
    """The name that a file had when each input in ``moved`` had its known name."""
    for given, known in moved.items():
        root = WILDCARD.split(given)[0]
        if name == given or name.startswith(f"{given}/" if root == given else root):
            pattern = given.removeprefix(root)
            return without_secrets(known.removesuffix(pattern) + name.removeprefix(root))
    return without_secrets(name)


def _options(
    columns: Sequence[str] | None,
    input_format: SourceFormat | None,
    csv: CsvOptions,
    folder_types: Mapping[str, str] | None,
    json_types: Mapping[str, str] | None,
    bad_rows: str | os.PathLike[str] | None,
) -> InputOptions:
    check_not_collapsed(os.fspath(bad_rows or ""), "bad_rows")  # before it is made absolute
    names = tuple(dict.fromkeys(_names(columns) or ()))
    if csv.trim is None and any(name != name.strip(" ") for name in names):
        csv = replace(csv, trim=False)
    return InputOptions(
        select=names if names and all(names) else None,
        format=input_format,
        csv=csv,
        folder_types=dict(folder_types or {}),
        json_types=dict(json_types or {}),
        bad_rows=None if bad_rows is None else _absolute(bad_rows),
    )


def _absolute(given: str | os.PathLike[str]) -> str:
    name = expand_home(given)
    return name if is_uri(name) or name.startswith("iceberg:") else os.path.abspath(name)


def _names(columns: Sequence[str] | None) -> tuple[str, ...] | None:
    if isinstance(columns, str):
        raise ConfigError(f"columns must be a list of names; write [{columns!r}]")
    return None if columns is None else tuple(columns)
