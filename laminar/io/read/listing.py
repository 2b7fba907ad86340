"""Directory listings of local folders and object stores, with one interface."""

from __future__ import annotations

import os
import posixpath
import re
import stat
import threading
from collections.abc import Iterable, Iterator, Mapping
from concurrent.futures import Future, wait
from contextlib import closing, contextmanager
from functools import partial
from pathlib import PurePosixPath
from typing import Final, NamedTuple, TypeAlias

import pyarrow as pa
import pyarrow.fs as pafs

from laminar.errors import InputError
from laminar.io.naming import DELTA_LOG, SUCCESS
from laminar.io.read.sources import locate, on_filesystem, reason
from laminar.storage.cloud.conditional_object import ConditionalObject
from laminar.storage.cloud.conditional_reads import in_read_bucket
from laminar.storage.cloud.failures import by_words, is_denied
from laminar.storage.cloud.request_threads import SMALL_REQUESTS_AT_ONCE, RequestThreads
from laminar.storage.cloud.retries import is_reached, with_retries

_NO_BUCKET: Final = re.compile(r"NO_SUCH_BUCKET|Status\(NOT_FOUND|ContainerNotFound")
FIRST_ANSWER_S: Final = 10.0
FIRST_RETRIES_S: Final = 5
"""Google's library only reports why it gets no answer once it stops retrying."""


class Entry(NamedTuple):
    """An item of a folder."""

    is_folder: bool
    is_link: bool = False


class LocalListing:
    """The local file system. A folder that cannot be read is an error, unlike in ``glob``."""

    def entries(self, folder: str) -> Mapping[str, Entry]:
        """The items of a folder by name. Raises ``OSError``."""
        with os.scandir(folder or ".") as found:
            return {entry.name: Entry(entry.is_dir(), entry.is_symlink()) for entry in found}

    def entry(self, path: str) -> Entry | None:
        """What is at a path, if anything."""
        try:
            is_link = stat.S_ISLNK(os.lstat(path or ".").st_mode)
        except (FileNotFoundError, NotADirectoryError):
            return None
        return Entry(os.path.isdir(path or "."), is_link)

    def size(self, path: str) -> int:
        """The size of a file."""
        status = os.stat(path)
        if not stat.S_ISREG(status.st_mode):  # a pipe can only be read once, and may block
            raise InputError(f"{path}: not a regular file")
        return status.st_size


class FixedListing:
    """A known set of files, by path and size."""

    def __init__(
        self, sizes: Iterable[tuple[str, int]], tags: Iterable[tuple[str, str]] = ()
    ) -> None:
        self.tags = dict(tags)
        self._sizes = dict(sizes)
        self._folders: dict[str, dict[str, Entry]] = {}
        for path in self._sizes:
            folder, name = posixpath.split(path)
            entry = Entry(is_folder=False)
            while name:
                self._folders.setdefault(folder, {})[name] = entry
                folder, name = posixpath.split(folder)
                entry = Entry(is_folder=True)

    def entries(self, folder: str) -> Mapping[str, Entry]:
        """The items of a folder by name."""
        return self._folders.get(folder, {})

    def entry(self, path: str) -> Entry | None:
        """What is at a path, if anything."""
        is_folder = path in self._folders
        return Entry(is_folder) if is_folder or path in self._sizes else None

    def size(self, path: str) -> int:
        """The size of a file."""
        return self._sizes[path]


Listing: TypeAlias = LocalListing | FixedListing


def list_uri(uri: str, given: str) -> tuple[str, FixedListing]:
    """The path of a URI, and all files at or below it. Errors name ``given``."""
    with _listing_errors(given):
        if tagged := _tagged_listing(uri):
            return locate(uri)[1], tagged
        info = with_retries(uri, partial(_first_request, uri))
        found = [] if info.type in (pafs.FileType.File, pafs.FileType.NotFound) else _below(uri)
        if info.type == pafs.FileType.Unknown and not found:
            info = _without_folder(uri, given)
        if info.type == pafs.FileType.NotFound:
            raise InputError(f"{given}: not found")
    files = (file for file in (info, *found) if file.is_file)
    return info.path.rstrip("/") or "/", FixedListing((file.path, file.size) for file in files)


def has_prefix(uri: str) -> bool:
    """Whether any object is below ``uri``. A missing bucket, or an object there, is an error."""
    with _listing_errors(uri):
        info = with_retries(uri, partial(_first_request, uri))
        if info.is_file:
            raise InputError(f"{uri}: not a folder")
        if info.type == pafs.FileType.Directory:
            return True
        # On Google, only a recursive listing shows a folder that has no placeholder.
        if info.type == pafs.FileType.Unknown and (remote_names(uri, info.path) or _below(uri)):
            return True
        if _lacks_bucket(uri):
            raise InputError(f"{uri}: the bucket does not exist")
        return False


def objects_below(uri: str) -> dict[str, tuple[int, int]]:
    """The size and modification time of all objects below ``uri``, by their relative names."""
    with _listing_errors(uri):
        root = locate(uri)[1].rstrip("/")
        found = _below(uri)
    return {
        file.path[len(root) + 1 :]: (file.size, file.mtime_ns or 0)
        for file in found
        if file.is_file
    }


def _below(uri: str) -> list[pafs.FileInfo]:
    selector = pafs.FileSelector(locate(uri)[1], allow_not_found=True, recursive=True)
    return with_retries(uri, partial(file_infos, uri, selector))


def _without_folder(uri: str, given: str) -> pafs.FileInfo:
    """What is at a URI of unknown type, below which there is nothing."""
    if _is_bucket(path := locate(uri)[1]):
        kind = pafs.FileType.NotFound if _lacks_bucket(uri) else pafs.FileType.Directory
        return pafs.FileInfo(path, kind)
    try:  # expired credentials may have caused the first refusal
        info: pafs.FileInfo = on_filesystem(uri, lambda files, path: files.get_file_info(path))
    except OSError as error:
        if not is_denied(error):
            raise
        raise InputError(
            f"{given}: not found as a folder, and not readable as a file: {reason(error)}"
        ) from error
    return info


def _lacks_bucket(uri: str) -> bool:
    """Asks by a listing below ``uri``: the properties of the bucket need another permission."""
    selector = pafs.FileSelector(f"{locate(uri)[1].rstrip('/')}/{SUCCESS}")
    try:
        with_retries(uri, partial(file_infos, uri, selector))
    except OSError as error:
        if by_words(error):
            raise
        return _NO_BUCKET.search(str(error)) is not None
    return False


def _is_bucket(path: str) -> bool:
    name = path.rstrip("/")
    return name != "" and "/" not in name


def _file_info(filesystem: pafs.FileSystem, path: str) -> pafs.FileInfo:
    """What is at a path. Its type is unknown if only a listing can tell.

    Credentials for ``lake/events/*`` cover neither the bucket nor an object named ``events``.
    """
    try:
        if not _is_bucket(path):
            return filesystem.get_file_info(path)
        filesystem.get_file_info(f"{path.rstrip('/')}/{SUCCESS}")  # shows that the store answers
    except OSError as error:
        if not is_denied(error):
            raise
    return pafs.FileInfo(path, pafs.FileType.Unknown)


@contextmanager
def _listing_errors(given: str) -> Iterator[None]:
    try:
        yield
    except TimeoutError as error:
        raise InputError(
            f"{given}: no response within {FIRST_ANSWER_S:g} s: check the network and the address"
        ) from error
    except (pa.ArrowException, OSError) as error:
        raise InputError(f"{given}: {reason(error)}") from error


def file_infos(uri: str, selector: pafs.FileSelector) -> list[pafs.FileInfo]:
    """One attempt to list a folder in the store of ``uri``."""
    return locate(uri)[0].get_file_info(selector)


def _tagged_listing(uri: str) -> FixedListing | None:
    """A folder with the entity tags of its files, which spare a request for each known file.

    None leaves the listing to Arrow, with its retries and its rules for odd keys.
    """

    def is_object(found: ConditionalObject) -> bool:
        try:
            found.version()
        except OSError as error:
            if not (isinstance(error, FileNotFoundError) or is_denied(error)):
                raise
            return False
        return True

    try:
        if (found := in_read_bucket(uri)) is None:
            return None
        with closing(RequestThreads(1)) as thread:
            exists = thread.submit(is_object, found)
            versions = dict(found.below())
            if exists.result():
                return None
    except OSError:
        return None
    # obstore shows the placeholder of a folder like an empty file.
    parents = set(map(posixpath.dirname, versions))
    folders = {str(folder) for parent in parents for folder in PurePosixPath(parent, "_").parents}
    sizes, tags = {}, {}
    for path, (size, tag) in versions.items():
        if not size and path in folders:
            continue
        if not size and posixpath.basename(path) != SUCCESS:  # it may be an empty folder
            return None
        sizes[path], tags[path] = size, tag
    return FixedListing(sizes.items(), tags.items()) if sizes else None


def _first_request(uri: str) -> pafs.FileInfo:
    """The first request, with a timeout: some of Arrow's clients retry silently for minutes."""
    if uri.startswith(("gs:", "gcs:")) and "retry_limit_seconds=" not in uri:
        separator = "&" if "?" in uri else "?"
        uri += f"{separator}retry_limit_seconds={FIRST_RETRIES_S}"
    answer: Future[pafs.FileInfo] = Future()

    def request() -> None:
        try:
            answer.set_result(_file_info(*locate(uri)))
        except Exception as error:  # noqa: BLE001 - raised by result()
            answer.set_exception(error)

    threading.Thread(target=request, daemon=True).start()
    return answer.result(FIRST_ANSWER_S)


def list_with_parents(
    uri: str, given: str, path: str
) -> tuple[str, FixedListing, dict[str, Future[list[str]]]]:
    """List ``uri``, and meanwhile the folders that would make one above ``path`` a table."""
    # A first request has a short timeout, and names a wrong address.
    parents = PurePosixPath(path).parents[:-1] if is_reached(uri) else ()
    folders = [f"{parent}/{log}" for parent in parents for log in (DELTA_LOG, "metadata")]
    threads = RequestThreads(SMALL_REQUESTS_AT_ONCE)
    try:
        above = {folder: threads.submit(remote_names, uri, folder) for folder in folders}
        root, listing = list_uri(uri, given)
        wait(above.values())
    finally:
        threads.close(wait=False)
    return root, listing, above


def remote_names(uri: str, folder: str) -> list[str]:
    """The names in a folder of the store of ``uri``; none if it cannot be listed."""

    def request() -> list[str]:
        try:
            found = file_infos(uri, pafs.FileSelector(folder, allow_not_found=True))
        except OSError as error:
            if not (is_denied(error) or "not a directory" in str(error).lower()):
                raise
            return []
        return [info.base_name for info in found]

    return with_retries(uri, request)
