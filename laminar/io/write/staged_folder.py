"""A folder or bucket prefix in which files are written under hidden names, then published.

Locally a file is published by renaming it, in a bucket by a server-side copy. Any process can do
it, repeatedly. All methods raise ``OSError``.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any, Final

from pyarrow.fs import FileSelector

from laminar.io.location import below
from laminar.io.read.access.input_file import InputFile
from laminar.io.read.sources import local_path, locate, on_filesystem
from laminar.io.write.uploads import COPY_BYTES, open_sink, upload
from laminar.storage.cloud.failures import is_denied
from laminar.support.durable import replace_file, sync_file, sync_folder

COPY_BYTES_MAX: Final = 4 << 30
"""Files in a bucket are rolled at this size, as S3 copies at most 5 GiB in one request."""


class StagedFolder:
    """Names are paths relative to the folder."""

    def __init__(self, place: str) -> None:
        self._place, self.is_local = place, local_path(place) is not None
        self._root = locate(place)[1]

    def names(self, folder: str = "") -> list[str]:
        """The entries directly in ``folder``."""
        if self.is_local:  # Arrow would also look at each entry, while others rename them
            return os.listdir(self._path(folder)) if os.path.exists(self._path(folder)) else []
        selector = FileSelector(self._path(folder), allow_not_found=True)
        return [entry.base_name for entry in self._call("get_file_info", selector)]

    def size(self, name: str) -> int | None:
        """The size of a file in bytes; None if there is none."""
        size: int | None = self._call("get_file_info", self._path(name)).size
        return size

    def create(self, name: str) -> Any:
        """A new file to write to. It is durable once it is closed and passed to :meth:`sync`."""
        if self.is_local:
            self._with_parent(name).touch(exist_ok=False)  # Arrow would overwrite
        return open_sink(below(self._place, name))

    def open(self, name: str) -> Any:
        """A file to read."""
        return InputFile(below(self._place, name)).open()

    def replace(self, name: str, content: bytes) -> None:
        """Write a small file atomically and durably."""
        if self.is_local:
            replace_file(self._with_parent(name), content)
            return
        with self.create(name) as file:
            file.write(content)

    def move(self, name: str, target: str) -> None:
        """Make ``target`` appear whole; do nothing if another process has moved the file."""
        try:
            if self.is_local:
                os.rename(self._path(name), self._with_parent(target))
            else:
                self._copy(name, target)
                self.delete([name])
        except OSError:
            if self.size(name) is not None:
                raise

    def delete(self, names: Iterable[str]) -> None:
        """Delete those of the files that exist."""
        for name in names:
            with suppress(FileNotFoundError):
                self._call("delete_file", self._path(name))

    def sync(self, names: Iterable[str], *, content: bool) -> None:
        """Make the names of files durable, and optionally their ``content``."""
        if not self.is_local:
            return
        paths = list(map(Path, names))
        if content:
            for path in paths:
                sync_file(self._root / path)
        for parent in {parent for path in paths for parent in path.parents}:
            with suppress(FileNotFoundError):  # a consumer took the partition away
                sync_folder(self._root / parent)

    def _copy(self, name: str, target: str) -> None:
        try:
            self._call("copy_file", self._path(name), self._path(target))
        except OSError as error:
            if not is_denied(error):
                raise
            # On Google and Azure, Arrow first looks for an object with the name of the target's
            # folder, which credentials for the contents of that folder do not cover.
            with self.open(name) as source, TemporaryFile() as copy:
                shutil.copyfileobj(source, copy, COPY_BYTES)
                upload(below(self._place, target), copy)

    def _call(self, method: str, *arguments: object) -> Any:
        return on_filesystem(self._place, lambda files, _: getattr(files, method)(*arguments))

    def _path(self, name: str) -> str:
        return f"{self._root.rstrip('/')}/{name}".rstrip("/")

    def _with_parent(self, name: str) -> Path:
        path = Path(self._root, name)
        path.parent.mkdir(parents=True, exist_ok=True)
        return path
