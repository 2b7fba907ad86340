"""File discovery: one traversal for folders, globs and URIs.

Invariant: at or below a folder with a commit log, only the files of its current version exist,
however the traversal got there. Any other file that may have rows is read once, or refused.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field, replace
from functools import cache, partial
from pathlib import PurePosixPath
from typing import Final
from urllib.parse import unquote

from laminar.errors import InputError
from laminar.io.hive import outer_keys
from laminar.io.location import below, shown_name
from laminar.io.naming import DELTA_LOG, natural_key
from laminar.io.read.access.input_file import InputFile
from laminar.io.read.globs import WILDCARD, is_hidden, leads_back, matches_of
from laminar.io.read.listing import (
    Entry,
    FixedListing,
    Listing,
    LocalListing,
    list_with_parents,
    remote_names,
)
from laminar.io.read.plan import Rules
from laminar.io.read.repeated_files import each_once
from laminar.io.read.sources import (
    EXTENSIONS,
    Kinds,
    SourceFile,
    canonical_name,
    local_path,
    locate,
    reason,
    unknown_format,
)
from laminar.io.read.tables import iceberg_versions, spark_sink
from laminar.io.read.tables.opening import guarded, open_version
from laminar.io.read.tables.versions import TableKind, TableVersion
from laminar.support.paths import is_uri
from laminar.support.redaction import without_secrets

ICEBERG_METADATA: Final = ".metadata.json"
FILE_LOGS: Final = (spark_sink.LOG, ".hoodie", ".hoodie_partition_metadata")
"""What shows that Spark Structured Streaming or Hudi decides which files below a folder count."""

_KNOWN: Final = " ".join(EXTENSIONS)


def find_sources(
    inputs: Iterable[str],
    kinds: Kinds | None = None,
    *,
    rules: Rules = Rules.CURRENT,
    earlier: Iterable[str] = (),
    grouped: bool = False,
) -> list[SourceFile]:
    """The files of all inputs, each once: input by input, and in natural order within one.

    The ``rules`` of release 0.1 keep its order, which stored positions refer to. That release hid
    other names, so the ``earlier`` files of the resumed run decide where the rules differ. Raises
    :class:`~laminar.errors.InputError` if an input does not exist or has no readable file.

    If ``grouped``, a table that is the only input may give groups; see :func:`ungrouped`.
    """
    kinds = kinds or Kinds()
    search = _Search(kinds, rules, earlier if rules.legacy else ())
    inputs = list(inputs)
    if grouped and len(inputs) == 1 and not WILDCARD.search(inputs[0].partition("?")[0]):
        search.groups_root = rules.since_0_4
    return each_once(search.expand_all(inputs), kinds.notes)


def ungrouped(groups: Sequence[SourceFile]) -> list[SourceFile]:
    """The files that some groups of one table stand for, each once."""
    if (group := groups[0].group) is None:
        raise ValueError(f"{groups[0].name} is not a group")
    members = guarded("Iceberg", group.version, partial(group.load, [file.name for file in groups]))
    return list({file.name: file for file in members}.values())


def in_order(files: Iterable[SourceFile]) -> list[SourceFile]:
    """The files of one input, in the order of :func:`find_sources`."""
    return sorted(files, key=lambda file: _file_order(file.name))


def plain_file(path: str, kinds: Kinds) -> SourceFile:
    """A local file outside any table. Raises :class:`~laminar.errors.InputError`."""
    try:
        return _Search(kinds).file(_LOCAL, path)
    except OSError as error:
        raise InputError(f"{path}: {reason(error)}") from error


def table_at(folder: str) -> tuple[TableKind, str] | None:
    """The kind and name of the table whose root is a folder or a URI, or is above it."""
    search = _Search(Kinds())
    if not is_uri(folder):
        return search.table_above(_LOCAL, folder) or search.table_in(_LOCAL, folder)
    try:
        place, path = _unlisted(folder)
        return search.table_in(place, path) or search.table_above(place, path)
    except OSError as error:
        raise InputError(f"{folder}: {reason(error)}") from error


def file_log_at(folder: str) -> str | None:
    """Which of the ``FILE_LOGS`` is in or above a folder or a URI."""
    try:
        place, path = _unlisted(folder) if is_uri(folder) else (_LOCAL, os.path.realpath(folder))
        found = _Search(Kinds()).file_log(place, path)
    except OSError as error:
        raise InputError(f"{folder}: {reason(error)}") from error
    return found and found[1]


def _unlisted(uri: str) -> tuple[_Place, str]:
    """Only the folders of a log are listed, which happens above the root of a place."""
    path = locate(uri)[1].rstrip("/")
    return _Place(FixedListing(()), partial(_uri_of, uri, path), f"{path}/_"), path


def is_in_table(folder: str) -> bool:
    """Whether a local folder is the root of a table, or inside one."""
    return _Search(Kinds()).table_above(_LOCAL, os.path.join(folder, "_")) is not None


def _file_order(name: str) -> tuple[object, ...]:
    """A sort key that compares numbers by value, and puts a folder's files before its folders."""
    parts = (unquote(name.partition("?")[0]) if is_uri(name) else name).split("/")
    return tuple((depth < len(parts), natural_key(part)) for depth, part in enumerate(parts, 1))


@dataclass(frozen=True, slots=True)
class _Place:
    """Where a traversal runs."""

    listing: Listing
    name_of: Callable[[str], str]
    """The name of a path as users write it."""
    root: str | None = None
    """The root of a remote listing. Only the folders above it need further requests."""
    above: Mapping[str, Future[list[str]]] = field(default_factory=dict)
    """Listings of the folders above ``root``, made concurrently with the listing of ``root``."""


_LOCAL: Final = _Place(LocalListing(), str)


class _Search:
    """Expands inputs. Each table is opened once, so all inputs see the same version of it."""

    def __init__(
        self, kinds: Kinds, rules: Rules = Rules.CURRENT, earlier: Iterable[str] = ()
    ) -> None:
        paths = map(_as_path, earlier)
        self._earlier = {place for path in paths for place in (path, *path.parents)}
        self.notes: list[str] = []
        self._kinds, self._rules = kinds, rules
        self._table_kinds: dict[str, TableKind | None] = {}
        self._versions: dict[str, str] = {}
        """The metadata file that stands for each Iceberg table, unless its hint does."""
        self._opened = cache(open_version)
        self._by_table: dict[Hashable, TableVersion] = {}
        self._file_logs: dict[str, tuple[str, str] | None] = {}
        self._committed: dict[str, spark_sink.CommittedFiles] = {}
        self._real = cache(os.path.realpath)
        self._files: dict[TableVersion, list[SourceFile]] = {}
        self._table_index = cache(self._index)
        self.groups_root = False

    def expand_all(self, inputs: Sequence[str]) -> list[SourceFile]:
        files = []
        for given in inputs:
            if not (found := self._expand(given)):
                left = "".join(f"; {note}" for note in (*sorted(self._kinds.notes), *self.notes))
                raise InputError(f"{given}: no input files found (looked for {_KNOWN}){left}")
            files += found
        return files

    def _iceberg_tables(self, given: str) -> list[str]:
        if given.startswith("iceberg:") or not WILDCARD.search(given.partition("?")[0]):
            return [given]
        place, path, pattern = _start_of(given)
        return sorted(map(place.name_of, matches_of(place.listing, lambda _: False, path, pattern)))

    def _version(self, kind: TableKind, table: str) -> TableVersion:
        opened = self._opened(kind, table)
        known = self._by_table.setdefault(opened.identity, opened)
        if known.label != opened.label:  # an earlier one may have rows that were deleted since
            raise InputError(
                f"the inputs have two versions of the table {shown_name(table)}, {known.label} and "
                f"{opened.label}: name only one"
            )
        return known

    def _table_files(
        self, kind: TableKind, table: str, *, is_root: bool = False
    ) -> list[SourceFile]:
        if (version := self._version(kind, table)) not in self._files:
            files = version.grouped_files if is_root and self.groups_root else version.files
            self._files[version] = guarded(kind, table, files)
        return self._files[version]

    def _expand(self, given: str) -> list[SourceFile]:
        self.notes = []
        base = given
        try:
            if _names_iceberg(given):
                files = []
                for table in self._iceberg_tables(given):
                    files += self._table_files("Iceberg", table, is_root=True)
            else:
                place, path, pattern = _start_of(given)
                base = place.name_of(path)
                files = list(self._start(place, path, pattern))
        except OSError as error:
            raise InputError(f"{error.filename or given}: {reason(error)}") from error
        if not self._rules.legacy:
            outer = outer_keys(base, is_file=any(file.name == base for file in files))
            files = in_order(files)
            if not outer and self._rules.since_0_4:
                return files
            return [replace(file, outer_keys=outer, rules=self._rules) for file in files]
        if is_uri(given):  # the files of tables come first, and keep their order
            files.sort(key=lambda file: "" if file.schema else unquote(file.name))
        return [replace(file, rules=self._rules) for file in files]

    def _start(self, place: _Place, path: str, pattern: Sequence[str]) -> Iterator[SourceFile]:
        entry = place.listing.entry(path)
        if not pattern and not (entry and entry.is_folder):
            if entry is None and isinstance(place.listing, FixedListing):
                return
            self.file(place, path)  # a file that is named explicitly must be readable
        elif entry is None:
            return
        was_read = partial(self._was_read, place)
        matches = matches_of(place.listing, was_read, path, pattern) if pattern else [path]
        any_format = bool(pattern) and pattern[-1].endswith("*") and self._rules.since_0_8
        for match in sorted(set(matches)):
            if found := place.listing.entry(match):
                yield from self._visit(place, match, found, inside=True, any_format=any_format)

    def _visit(
        self,
        place: _Place,
        path: str,
        entry: Entry,
        *,
        inside: bool = False,
        any_format: bool = False,
    ) -> Iterator[SourceFile]:
        """The files at or below a path, which may be ``inside`` a table if it was not walked to.

        A file that was chosen by an extension other than Parquet's is no part of a table.
        """
        could_be_data = any_format or entry.is_folder or self._kinds.of(path) in ("parquet", None)
        if could_be_data and (inside or entry.is_link) and (table := self.table_above(place, path)):
            yield from self._live_files(place, path, *table)
            return
        if not entry.is_folder:
            if self._is_input(place, path):
                yield self.file(place, path)
            return
        entries = place.listing.entries(path)
        if table := self.table_in(place, path, entries):
            yield from self._table_files(*table, is_root=inside)
            return
        for name in sorted(entries, key=lambda name: (entries[name].is_folder, name)):
            child = os.path.join(path, name)
            if not self._skips(place, child, name) and not leads_back(child, entries[name]):
                yield from self._visit(place, child, entries[name])

    def _is_input(self, place: _Place, path: str) -> bool:
        """Whether a file outside any Delta or Iceberg table must be read, or else refused."""
        kind = self._kinds.of(path)
        if not self._rules.since_0_8:
            return kind is not None
        if not (self._kinds.may_have_rows(path) and (kind or place.listing.size(path))):
            return False
        folder, name = os.path.split(path)
        folder = self._real(folder) if place.root is None else folder
        if (found := self.file_log(place, folder)) is None:
            return True
        root, log = found
        named = _LOCAL if place.root is None else place
        where = below(named.name_of(root), log)
        if log != spark_sink.LOG:
            raise InputError(
                f"{where} belongs to a Hudi table, and only Hudi knows which files are current: "
                "export the rows with Hudi, for example to Parquet"
            )
        if where not in self._committed:
            self._committed[where] = spark_sink.CommittedFiles(where, _names_in(named, root, log))
        self.notes = [f"only the files that {where} lists are read"]
        return os.path.join(folder, name)[len(root) :].lstrip("/") in self._committed[where]

    def file_log(self, place: _Place, folder: str) -> tuple[str, str] | None:
        """The nearest folder at or above ``folder`` that has one of the ``FILE_LOGS``, and which.

        Above a remote listing, each folder takes requests, so only ``key=value`` folders lead on.
        """
        name = folder if place.root is None else place.name_of(folder)
        if name not in self._file_logs:
            parent, own = os.path.split(folder)
            is_listed = place.root is None or len(folder) >= len(place.root)
            if is_listed:
                logs = [log for log in FILE_LOGS if place.listing.entry(os.path.join(folder, log))]
            else:
                logs = [log for log in FILE_LOGS[:2] if _names_in(place, folder, log)]
            found = (folder, logs[0]) if logs else None
            leads_on = "=" in own or place.root is None or len(folder) > len(place.root)
            if leads_on and not found and parent not in ("", folder):
                found = self.file_log(place, parent)
            self._file_logs[name] = found
        return self._file_logs[name]

    def _was_read(self, place: _Place, path: str) -> bool:
        """Whether the resumed run of release 0.1 had a file at or below a path."""
        return bool(self._earlier) and _as_path(place.name_of(path)) in self._earlier

    def _skips(self, place: _Place, path: str, name: str) -> bool:
        """Whether to skip an entry of a folder."""
        if not self._earlier or is_hidden(name) == name.startswith((".", "_")):
            return is_hidden(name)
        if self._was_read(place, path):
            return False
        if not is_hidden(name):
            self._kinds.notes.add(
                "names like '_day=1' are skipped, as in the job's first run with Laminar 0.1: "
                "restart the job to read them"
            )
        return True

    def file(self, place: _Place, path: str) -> SourceFile:
        """Raises :class:`~laminar.errors.InputError` if it cannot be an input."""
        name, size, kind = place.name_of(path), place.listing.size(path), self._kinds.of(path)
        if kind is None:
            raise unknown_format(name, "a glob")
        try:
            name.encode()
        except UnicodeEncodeError as error:
            raise InputError(
                f"{os.fsencode(name)!r}: the name is not UTF-8, which Arrow requires: rename it"
            ) from error
        tags = place.listing.tags if isinstance(place.listing, FixedListing) else {}
        return SourceFile(name, kind, size, tag=tags.get(path, ""))

    def table_in(
        self, place: _Place, path: str, names: Iterable[str] = (DELTA_LOG, "metadata")
    ) -> tuple[TableKind, str] | None:
        """The kind and name of the table whose root is a folder with these ``names``."""
        kind, root = self._table_kind(place, path, names), place.name_of(path) or "."
        return kind and (kind, self._versions.get(root, root))

    def table_above(self, place: _Place, path: str) -> tuple[TableKind, str] | None:
        """The kind and name of the innermost table whose root is above a path."""
        local = place.root is None
        folder = os.path.realpath(path) if local else path
        if place.listing.entry(os.path.join(path, DELTA_LOG)):
            return None
        while (parent := os.path.dirname(folder)) not in ("", folder):
            folder, name = parent, parent if local else place.name_of(parent)
            if name not in self._table_kinds:
                listed = place.root is not None and len(folder) >= len(place.root)
                names = place.listing.entries(folder) if listed else (DELTA_LOG, "metadata")
                named = _LOCAL if local else place
                self._table_kinds[name] = self._table_kind(named, folder, names)
            if kind := self._table_kinds[name]:
                return kind, self._versions.get(name, name)
        return None

    def _table_kind(
        self, place: _Place, folder: str, candidates: Iterable[str]
    ) -> TableKind | None:
        """``Delta`` or ``Iceberg`` for the root of a table that has one of the ``candidates``."""
        names = partial(_names_in, place, folder)
        if DELTA_LOG in candidates and names(DELTA_LOG):
            return "Delta"
        metadata = names("metadata") if "metadata" in candidates else []
        if not iceberg_versions.is_table(metadata):
            return None
        root, hint = place.name_of(folder) or ".", None
        if iceberg_versions.HINT in metadata:
            if not self._rules.since_0_3:
                return "Iceberg"
            file = InputFile(below(root, f"metadata/{iceberg_versions.HINT}"))
            hint = file.last(iceberg_versions.HINT_BYTES_MAX).decode(errors="replace")
        version = iceberg_versions.current(shown_name(root), metadata, hint)
        self._versions[root] = below(root, f"metadata/{version}")
        return "Iceberg"

    def _live_files(
        self, place: _Place, path: str, kind: TableKind, table: str
    ) -> Iterator[SourceFile]:
        self.notes = [f"only current files of the {kind} table {table} are read"]
        name = place.name_of(path)
        start = canonical_name(name)
        for where, file in self._table_index(kind, table).get(start, ()):
            rest = where.removeprefix(start).lstrip("/")
            yield replace(file, name=below(name, rest) if rest else name)
        is_folder = (place.listing.entry(path) or Entry(False)).is_folder
        if is_folder and (files := self._table_files(kind, table))[0].is_empty_table:
            yield files[0]

    def _index(self, kind: TableKind, table: str) -> dict[str, list[tuple[str, SourceFile]]]:
        """A table's files with their paths, under each path and all folders above it."""
        index: dict[str, list[tuple[str, SourceFile]]] = {}
        files = (source for source in self._table_files(kind, table) if not source.is_empty_table)
        for file in sorted(files, key=lambda file: file.name):
            path = PurePosixPath(canonical_name(file.name))
            for start in (path, *path.parents):
                index.setdefault(str(start), []).append((str(path), file))
        return index


def _names_in(place: _Place, parent: str, name: str) -> Collection[str]:
    """The names in a folder; none if it is missing or credentials only cover another prefix."""
    folder = os.path.join(parent, name)
    if place.root is None:
        unrelated = name != DELTA_LOG and not os.access(folder, os.R_OK)
        return os.listdir(folder) if os.path.isdir(folder) and not unrelated else []
    if len(parent) >= len(place.root):
        return place.listing.entries(folder).keys()
    if started := place.above.get(folder):
        return started.result()
    return remote_names(place.name_of(parent), folder)


def _names_iceberg(given: str) -> bool:
    return given.startswith("iceberg:") or given.partition("?")[0].endswith(ICEBERG_METADATA)


def _as_path(name: str) -> PurePosixPath:
    name = without_secrets(name)
    return PurePosixPath(unquote(name.partition("?")[0]) if is_uri(name) else name)


def _start_of(given: str) -> tuple[_Place, str, Sequence[str]]:
    """Where an input is, its path up to the first wildcard, and the rest."""
    if is_uri(given):
        return _uri_start(given)
    if os.path.lexists(given) or not WILDCARD.search(given):
        return _LOCAL, given, ()
    parts = PurePosixPath(given).parts
    fixed = next(index for index, part in enumerate(parts) if WILDCARD.search(part))
    return _LOCAL, os.path.join("", *parts[:fixed]), parts[fixed:]


def _uri_start(given: str) -> tuple[_Place, str, Sequence[str]]:
    scheme, _, rest = given.partition("://")
    rest, question, query = rest.partition("?") if scheme != "file" else (rest, "", "")
    wildcard = WILDCARD.search(rest)
    base = rest if wildcard is None else rest[: wildcard.start()].rpartition("/")[0] or "/"
    uri = f"{scheme}://{base}{question}{query}"
    listing: Listing = LocalListing()
    above: dict[str, Future[list[str]]] = {}
    if (root := local_path(uri)) is None:
        root, listing, above = list_with_parents(uri, given, canonical_name(uri))
    elif not os.path.lexists(root):
        raise InputError(f"{given}: not found")
    pattern = [unquote(part) for part in rest[len(base) :].split("/") if part]
    listed = root if isinstance(listing, FixedListing) else None
    return _Place(listing, partial(_uri_of, uri, root), listed, above), root, pattern


def _uri_of(uri: str, root: str, path: str) -> str:
    """The URI of ``path``, which is above or below ``root``, the path of ``uri``."""
    if len(path) >= len(root):
        return uri if path == root else below(uri, path.removeprefix(root).lstrip("/"))
    scheme, _, rest = uri.partition("://")
    base, question, query = rest.partition("?") if scheme != "file" else (rest, "", "")
    parent = base.rstrip("/").rsplit("/", root.count("/") - path.count("/"))[0]
    return f"{scheme}://{parent}{question}{query}"
