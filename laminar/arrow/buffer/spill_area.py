"""Spill area: the folders and files to which the buffers of a pool write their blocks.

Invariant: a write either stores all of its blocks or leaves nothing on disk. It fails only if every
folder has failed. The pool serialises writes and releases; any thread may read.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

import pyarrow as pa

from laminar.arrow.buffer.blocks import Block, Run
from laminar.arrow.buffer.disk_compression import DiskCompression
from laminar.arrow.buffer.segments import PartitionIndex
from laminar.arrow.buffer.spill import SpillFile
from laminar.errors import SpillError
from laminar.support.forks import is_inherited
from laminar.support.interrupts import raise_if_interrupt

_log = logging.getLogger(__name__)

FILES_MAX: Final = 64
"""Open files of an area. Beyond that, buffers share files instead of using up descriptors."""

RETRY_S: Final = 30.0
"""For this long after a failure, a folder is tried only if the others fail too."""

SHARED_HEADER_BYTES_MIN: Final = 64 << 10
UNCOMPRESSED_SHARE: Final = 0.5
"""Blocks are compressed once this share of the free space that a disk had has been used."""


class Extent(NamedTuple):
    """What one write has stored in one file."""

    file: SpillFile
    start: int


@dataclass(slots=True)
class SpilledBlocks:
    """What one buffer has on disk."""

    extents: list[Extent] = field(default_factory=list)
    size_bytes: int = 0
    headers: dict[tuple[int, int], Block] = field(default_factory=dict)
    """The large headers by their content, which later runs refer to instead of storing a copy."""
    saves_space: bool = False
    """Whether its blocks are compressed even on a disk that is fast and has room."""


class SpillArea:
    """Spreads runs over ``folders``. Raises ``SpillError`` if no folder can hold a file."""

    def __init__(self, folders: Sequence[Path]) -> None:
        self.compression = DiskCompression()
        self._folders = list(dict.fromkeys(folders))
        self._failed_at: dict[Path, float] = {}
        self._files: list[SpillFile] = []
        self._free_bytes_max: dict[Path, int] = {}
        failures: dict[Path, OSError] = {}
        for folder in self._folders:
            try:
                with closing(SpillFile(folder)) as file:
                    self._free_bytes_max[folder] = file.free_bytes()
            except OSError as error:
                self._note_failure(folder, error, failures)

    def write(
        self,
        index: PartitionIndex,
        blocks: Iterable[Block],
        schema: pa.Schema,
        spilled: SpilledBlocks,
    ) -> Run:
        """Store ``blocks``, and add them to those that their buffer has ``spilled``."""
        extents_before = len(spilled.extents)
        new_headers: dict[tuple[int, int], Block] = {}
        try:
            run = Run(index, self._written(blocks, schema, spilled, new_headers))
        except BaseException:
            self.release(spilled.extents, extents_before)
            raise
        spilled.headers |= new_headers
        for file, start in spilled.extents[extents_before:]:
            spilled.size_bytes += file.extents[start] - start
        return run

    def release(self, extents: list[Extent], keep: int = 0) -> None:
        """Free and remove all but the first ``keep`` of ``extents``."""
        while len(extents) > keep:
            file, start = extents.pop()
            if is_inherited(file):
                continue
            file.release(start)
            if not file.extents:
                file.close()
                self._files.remove(file)

    def _written(
        self,
        blocks: Iterable[Block],
        schema: pa.Schema,
        spilled: SpilledBlocks,
        new_headers: dict[tuple[int, int], Block],
    ) -> Iterator[Block]:
        recently = time.monotonic() - RETRY_S
        folders = sorted(
            self._folders, key=lambda path: self._failed_at.get(path, recently) > recently
        )
        self._folders.append(self._folders.pop(0))
        failures: dict[Path, OSError] = {}
        file: SpillFile | None = None
        plain_bytes = 0
        for block in blocks:
            is_header = block.rows == 0
            if is_header and block.content in spilled.headers:
                yield spilled.headers[block.content]
                continue
            data = block.stored(0, block.stored_bytes)
            while True:
                try:
                    if file is None:
                        file = self._begin(folders[len(failures)], spilled.extents)
                        plain_bytes = self._uncompressed_room(file)
                    plain_bytes -= data.size
                    compressed = self.compression.compress(
                        [data],
                        data.size,
                        schema,
                        saves_space=spilled.saves_space or plain_bytes < 0,
                    )
                    content = b"".join(compressed.buffers) if compressed else data
                    with self.compression.writing(len(content)):
                        offset = file.append(content)
                    break
                except OSError as error:
                    file = None
                    self._note_failure(folders[len(failures)], error, failures)
            written = Block(file, offset, len(content), *block[3:])
            if is_header and block.size_bytes >= SHARED_HEADER_BYTES_MIN:
                new_headers[block.content] = written
            yield written

    def _uncompressed_room(self, file: SpillFile) -> int:
        """The bytes that the disk of ``file`` may still take without compression."""
        free = file.free_bytes()
        most = max(free, self._free_bytes_max.get(file.folder, 0))
        self._free_bytes_max[file.folder] = most
        return free - int(most * (1 - UNCOMPRESSED_SHARE))

    def _begin(self, folder: Path, extents: list[Extent]) -> SpillFile:
        """Start an extent in the buffer's own file, in a new one, or else in the least used."""
        file = next(
            (extent.file for extent in reversed(extents) if extent.file.folder == folder), None
        )
        if file is None and len(self._files) >= FILES_MAX:
            there = (candidate for candidate in self._files if candidate.folder == folder)
            file = min(there, key=lambda candidate: len(candidate.extents), default=None)
        if file is None:
            self._files.append(file := SpillFile(folder))
        extents.append(Extent(file, file.begin()))
        return file

    def _note_failure(self, folder: Path, error: OSError, failures: dict[Path, OSError]) -> None:
        """Skip ``folder``; raise if it was the last."""
        raise_if_interrupt(error)
        failures[folder] = error
        self._failed_at[folder] = time.monotonic()
        if len(failures) < len(self._folders):
            _log.warning("skipping the spill folder %s: %s", folder, error.strerror or error)
            return
        named = "; nor to ".join(f"{at}: {why.strerror or why}" for at, why in failures.items())
        raise SpillError(
            f"cannot spill to {named}; use a writable spill directory with enough free space, or "
            "raise the memory limit"
        ) from error
