"""Input files: their names, formats and file systems."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, TypeAlias, TypeVar
from urllib.parse import SplitResult, quote, unquote, urlsplit

import pyarrow as pa
import pyarrow.fs as pafs

from laminar.errors import InputError
from laminar.io.hive import Keys, keys_of
from laminar.io.naming import BLOCK, STAGED
from laminar.io.read.plan import Rules, SourceFormat
from laminar.storage.cloud.azure_account import AZURE_SCHEMES
from laminar.storage.cloud.clients import ALIASES, arrow_filesystem
from laminar.storage.cloud.failures import by_words, with_remedy
from laminar.storage.cloud.retries import with_retries
from laminar.support.option_names import spell
from laminar.support.paths import absolute_path, is_uri
from laminar.support.redaction import with_escaped_password

T = TypeVar("T")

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

COMPRESSED: Final = (".gz", ".zst", ".bz2")
"""What may follow the extension of a text file."""

_NO_DATA: Final = re.compile(
    r"(readme|licen[cs]e|copying|notice|changelog|citation\.cff|makefile"
    r"|success|done|ready|manifest|(check|md5|sha\d+)sums?)(\.txt)?"
    r"|dataset_infos?\.json|thumbs\.db|desktop\.ini|~\$.*|.*_\$folder\$"
    r"|.*\.(crc|md5|sha\d+|sig|success|done|ready|ok|lock"
    r"|md|rst|html|pdf|png|jpe?g|svg|py|ipynb|sh|sql|toml|ya?ml)",
    re.IGNORECASE,
)
"""The names of documents, markers, checksums and programs. Any other file may have rows."""

_UNFINISHED: Final = (".tmp", ".temp", ".part", ".partial", ".filepart", ".crdownload", STAGED)

S3_REASONS: Final = {
    "ACCESS_DENIED": "access denied, or no credentials: set AWS_PROFILE, or AWS_ACCESS_KEY_ID and "
    "AWS_SECRET_ACCESS_KEY, where the workers run",
    "INVALID_ACCESS_KEY_ID": "unknown access key: check AWS_PROFILE or AWS_ACCESS_KEY_ID",
    "SIGNATURE_DOES_NOT_MATCH": "access denied: the secret key is wrong",
    "NETWORK_CONNECTION": "no response: check the network and AWS_ENDPOINT_URL",
    "SLOW_DOWN": "the service is too busy",
    "SERVICE_UNAVAILABLE": "the service is too busy",
    "UNKNOWN (HTTP status 400)": "refused: is the bucket in another region? set AWS_REGION",
    "UNKNOWN (HTTP status 301)": "refused: is the bucket in another region? set AWS_REGION",
}
"""Remedies for S3 errors, by Arrow's name for the error."""


@dataclass(frozen=True, slots=True)
class FieldIdentity:
    """How to recognise a table's field in data files, where it may have another name."""

    name: str
    id: int | None
    stored_names: tuple[str, ...]
    """Used if the table or the file has no field ids."""
    children: tuple[FieldIdentity, ...]
    has_default: bool = False


Ranges: TypeAlias = Mapping[str, tuple[Any, Any, bool]]
"""By column: a lower bound, an upper bound, and whether there may be nulls. None is unknown."""


@dataclass(frozen=True, slots=True)
class Deletes:
    """The delete files that apply to a data file. They are only read if that file is."""

    names: tuple[str, ...]
    load: Callable[[SourceFile], bytes] = field(compare=False)
    """Gives :attr:`SourceFile.deleted`."""


@dataclass(frozen=True, slots=True)
class FileGroup:
    """The files of an Iceberg manifest, which is only read if any of them may be needed."""

    version: str
    count: int
    load: Callable[[Collection[str]], list[SourceFile]] = field(compare=False)
    """Gives the files of the groups with these names, of the same table."""


@dataclass(frozen=True, slots=True)
class SourceFile:
    """One input file: a local path or a URI, as a user would recognise it."""

    name: str
    format: SourceFormat
    size_bytes: int
    keys: Keys | None = None
    """Partition values from the table's metadata; None if they come from the file's folders."""
    schema: pa.Schema | None = None
    """The schema of the file's table, if any. A column that the file lacks is null."""
    fields: tuple[FieldIdentity, ...] = ()
    """The table's columns, unless they are matched by name."""
    deleted: bytes = b""
    """See :attr:`~laminar.io.read.plan.TableScan.deleted`."""
    fills: tuple[tuple[str, Any], ...] = ()
    """Values of the table's columns in case the file lacks them."""
    outer_keys: Keys = ()
    """See :func:`~laminar.io.hive.outer_keys`."""
    rules: Rules = Rules.CURRENT
    deletes: Deletes | None = None
    statistics: Callable[[Collection[str]], Ranges] | None = field(default=None, compare=False)
    """What the table's log records of some columns."""
    is_empty_table: bool = False
    """Whether this source stands for a table without files, which only has a schema."""
    tag: str = field(default="", compare=False)
    """The entity tag of an object, if the listing has given one."""
    group: FileGroup | None = None
    """Set if this stands for several files, to all of which ``statistics`` apply."""
    may_grow: bool = False
    """Set for a local text file of which only the first ``size_bytes`` are read."""

    @property
    def partition_values(self) -> Keys:
        """The file's partition values, from its table's log or else from its folders."""
        return keys_of(self.name) if self.keys is None else self.keys


def reason(error: BaseException) -> str:
    """The first line of an error of Arrow or the operating system, without its noise."""
    if isinstance(error, OSError) and error.errno:
        return with_remedy(os.strerror(error.errno), error)
    text = str(error).partition(" error_info={")[0].strip() or type(error).__name__
    for kind, explanation in S3_REASONS.items():
        if f"AWS Error {kind}" in text:
            return explanation
    if "Debug source:" in text and (failure := by_words(OSError(text))):  # from obstore
        return with_remedy(failure.value, error)
    return with_remedy(text.splitlines()[0], error)


def locate(name: str) -> tuple[pafs.FileSystem, str]:
    """The file system and the path on it of a file's name; see ``clients.arrow_filesystem``.

    Raises :class:`~laminar.errors.InputError` for a URI that Arrow cannot open.
    """
    if not is_uri(name):
        return pafs.LocalFileSystem(), absolute_path(name)
    try:
        return arrow_filesystem(name)
    except (pa.ArrowException, OSError, ValueError) as error:
        if "AWS Error" in str(error):  # from the request for the bucket's region
            raise
        raise InputError(f"{name}: invalid or unsupported URI: {reason(error)}") from error


def on_filesystem(name: str, request: Callable[[Any, str], T]) -> T:
    """Call the idempotent ``request`` with what :func:`locate` returns, and retry it if need be."""
    return with_retries(name, lambda: request(*locate(name)))


def plain_name(location: str) -> str:
    """The input name of a location in a table's metadata, which is not percent-encoded."""
    if location.startswith("file:"):
        return "/" + location.removeprefix("file:").lstrip("/")
    return quote(location, safe="/:@=") if is_uri(location) else location


def with_access_of(table: str, name: str) -> str:
    """``name``, a location in the metadata of ``table``, with the table's credentials and options.

    They apply only within one service, and on Azure only within one account.
    """
    if not (is_uri(table) and is_uri(name)):
        return name
    given, file = urlsplit(with_escaped_password(table)), urlsplit(name)
    if _service(given) != _service(file):
        return name
    if given.password is not None:
        user = file.username or given.username  # on Azure, the container
        file = file._replace(netloc=f"{user}:{given.password}@{file.netloc.rpartition('@')[2]}")
    return file._replace(query=given.query).geturl()


def _service(uri: SplitResult) -> tuple[str, str]:
    if uri.scheme in AZURE_SCHEMES:
        return "az", (uri.hostname or "").partition(".")[0] if uri.username else ""
    return ALIASES.get(uri.scheme, uri.scheme), ""


def local_path(name: str) -> str | None:
    """The path of a local file or folder; None for a remote URI."""
    if not is_uri(name):
        return name
    if not name.lower().startswith("file:"):
        return None
    return locate(name)[1]


def canonical_name(name: str) -> str:
    """The real path of a local name, or the host and decoded path of a URI."""
    if (local := local_path(name)) is not None:
        return os.path.realpath(local)
    address = with_escaped_password(name).partition("?")[0].partition("://")[2]
    host, _, path = address.partition("/")
    return f"{host.rpartition('@')[2]}/{unquote(path)}".rstrip("/")


class Kinds:
    """Detects file formats by name, and collects the notes of a listing."""

    def __init__(self, otherwise: SourceFormat | None = None) -> None:
        self._otherwise = otherwise
        """The fallback format for files without a known extension."""
        self.notes: set[str] = set()

    def of(self, name: str) -> SourceFormat | None:
        """The format of a file of that name, if it is known."""
        return format_of(name) or self._otherwise

    def may_have_rows(self, name: str) -> bool:
        """Whether a file that was found in a folder must be read, or else refused."""
        if format_of(name):
            return True
        is_unfinished = self.of(name) is None and name.lower().endswith(_UNFINISHED)
        return not (is_unfinished or _NO_DATA.fullmatch(os.path.basename(name)))


def unknown_format(name: str, selection: str) -> InputError:
    """The error for a file that may have rows. ``selection`` is how to leave it out."""
    return InputError(
        f"{name}: unknown file format (supported: {' '.join(EXTENSIONS)}): specify it with "
        f"{spell('--input-format')}, or select the other files with {selection}"
    )


def format_of(name: str) -> SourceFormat | None:
    """The format that a file's extension indicates; None if it is unknown."""
    root, last = os.path.splitext(name.lower())
    if last == BLOCK:
        return "arrow"
    if last not in COMPRESSED:
        return EXTENSIONS.get(last)
    kind = EXTENSIONS.get(os.path.splitext(root)[1])
    return kind if kind in ("csv", "json") else None
