"""Directory listings of local folders and object stores, with one interface."""

from __future__ import annotations

import os
import posixpath
import stat
import threading
from collections.abc import Iterable, Mapping
from concurrent.futures import Future
from functools import partial
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.fs as pafs

from laminar.errors import InputError
from laminar.io.read.sources import locate, reason
from laminar.storage.cloud.retries import with_retries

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

    def __init__(self, sizes: Iterable[tuple[str, int]]) -> None:
        self._sizes = dict(sizes)
        self._folders: dict[str, dict[str, Entry]] = {}
        for path in self._sizes:
            (folder, name), is_folder = posixpath.split(path), False
            while name:
                self._folders.setdefault(folder, {})[name] = Entry(is_folder)
                (folder, name), is_folder = posixpath.split(folder), True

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


def list_uri(uri: str, given: str) -> tuple[str, FixedListing]:
    """The path of a URI, and all files at or below it. Errors name ``given``."""
    try:
        info = with_retries(uri, partial(_first_request, uri))
        if info.type == pafs.FileType.NotFound:
            raise InputError(f"{given}: not found")
        selector = pafs.FileSelector(info.path, recursive=True)
        found = [info] if info.is_file else with_retries(uri, partial(file_infos, uri, selector))
    except TimeoutError as error:
        raise InputError(
            f"{given}: no response within {FIRST_ANSWER_S:g} s: check the network and the address"
        ) from error
    except (pa.ArrowException, OSError) as error:
        raise InputError(f"{given}: {reason(error)}") from error
    files = FixedListing((file.path, file.size) for file in found if file.is_file)
    return info.path.rstrip("/") or "/", files


def file_infos(uri: str, selector: pafs.FileSelector) -> list[pafs.FileInfo]:
    """One attempt to list a folder in the store of ``uri``."""
    return locate(uri, retries=False)[0].get_file_info(selector)


def _first_request(uri: str) -> pafs.FileInfo:
    """The first request, with a timeout: some of Arrow's clients retry silently for minutes."""
    if uri.startswith(("gs:", "gcs:")) and "retry_limit_seconds=" not in uri:
        uri += f"{'&' if '?' in uri else '?'}retry_limit_seconds={FIRST_RETRIES_S}"
    answer: Future[pafs.FileInfo] = Future()

    def request() -> None:
        try:
            filesystem, path = locate(uri, retries=False)
            answer.set_result(filesystem.get_file_info(path))
        except Exception as error:  # noqa: BLE001 - raised by result()
            answer.set_exception(error)

    threading.Thread(target=request, daemon=True).start()
    return answer.result(FIRST_ANSWER_S)
