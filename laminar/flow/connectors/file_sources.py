"""Files as a source: Parquet, Arrow, CSV, JSON and tables, divided by row group.

Invariant: pieces are totally ordered, by file and then by offset. Every worker reads its share in
that order, so input that is sorted by time is read in time order.
"""

from __future__ import annotations

import json
import logging
import os
import zlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, replace
from functools import partial
from hashlib import file_digest
from typing import Any, Final

import msgspec
import pyarrow as pa

from laminar.errors import ConfigError, InputError
from laminar.flow.connectors.folder_watcher import FolderWatcher
from laminar.flow.connectors.sources import Item, Source
from laminar.io.dialects.spark import with_calendar
from laminar.io.dialects.variant import unshredded
from laminar.io.hive import Keys, columns_of, keys_of, outer_keys, recorded_types
from laminar.io.input_options import CsvOptions, InputOptions
from laminar.io.location import below, is_uri
from laminar.io.memory_budget import STREAM_LIMIT_BYTES, divide
from laminar.io.read.dataset import split_of, unify
from laminar.io.read.discovery import find_sources
from laminar.io.read.file_facts import FileFacts
from laminar.io.read.footers import inspect
from laminar.io.read.inspection import check_report_path, inspect_all
from laminar.io.read.plan import Rules, SourceFormat, Split
from laminar.io.read.readers import Reader
from laminar.io.read.reconcile import reconcile
from laminar.io.read.sources import Kinds, SourceFile
from laminar.io.read.text.csv_hints import hints
from laminar.io.read.text.csv_types import DATE_ORDERS
from laminar.io.schema import selected
from laminar.redaction import without_secrets
from laminar.state.snapshot import Json
from laminar.storage.collapsed_uri import check_not_collapsed

_log = logging.getLogger(__name__)

LANES: Final = 64
"""Pieces are distributed over this many splits, which bounds the number of positions."""

BUDGET: Final = divide(STREAM_LIMIT_BYTES, 1)

_RULES_KEY: Final = "input rules"
_FIRST_RUN: Final[ContextVar[tuple[Json, Rules]]] = ContextVar(
    "first_run", default=(None, Rules.CURRENT)
)


@contextmanager
def as_first_run(facts: Json, *, legacy: bool) -> Iterator[None]:
    """Plan file sources by the rules of the run that recorded ``facts``.

    A ``legacy`` job was started by release 0.1; its positions and keys depend on that release's
    file order and types. This is a context, not an argument, so that it also reaches a file source
    to which a user's source delegates.
    """
    # A user's source may have nested the facts of the file source in its own.
    is_current = facts is None or f'"{_RULES_KEY}": {Rules.CURRENT.value}' in json.dumps(facts)
    rules = Rules.CURRENT if is_current else Rules.RELEASE_0_2
    token = _FIRST_RUN.set((facts, Rules.RELEASE_0_1 if legacy else rules))
    try:
        yield
    finally:
        _FIRST_RUN.reset(token)


@dataclass(frozen=True, slots=True)
class Files:
    """Files that do not change while the job runs."""

    inputs: tuple[str, ...]
    columns: tuple[str, ...] | None
    pieces: tuple[Split, ...] = ()
    schema: pa.Schema = pa.schema([])  # noqa: RUF009 - a value that never changes
    row_bytes: float = 1.0
    kind: str = "files"
    ordered: bool = True
    options: InputOptions = InputOptions()  # noqa: RUF009 - a value that never changes

    def planned(self) -> tuple[Source, Json]:
        """See :class:`~laminar.flow.connectors.sources.Source`."""
        options, kinds = self.options, Kinds(self.options.format)
        first, rules = _FIRST_RUN.get()
        earlier = list(first) if rules.legacy and isinstance(first, Mapping) else []
        sources = find_sources(self.inputs, kinds, rules=rules, earlier=earlier)
        by_name = {without_secrets(file.name): file for file in sources}
        if by_name.keys() == set(order := list(map(without_secrets, earlier))):
            sources = [by_name[name] for name in order]  # positions refer to this order
        check_report_path(options.bad_rows, (*self.inputs, *(file.name for file in sources)))
        facts = inspect_all(sources, partial(_inspect, options), options.bad_rows)
        facts = unify(facts, None, options.folder_types, self.columns or ())
        check_columns(self.columns, facts[0].schema, facts[0].source.name)
        schema, notes = reconcile(facts, options.select, memory_limit_bytes=STREAM_LIMIT_BYTES)
        for note in (*kinds.notes, *notes, *_notes(facts, schema)):
            _log.warning("%s", without_secrets(note))
        pieces = tuple(split_of(fact, [piece]) for fact in facts for piece in fact.pieces)
        row_bytes = max(fact.row_bytes for fact in facts)
        planned = replace(self, pieces=pieces, schema=schema, row_bytes=row_bytes)
        recorded = {without_secrets(fact.source.name): fact.fingerprint for fact in facts}
        return planned, recorded | _recorded(options, rules)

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


@dataclass(frozen=True, slots=True)
class Folder:
    """A folder to which files are added, by renaming them into it."""

    path: str
    columns: tuple[str, ...] | None
    kind: str = "folder"
    ordered: bool = True
    options: InputOptions = InputOptions()  # noqa: RUF009 - a value that never changes
    rules: Rules = Rules.CURRENT
    text_keys: tuple[str, ...] = ()
    """The partition columns that were text when the job first started; they stay text."""

    def planned(self) -> tuple[Source, Json]:
        """See :class:`~laminar.flow.connectors.sources.Source`."""
        if not os.path.isdir(self.path):
            raise InputError(f"{self.path}: not a folder")
        path, (facts, rules) = os.path.abspath(self.path), _FIRST_RUN.get()
        check_report_path(self.options.bad_rows, [path])
        if facts is None and not rules.legacy:
            text = _text_keys(FolderWatcher(path, self.options.format).poll())
        else:
            text = tuple(facts.get("text", ())) if isinstance(facts, Mapping) else ()
        more = _recorded(self.options, rules) | ({"text": text} if text else {})
        planned = replace(self, path=path, text_keys=text, rules=rules)
        return planned, {path: "folder", **more} if more else path

    def splits(self) -> Sequence[str]:
        """See :class:`~laminar.flow.connectors.sources.Source`."""
        return [str(lane) for lane in range(LANES)]

    def read(self, positions: Mapping[str, Json]) -> Iterator[Item | None]:
        """See :class:`~laminar.flow.connectors.sources.Source`.

        A position lists the completed files that still exist, and the offset in the current one.
        Completed files that are moved away are dropped from it.
        """
        done = {lane: dict((at or {}).get("done", {})) for lane, at in positions.items()}
        begun = {at["file"]: at for at in positions.values() if at and "file" in at}
        files = FolderWatcher(self.path, self.options.format)
        noted: set[str] = set()
        while True:
            changed = files.poll()
            for name in (name for name in begun if name not in files):
                raise InputError(f"{self.path}/{name}: moved away before it was fully read")
            fresh = False
            for name in dict.fromkeys([*begun, *changed]):  # a position holds one begun file
                lane, path = lane_of(name), os.path.join(self.path, name)
                if lane not in done or _is_read(path, name, done[lane]):
                    continue
                if name not in begun and not os.path.exists(path):
                    _log.warning("%s was moved away before it was read", path)
                    continue
                fresh = True
                fact = self._facts(name, files.file(name))
                notes = _notes([fact], fact.schema)
                for note in sorted(set(notes) - noted):
                    _log.warning("%s: %s", fact.source.name, note)
                noted = set(notes)
                before = {one: of for one, of in done[lane].items() if one in files and one != name}
                done[lane] = {**before, name: _version(fact.source.name)}
                for at, batch in self._read(fact, begun.pop(name, None)):
                    rest = {"done": done[lane]} if at is None else {**at, "done": before}
                    yield lane, rest, batch
            if not fresh:
                yield None

    def _facts(self, name: str, file: SourceFile) -> FileFacts:
        options = self.options
        outer = () if self.rules.legacy else outer_keys(self.path, is_file=False)
        file = replace(file, rules=self.rules, outer_keys=outer)
        report = options.bad_rows and below(options.bad_rows, f"{name}.jsonl")
        (fact,) = inspect_all([file], partial(_inspect, options), report, write_empty=False)
        # The order of day and month must not depend on which days one file happens to have.
        orders = DATE_ORDERS.values()
        fitting = tuple(of and tuple(it for it in of if it not in orders) for of in fact.fitting)
        keys = {key for key, _ in keys_of(name) if file.keys is None} - {*fact.schema.names}
        keys -= recorded_types(fact.schema).keys() if self.rules.current else set()
        types = dict.fromkeys(keys.intersection(self.text_keys), "text")
        types.update(options.folder_types)
        # Nor may a JSON field be a decimal in some files only.
        fact = replace(fact, fitting=fitting, precision=replace(fact.precision, digits={}))
        return unify([fact], None, types, self.columns or ())[0]

    def _read(self, fact: FileFacts, begun: Json) -> Iterator[tuple[Json, pa.RecordBatch]]:
        """The batches after a position in the file, each with its end position; None at EOF."""
        file = fact.source
        check_columns(self.columns, fact.schema, file.name)
        name = os.path.relpath(file.name, self.path)
        at = begun or {"file": name, "of": fact.fingerprint, "piece": 0, "rows": 0}
        if at["of"] != fact.fingerprint:
            raise InputError(
                f"{file.name}: changed since the last checkpoint, when it was partially read"
            )
        schema = unshredded(selected(fact.schema, self.options.select))
        reader = PieceReader(schema, self.columns, fact.row_bytes, self.options)
        held: tuple[Json, pa.RecordBatch] | None = None
        for number in range(at["piece"], len(fact.pieces)):
            rows = at["rows"] if number == at["piece"] else 0
            for batch in reader.read(split_of(fact, [fact.pieces[number]]), rows):
                if held is not None:
                    yield held
                rows += batch.num_rows
                held = ({**at, "piece": number, "rows": rows}, batch)
        if held is not None:
            yield None, held[1]


class PieceReader:
    """Reads pieces of files of one schema, from any row on."""

    def __init__(
        self,
        schema: pa.Schema,
        columns: Sequence[str] | None,
        row_bytes: float,
        options: InputOptions,
    ) -> None:
        schema = with_calendar(schema, julian=False)  # operators know no other calendar
        self._reader = Reader(schema, schema, row_bytes, BUDGET, columns=columns, options=options)

    def read(self, piece: Split, skip: int) -> Iterator[pa.RecordBatch]:
        """The rows of a piece after the first ``skip``."""
        for batch in self._reader.batches(piece):
            rest = batch.slice(min(skip, batch.num_rows))
            skip -= batch.num_rows - rest.num_rows
            if rest.num_rows:
                yield rest


def files(
    *inputs: str | os.PathLike[str],
    columns: Sequence[str] | None = None,
    input_format: SourceFormat | None = None,
    csv: CsvOptions = CsvOptions(),  # noqa: B008 - a value that never changes
    folder_types: Mapping[str, str] | None = None,
    bad_rows: str | os.PathLike[str] | None = None,
) -> Source:
    """Read files, folders, globs, URIs or tables once. They must not change until the job ends.

    ``columns`` are the columns to read. The other options are those of
    :func:`~laminar.run_shuffle`.
    """
    if not inputs:
        raise ConfigError("pass at least one input file, folder, glob or URI")
    options = _options(columns, input_format, csv, folder_types, bad_rows)
    return Files(tuple(map(_absolute, inputs)), _names(columns), options=options)


def folder(
    path: str | os.PathLike[str],
    *,
    columns: Sequence[str] | None = None,
    input_format: SourceFormat | None = None,
    csv: CsvOptions = CsvOptions(),  # noqa: B008 - a value that never changes
    folder_types: Mapping[str, str] | None = None,
    bad_rows: str | os.PathLike[str] | None = None,
) -> Source:
    """Read the files in a folder, and keep watching it for new ones.

    A file must appear atomically: write it under a name that begins with a dot, and rename it.
    The options are those of :func:`files`, but ``bad_rows`` is a folder, which gets one report for
    each file that has bad rows.
    """
    options = _options(columns, input_format, csv, folder_types, bad_rows)
    return Folder(os.path.abspath(os.fspath(path)), _names(columns), options=options)


def _options(
    columns: Sequence[str] | None,
    input_format: SourceFormat | None,
    csv: CsvOptions,
    folder_types: Mapping[str, str] | None,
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
        bad_rows=None if bad_rows is None else _absolute(bad_rows),
    )


def _inspect(options: InputOptions, file: SourceFile, **hooks: Any) -> FileFacts:
    return inspect(
        file,
        whole_csv=file.rules.current,  # a job that emits rows cannot restart with other types
        csv=options.csv,
        wanted=options.select,
        record_bytes_max=BUDGET.record_bytes,
        **hooks,
    )


def _notes(facts: Sequence[FileFacts], schema: pa.Schema) -> tuple[str, ...]:
    found = dict.fromkeys(note for fact in facts for note in fact.notes)
    return (*found, *hints([fact.options for fact in facts], schema))


def _text_keys(names: Iterable[str]) -> tuple[str, ...]:
    """The partition columns whose values in these files are text."""
    values: dict[str, list[tuple[str, Keys]]] = {}
    for name in names:
        for key, value in keys_of(name):
            if value is not None:
                values.setdefault(key, []).append((name, ((key, value),)))
    return tuple(key for key in values if columns_of(values[key]).types == [pa.string()])


def _recorded(options: InputOptions, rules: Rules) -> dict[str, Json]:
    """The rules and non-default options on which row positions or the types of keys depend."""
    csv, default = msgspec.to_builtins(options.csv), msgspec.to_builtins(CsvOptions())
    changed = {f"option csv.{name}": csv[name] for name in csv if csv[name] != default[name]}
    changed["option folder_types"] = options.folder_types
    changed[_RULES_KEY] = rules.current and rules.value
    return {name: value for name, value in changed.items() if value not in (False, {})}


def check_columns(columns: Sequence[str] | None, schema: pa.Schema, name: str) -> None:
    """Raise :class:`~laminar.errors.InputError` unless all ``columns`` are in ``schema``."""
    missing = [column for column in columns or () if column not in schema.names]
    if missing:
        known = ", ".join(schema.names)
        raise InputError(f"{name} has no column {missing[0]!r}; it has: {known}")


def lane_of(name: str) -> str:
    """The split that reads the file of this name."""
    return str(zlib.crc32(name.encode()) % LANES)


def _version(path: str) -> Json:
    """A file's size, modification time and content hash."""
    with open(path, "rb") as file:
        status = os.fstat(file.fileno())
        return [status.st_size, status.st_mtime_ns, file_digest(file, "sha256").hexdigest()[:16]]


def _is_read(path: str, name: str, done: dict[str, Json]) -> bool:
    """Whether a file has the content that was read as ``name``; updates its mtime in ``done``."""
    if name not in done:
        return False
    with suppress(FileNotFoundError):  # moved away since the folder was listed
        status = os.stat(path)
        if done[name][:2] != [status.st_size, status.st_mtime_ns]:
            version = _version(path)
            if version[-1] != done[name][-1]:
                return False
            done[name] = version
    return True


def _absolute(given: str | os.PathLike[str]) -> str:
    name = os.fspath(given)
    return name if is_uri(name) or name.startswith("iceberg:") else os.path.abspath(name)


def _names(columns: Sequence[str] | None) -> tuple[str, ...] | None:
    if isinstance(columns, str):
        raise ConfigError(f"columns must be a list of names; write [{columns!r}]")
    return None if columns is None else tuple(columns)
