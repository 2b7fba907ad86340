"""From what the user named to a list of files: folders, globs and URIs are expanded here."""

from __future__ import annotations

import fnmatch
import hashlib
import os
import stat
import threading
from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import Future
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import Final
from urllib.parse import quote

import pyarrow as pa
import pyarrow.fs as pafs

from laminar.errors import InputError
from laminar.io.hive import Keys
from laminar.io.location import below, is_uri
from laminar.io.naming import DELTA_LOG
from laminar.io.read.glob import WILDCARD, matching
from laminar.io.read.plan import SourceFormat
from laminar.storage.cloud.aws_settings import ENDPOINT, aws_settings
from laminar.storage.cloud.azure_account import SCHEMES as AZURE_SCHEMES
from laminar.storage.cloud.azure_account import arrow_options, azure_place

EXTENSIONS: Final[dict[str, SourceFormat]] = {
    ".parquet": "parquet",
    ".arrow": "arrow",
    ".feather": "arrow",
    ".ipc": "arrow",
    ".csv": "csv",
    ".tsv": "csv",
    ".jsonl": "json",
    ".ndjson": "json",
}

_KNOWN: Final = " ".join(EXTENSIONS)
KINDS_SHOWN_MAX: Final = 5

COMPRESSED: Final = (".gz", ".zst", ".bz2")
"""What may follow the extension of a text file."""

ICEBERG_METADATA: Final = ".metadata.json"
"""What names of files end with that say the same in an Iceberg table."""

FIRST_ANSWER_S: Final = 10.0
FIRST_RETRIES_S: Final = 5
"""Google's library knows why there is no answer, and says so once it has given up."""

S3_REASONS: Final = {
    "ACCESS_DENIED": "access denied, or no credentials: set AWS_PROFILE, or AWS_ACCESS_KEY_ID and "
    "AWS_SECRET_ACCESS_KEY, where the workers run",
    "NETWORK_CONNECTION": "no answer: check the network, and AWS_ENDPOINT_URL",
    "SLOW_DOWN": "the service is too busy",
    "UNKNOWN (HTTP status 400)": "refused: is the bucket in another region? set AWS_REGION",
    "UNKNOWN (HTTP status 301)": "refused: is the bucket in another region? set AWS_REGION",
}
"""What users can do about errors of S3, by what Arrow calls them."""

TAIL_BYTES: Final = 64 << 10
"""So much of a file's end is in its fingerprint."""


@dataclass(frozen=True, slots=True)
class SourceFile:
    """One input file: a local path or a URI, as a user would recognise it."""

    name: str
    format: SourceFormat
    size_bytes: int
    keys: Keys | None = None
    """The columns that a table says of all its rows, and not the file; None if its folders do."""
    schema: pa.Schema | None = None
    """Of the table that it is of, if that says so. A column that the file lacks is null."""


def reason(error: BaseException) -> str:
    """The first line of an error of Arrow or the operating system, without its noise."""
    if isinstance(error, OSError) and error.errno:
        return os.strerror(error.errno)
    text = str(error).partition(" error_info={")[0].strip() or type(error).__name__
    for kind, explanation in S3_REASONS.items():
        if f"AWS Error {kind}" in text:
            return explanation
    return text.splitlines()[0]


def locate(name: str) -> tuple[pafs.FileSystem, str]:
    """The file system and the path on it of a file's name.

    Raises :class:`~laminar.errors.InputError` for a URI that Arrow cannot open.
    """
    if not is_uri(name):
        return pafs.LocalFileSystem(), os.path.abspath(name)
    uri = _for_arrow(name)
    try:
        if name.partition("://")[0].lower() in AZURE_SCHEMES:
            place = azure_place(name)
            return pafs.AzureFileSystem(**arrow_options(place)), f"{place.container}/{place.path}"
        filesystem, path = pafs.FileSystem.from_uri(uri)
    except (pa.ArrowException, OSError, ValueError) as error:
        raise InputError(f"{name}: not a location Arrow can open: {reason(error)}") from error
    return filesystem, path


def _for_arrow(uri: str) -> str:
    """Arrow takes only ASCII without spaces, and does not know the endpoint of a profile."""
    settings = aws_settings(uri)
    if ENDPOINT in settings and "endpoint_override=" not in uri:
        scheme, _, host = settings[ENDPOINT].rpartition("://")
        uri += f"{'&' if '?' in uri else '?'}scheme={scheme or 'https'}&endpoint_override={host}"
    return quote(uri, safe="%/:?@&=+$,;!*'()[]")


def local_path(name: str) -> str | None:
    """The path of a file or folder on this machine; None for a URI of somewhere else."""
    if not is_uri(name):
        return name
    if not name.lower().startswith("file:"):
        return None
    return locate(name)[1]


def fingerprint(name: str) -> str:
    """Changes when a file is replaced or written to: its size, time, place, and last bytes.

    The last ones are the footer of Parquet and Arrow files, and count because the clock of a
    file system is coarse. Raises ``OSError`` when the file cannot be read.
    """
    filesystem, path = locate(name)
    info = filesystem.get_file_info(path)
    inode = os.stat(path).st_ino if isinstance(filesystem, pafs.LocalFileSystem) else None
    with filesystem.open_input_file(path) as file:
        size = file.size()
        file.seek(max(0, size - TAIL_BYTES))
        tail = hashlib.blake2b(file.read(), digest_size=8).hexdigest()
    return f"{size} {info.mtime_ns} {inode} {tail}"


class Kinds:
    """Tells the formats of files by their names, and remembers those of unknown kinds."""

    def __init__(self, otherwise: SourceFormat | None = None) -> None:
        self._otherwise = otherwise
        """The format of files whose names do not tell."""
        self._unknown: Counter[str] = Counter()

    def of(self, name: str) -> SourceFormat | None:
        """The format of a file of that name, if it is known."""
        return format_of(name) or self._otherwise

    def knows(self, name: str) -> bool:
        """Whether to read a file that was found."""
        if self.of(name) is None:
            self._unknown[PurePosixPath(name).suffix.lower()] += 1
        return self.of(name) is not None

    @property
    def notes(self) -> tuple[str, ...]:
        """What users may not expect."""
        if not self._unknown:
            return ()
        most_first = sorted(self._unknown.items(), key=lambda kind: (-kind[1], kind[0]))
        kinds = [
            f"{count:,} {kind or 'without an extension'}"
            for kind, count in most_first[:KINDS_SHOWN_MAX]
        ]
        more = ", …" if len(self._unknown) > KINDS_SHOWN_MAX else ""
        left = f"files of unknown kinds are left out: {', '.join(kinds)}{more}"
        return (f"{left} (--input-format says what they are)",)


def find_sources(inputs: Iterable[str], kinds: Kinds | None = None) -> list[SourceFile]:
    """All files the inputs name, each once, in the order of the inputs and sorted within one.

    Raises :class:`~laminar.errors.InputError` when an input does not exist or holds no file
    of a known format.
    """
    kinds = kinds or Kinds()
    found: dict[str, SourceFile] = {}
    for given in inputs:
        files = list(_expand_uri(given, kinds) if is_uri(given) else _expand_local(given, kinds))
        if not files:
            left = "".join(f"; {note}" for note in kinds.notes)
            raise InputError(f"{given}: no input file there (looked for {_KNOWN}){left}")
        for file in files:
            found.setdefault(_identity(file.name), file)
    return list(found.values())


def _identity(name: str) -> str:
    return name if is_uri(name) else os.path.realpath(name)


def format_of(name: str) -> SourceFormat | None:
    """The format of a file of that name; None when it is of no known one."""
    root, last = os.path.splitext(name.lower())
    if last not in COMPRESSED:
        return EXTENSIONS.get(last)
    kind = EXTENSIONS.get(os.path.splitext(root)[1])
    return kind if kind in ("csv", "json") else None


def _named_file(name: str, path: str, size_bytes: int, kinds: Kinds) -> SourceFile:
    kind = kinds.of(path)
    if kind is None:
        raise InputError(
            f"{name}: unknown kind of file (known are {_KNOWN}): say what it is with --input-format"
        )
    try:
        name.encode()
    except UnicodeEncodeError as error:
        raise InputError(
            f"{os.fsencode(name)!r}: the name is not UTF-8, and Arrow opens no other: rename it"
        ) from error
    return SourceFile(name, kind, size_bytes)


def _is_hidden(name: str) -> bool:
    return name.startswith((".", "_"))


def _iceberg_table(metadata: str) -> InputError:
    table = metadata.rpartition("/metadata")[0]
    return InputError(
        f"{table} is an Iceberg table, and its folder also has files with rows that were deleted: "
        "load it from its catalog, and use "
        "laminar.run_shuffle(table.scan().to_arrow_batch_reader(), …)"
    )


def _delta_files(table: str) -> Iterator[SourceFile]:
    from laminar.io.read.delta_input import delta_files  # needs an extra

    return delta_files(table)


def _expand_local(given: str, kinds: Kinds) -> Iterator[SourceFile]:
    if not os.path.lexists(given) and WILDCARD.search(given):
        try:
            matches = matching(given)
        except OSError as error:
            raise InputError(f"{error.filename}: {reason(error)}") from error
        for match in matches:
            if os.path.isdir(match):
                yield from walk(match, kinds)
            elif kinds.knows(match):
                yield _named_file(match, match, _local_size(match), kinds)
        return
    if os.path.isdir(given):
        yield from walk(given, kinds)
        return
    yield _named_file(given, given, _local_size(given), kinds)


def _local_size(path: str) -> int:
    try:
        status = os.stat(path)
    except OSError as error:
        raise InputError(f"{path}: {reason(error)}") from error
    if not stat.S_ISREG(status.st_mode):  # a pipe can be read once, and might wait for ever
        raise InputError(f"{path}: not a regular file")
    return status.st_size


def _is_iceberg_metadata(folder: str, name: str) -> bool:
    return name.endswith(ICEBERG_METADATA) and os.path.basename(folder) == "metadata"


def walk(folder: str, kinds: Kinds) -> Iterator[SourceFile]:
    """The files in a local folder and below it, but for hidden ones; there may be none."""

    def refuse(error: OSError) -> None:
        raise InputError(f"{error.filename}: {reason(error)}") from error

    for where, folders, files in os.walk(folder, onerror=refuse, followlinks=True):
        if DELTA_LOG in folders:
            yield from _delta_files(where)
            folders.clear()
            continue
        if any(_is_iceberg_metadata(where, name) for name in files):
            raise _iceberg_table(where)
        folders[:] = sorted(name for name in folders if not _is_hidden(name))
        for name in sorted(files):
            path = os.path.join(where, name)
            if not _is_hidden(name) and kinds.knows(name):
                yield _named_file(path, path, _local_size(path), kinds)


def _expand_uri(given: str, kinds: Kinds) -> Iterator[SourceFile]:
    scheme, _, rest = given.partition("://")
    rest, question, query = rest.partition("?") if scheme != "file" else (rest, "", "")
    wildcard = WILDCARD.search(rest)
    base = rest if wildcard is None else rest[: wildcard.start()].rpartition("/")[0] or "/"
    folder = f"{scheme}://{base}{question}{query}"
    try:
        filesystem, info = _first_look(folder)
        root = info.path
        if info.type == pafs.FileType.NotFound:
            raise InputError(f"{given}: not found")
        if info.type == pafs.FileType.File:
            yield _named_file(given, root, info.size, kinds)
            return
        listed = filesystem.get_file_info(pafs.FileSelector(root, recursive=True))
    except TimeoutError as error:
        raise InputError(
            f"{given}: no answer within {FIRST_ANSWER_S:g} s: check the network and the address"
        ) from error
    except (pa.ArrowException, OSError) as error:
        raise InputError(f"{given}: {reason(error)}") from error
    pattern = None if wildcard is None else rest[len(base) :].strip("/")
    tables = [
        entry.path.rpartition("/")[0]
        for entry in listed
        if pattern is None and entry.base_name == DELTA_LOG
    ]
    for table in tables:
        yield from _delta_files(below(folder, table.removeprefix(root).strip("/")))
    for entry in sorted(listed, key=lambda entry: entry.path):
        relative = PurePosixPath(entry.path).relative_to(PurePosixPath(root))
        if entry.type != pafs.FileType.File or any(
            entry.path.startswith(f"{table}/") for table in tables
        ):
            continue
        if pattern is None and any(_is_hidden(part) for part in relative.parts):
            continue
        if pattern is not None and not _matches(relative, PurePosixPath(pattern)):
            continue
        if pattern is None and _is_iceberg_metadata(*os.path.split(entry.path)):
            raise _iceberg_table(entry.path)
        if kinds.knows(entry.path):
            yield _named_file(below(folder, str(relative)), entry.path, entry.size, kinds)


def _first_look(uri: str) -> tuple[pafs.FileSystem, pafs.FileInfo]:
    """Find out whether a storage is there at all, and what it has at a URI.

    The libraries that Arrow uses would try for many minutes, and say nothing. Raises
    ``TimeoutError``; the thread that still waits then keeps nobody from leaving.
    """
    if uri.startswith(("gs:", "gcs:")) and "retry_limit_seconds=" not in uri:
        uri += f"{'&' if '?' in uri else '?'}retry_limit_seconds={FIRST_RETRIES_S}"
    answer: Future[tuple[pafs.FileSystem, pafs.FileInfo]] = Future()

    def look() -> None:
        try:
            filesystem, path = locate(uri)
            answer.set_result((filesystem, filesystem.get_file_info(path)))
        except Exception as error:  # noqa: BLE001 - raised by result()
            answer.set_exception(error)

    threading.Thread(target=look, daemon=True).start()
    return answer.result(FIRST_ANSWER_S)


def _matches(path: PurePosixPath, pattern: PurePosixPath) -> bool:
    """Like a shell: ``*`` stays within one folder, ``**`` crosses folders."""
    return _match_parts(list(path.parts), list(pattern.parts))


def _match_parts(path: list[str], pattern: list[str]) -> bool:
    if not pattern:
        return not path
    head, rest = pattern[0], pattern[1:]
    if head == "**":
        return any(_match_parts(path[skip:], rest) for skip in range(len(path) + 1))
    return bool(path) and fnmatch.fnmatchcase(path[0], head) and _match_parts(path[1:], rest)
