"""Writes a whole file to a path or a URI, so that a failed upload can be repeated."""

from __future__ import annotations

from tempfile import SpooledTemporaryFile
from typing import IO, Any, Final

import pyarrow as pa

from laminar.io.read.sources import local_path, on_filesystem
from laminar.support.paths import absolute_path

COPY_BYTES: Final = 32 << 20
"""Arrow queues parts in memory without a limit, so each such step is flushed."""

SPOOL_BYTES: Final = 8 << 20


def upload(name: str, content: IO[bytes]) -> None:
    """Create or replace the file ``name``. Raises ``OSError``."""

    def attempt(filesystem: Any, path: str) -> None:
        content.seek(0)
        with filesystem.open_output_stream(path, compression=None) as sink:
            while data := content.read(COPY_BYTES):
                sink.flush()
                sink.write(data)

    on_filesystem(name, attempt)


def open_sink(name: str) -> Any:
    """A file for Arrow to write to. A remote one is uploaded when it is closed."""
    if (path := local_path(name)) is not None:
        return pa.OSFile(absolute_path(path), "wb")
    spool: Any = _Spool(name)
    return pa.PythonFile(spool, "w")


class _Spool:
    def __init__(self, name: str) -> None:
        self._name, self.closed = name, False
        self._file: Any = SpooledTemporaryFile(SPOOL_BYTES)  # noqa: SIM115 - closed by close
        self.write, self.flush = self._file.write, self._file.flush

    def __del__(self) -> None:
        self._file.close()  # an abandoned file is not uploaded

    def close(self) -> None:
        if not self.closed:
            self.closed = True
            with self._file:
                upload(self._name, self._file)
