"""Arrow's file system for Azure, with the permissions that listing, reading and writing need.

Before Arrow lists, writes or deletes, it reads the access list of the container, to find out
whether the account has a hierarchical namespace. Such an account refuses that to a signature
without the permission ``e``. ``obstore`` serves both kinds of accounts alike, so it makes those
calls.
"""

from __future__ import annotations

import errno
import pickle
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import IO, Any, Final, TypeVar

from pyarrow.fs import AzureFileSystem, FileInfo, FileSelector, FileType

from laminar.storage.cloud.azure_account import AzurePlace, arrow_options
from laminar.storage.cloud.azure_blobs import ConflictError, Container, Entry, attempt
from laminar.storage.cloud.obstore_clients import azure_config, claim_obstore, noting_certificate

T = TypeVar("T")

_CALL: Final = """
import pickle, sys
sys.path[:] = sys.argv[1:]
call, arguments = pickle.load(sys.stdin.buffer)
try:
    result = call(*arguments)
except OSError as error:
    result = error
pickle.dump(result, sys.stdout.buffer)
"""


class AzureFiles(AzureFileSystem):
    """Paths start with the container. Each method makes one attempt, and raises ``OSError``."""

    def __init__(self, account: AzurePlace) -> None:
        super().__init__(**arrow_options(account))
        self._account = account

    def get_file_info(self, paths_or_selector: Any) -> Any:
        """What is at one path, or the entries of a selector; if it is recursive, all blobs."""
        if isinstance(paths_or_selector, FileSelector):
            return self._select(paths_or_selector)
        return self._info(paths_or_selector.rstrip("/"))

    def open_output_stream(self, path: str, *_: object, **__: object) -> Any:
        """A context manager to write to. The blob appears at its end, unless that is an error."""
        return self._upload(path)

    def delete_file(self, path: str) -> None:
        """Delete a blob, or an empty folder."""
        self._call(Container.delete, path)

    def delete_dir(self, path: str) -> None:
        """Delete a folder with all that is in it."""
        self._call(Container.delete_folder, path)

    @contextmanager
    def _upload(self, path: str) -> Iterator[IO[bytes]]:
        with NamedTemporaryFile() as file:  # by its name, a new interpreter can read it too
            yield file
            file.flush()
            self._call(Container.put, path, Path(file.name))

    def _info(self, path: str) -> FileInfo:
        entry = self._call(Container.entry, path)
        return _file_info(path, entry) if entry else FileInfo(path, FileType.NotFound)

    def _select(self, selector: FileSelector) -> list[FileInfo]:
        folder = selector.base_dir.rstrip("/")
        listing = Container.files if selector.recursive else Container.children
        try:
            found = self._call(listing, folder)
        except FileNotFoundError:
            if not selector.allow_not_found:
                raise
            return []
        except ConflictError:  # a hierarchical account lists nothing below a file
            if not self._info(folder).is_file:
                raise
            found = []
        if not (found or selector.allow_not_found):
            raise FileNotFoundError(errno.ENOENT, "no such folder", folder)
        container = folder.partition("/")[0]
        return [_file_info(f"{container}/{entry.key}", entry) for entry in found]

    def _call(self, method: Callable[..., T], path: str, *arguments: object) -> T:
        name, _, key = path.partition("/")
        container = Container(name, azure_config(self._account))
        run = attempt if claim_obstore() else _in_new_interpreter
        with noting_certificate(self._account.url):
            return run(method, container, key, *arguments)


def _in_new_interpreter(method: Callable[..., T], *arguments: object) -> T:
    """An :func:`.attempt` for a fork, in which ``obstore`` would wait for the parent's threads."""
    command, call = [sys.executable, "-P", "-c", _CALL, *sys.path], (attempt, (method, *arguments))
    process = subprocess.run(command, input=pickle.dumps(call), stdout=subprocess.PIPE, check=False)
    if process.returncode:
        raise OSError(f"the process for a request to Azure ended with status {process.returncode}")
    result: T | OSError = pickle.loads(process.stdout)
    if isinstance(result, OSError):
        raise result
    return result


def _file_info(path: str, entry: Entry) -> FileInfo:
    if entry.size is None:
        return FileInfo(path, FileType.Directory)
    return FileInfo(path, FileType.File, size=entry.size, mtime_ns=entry.modified_ns)
