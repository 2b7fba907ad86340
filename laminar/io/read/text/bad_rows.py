"""The ``--bad-rows`` report: one JSON line for each skipped row.

Planning scans the text files and writes the report; workers only skip the same rows. Each row is
therefore listed once, however often its split is read after a lost worker or a resume.
"""

from __future__ import annotations

import json
import os
import shutil
import tempfile
import threading
from typing import Any, Final

import pyarrow as pa
import pyarrow.fs as pafs

from laminar.errors import OutputError
from laminar.io.location import shown_name
from laminar.io.read.sources import local_path, on_filesystem, reason
from laminar.io.read.text.records import Record
from laminar.support.option_names import spell

_START: Final = b'{"file": '


class BadRows:
    """Collects bad rows from any thread in a temporary file."""

    def __init__(self) -> None:
        self.count = 0
        self._lock = threading.Lock()
        self._spool = tempfile.SpooledTemporaryFile(1 << 20)  # noqa: SIM115 - see close()

    def add(self, name: str, record: Record, cause: str) -> None:
        """Record one row. Bytes that are not UTF-8 are written as backslash escapes."""
        row = {
            "file": shown_name(name),
            "line": record.line,
            "reason": cause,
            "text": record.text.rstrip(b"\r\n").decode(errors="backslashreplace"),
        }
        with self._lock:
            self._spool.write(json.dumps(row).encode() + b"\n")
            self.count += 1

    def write(self, name: str) -> None:
        """Write the report to a path or URI. Only an earlier report is ever replaced."""

        def check(filesystem: Any, path: str) -> None:
            if filesystem.get_file_info(path).type != pafs.FileType.NotFound:
                with filesystem.open_input_stream(path) as existing:
                    if existing.read(len(_START)) not in (b"", _START):
                        raise OutputError(
                            f"{spell('--bad-rows')} {name} exists and is not a report: choose "
                            "another path"
                        )
            elif local_path(name) is not None:
                filesystem.create_dir(os.path.dirname(path))

        def store(filesystem: Any, path: str) -> None:
            self._spool.seek(0)
            with filesystem.open_output_stream(path) as report:
                shutil.copyfileobj(self._spool, report)

        try:
            on_filesystem(name, check)
            on_filesystem(name, store)
        except (pa.ArrowException, OSError) as error:
            raise OutputError(
                f"cannot write {spell('--bad-rows')} {name}: {reason(error)}"
            ) from error

    def close(self) -> None:
        """Delete the temporary file."""
        self._spool.close()
