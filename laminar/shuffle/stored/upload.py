"""Compresses and encrypts the blocks of one output, and uploads them as objects.

Invariant: every object but the last has at least ``OBJECT_BYTES``, and a partition of a run that is
smaller than that lies in one object. Each object takes one request, so a killed writer leaves no
unfinished multipart upload.
"""

from __future__ import annotations

import logging
import struct
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, wait
from contextlib import closing
from typing import Final

import pyarrow as pa

from laminar.arrow.buffer.blocks import Block, Run
from laminar.arrow.buffer.decoding import CACHED_HEADER_BYTES_MIN
from laminar.arrow.buffer.disk_compression import COMPRESSED_BYTES_MAX
from laminar.arrow.buffer.segments import PartitionIndex
from laminar.arrow.compression.codec import Level, compress
from laminar.arrow.compression.layout import buffer_widths
from laminar.errors import StoreError
from laminar.shuffle.offload import check_cancelled
from laminar.shuffle.stored.client import StoreClient, StoreFolder, delete_objects, object_name
from laminar.shuffle.stored.index import FORMAT_VERSION, StoredIndex, blocks_of, spans_of
from laminar.storage.cloud.request_threads import RequestThreads
from laminar.storage.cloud.retries import no_retries_once
from laminar.support.interrupts import WAIT_S
from laminar.support.task_clock import waiting_for_store

_log = logging.getLogger(__name__)

OBJECT_BYTES: Final = 16 << 20
UPLOADS_MAX: Final = 2
"""The objects that are uploaded while the next one is filled."""

HEADER_SHARE_MAX: Final = 1 / 8
"""A header up to this share of a block is repeated before the block, which spares a request."""

NARROWED_BUFFER_BYTES_MIN: Final = 12 << 10
"""If a block's buffers are smaller on average, one call of zstd is faster than narrowing each."""

OBJECT_START: Final = b"laminar shuffle %-7d\n" % FORMAT_VERSION
"""The first bytes of each object, for people and tools. Readers have the version in the handle."""

NONCE: Final = struct.Struct("<IQ")
"""The object's number, and the block's offset in that object."""

_NO_DATA: Final = pa.py_buffer(b"")


class Upload:
    """The objects of one output. ``check_open`` raises if the write must stop."""

    def __init__(
        self,
        client: StoreClient,
        place: StoreFolder,
        output_id: bytes,
        check_open: Callable[[], None],
    ) -> None:
        self.runs: list[Run] = []
        """The sizes of the runs so far, without their data."""
        self._client = client
        self._place = place
        self._output_id = output_id
        self._check_open = check_open
        self._cipher = None if client.secret is None else client.cipher(output_id)
        self._threads = RequestThreads(UPLOADS_MAX)
        self._uploads: deque[Future[None]] = deque()
        self._entries: list[tuple[int, ...]] = []
        """A row of ``index.Blocks`` for each block."""
        self._headers: dict[tuple[int, int], int] = {}
        """The position in the index of the latest copy of each header, by its content."""
        self._rows = 0
        # The object that is being filled:
        self._number = 0
        self._content: list[bytes | pa.Buffer] = [OBJECT_START]
        self._size = len(OBJECT_START)

    def add_run(self, schema: pa.Schema, index: PartitionIndex, blocks: Iterable[Block]) -> None:
        """Append a run. Waits while too many objects are being uploaded."""
        self.runs.append(Run(index, self._appended(buffer_widths(schema), index, blocks)))

    def _appended(
        self, widths: list[int], index: PartitionIndex, blocks: Iterable[Block]
    ) -> Iterator[Block]:
        partition_starts = {self._rows + start for start in index.starts.tolist()}
        if self.runs and self.runs[-1].index.partitions[-1] == index.partitions[0]:
            partition_starts.remove(self._rows)
        headers: dict[int, tuple[Block, bytes | pa.Buffer]] = {}
        for number, block in enumerate(blocks, 1):
            self._check_open()
            yield block._replace(place=_NO_DATA)
            if block.rows == 0:
                headers[number] = block._replace(place=_NO_DATA), _compressed(block, widths)
                continue
            size_max = OBJECT_BYTES if self._rows in partition_starts else 2 * OBJECT_BYTES
            if self._size >= size_max:
                self._upload_object()
            position = 0
            if block.header:
                header, content = headers[block.header]
                repeated_max = max(CACHED_HEADER_BYTES_MIN, HEADER_SHARE_MAX * block.size_bytes)
                if header.size_bytes <= repeated_max or header.content not in self._headers:
                    self._headers[header.content] = self._append(header, content, 0)
                position = self._headers[header.content]
            self._append(block, _compressed(block, widths), position)

    def _append(self, block: Block, content: bytes | pa.Buffer, header: int) -> int:
        """Add a block to the current object, and return its position in the index, from 1."""
        if self._cipher is not None:
            nonce = NONCE.pack(self._number, self._size)
            content = self._cipher.encrypt(nonce, memoryview(content).cast("B"), None)
        place = self._number, self._size, len(content)
        rows = self._rows, block.rows
        self._entries.append((*place, block.size_bytes, *rows, header, block.checksum))
        self._content.append(content)
        self._size += len(content)
        self._rows += block.rows
        return len(self._entries)

    def _upload_object(self) -> None:
        self._wait_for_uploads(UPLOADS_MAX - 1)
        name, content = object_name(self._output_id, self._number), self._content
        self._number += 1
        self._content, self._size = [OBJECT_START], len(OBJECT_START)
        self._uploads.append(self._threads.submit(self._client.write, self._place, name, content))

    def _wait_for_uploads(self, running_max: int) -> None:
        with waiting_for_store():
            while len(self._uploads) > running_max:
                if wait([self._uploads[0]], WAIT_S).done:
                    self._uploads.popleft().result()
                self._check_open()
                check_cancelled()

    def finish(self, deferred_bytes_max: int) -> StoredIndex:
        """Wait until all objects are durable, and return their index.

        A last object of up to ``deferred_bytes_max`` is left to :meth:`wait_until_durable`.
        """
        is_deferred = self._size <= deferred_bytes_max
        if self._size > len(OBJECT_START):
            self._upload_object()
        self._wait_for_uploads(1 if is_deferred else 0)
        if not self._uploads:
            self._threads.close()
        spans = spans_of([run.index for run in self.runs])
        is_encrypted = self._cipher is not None
        return StoredIndex(
            *self._place, self._number, is_encrypted, spans, blocks_of(self._entries)
        )

    def wait_until_durable(self) -> None:
        """Wait for the object that :meth:`finish` has deferred. Raises ``StoreError``."""
        with waiting_for_store(), closing(self._threads):
            while self._uploads:
                self._uploads.popleft().result()

    def discard(self) -> None:
        """Stop the uploads, and try once to delete the objects. Idempotent."""
        self._threads.close()
        names = [object_name(self._output_id, number) for number in range(self._number)]
        if not names:
            return
        try:
            with no_retries_once(lambda: True):  # the write's own error should not wait
                delete_objects(self._place, names)
        except StoreError as error:
            _log.warning("a failed write may leave objects until its shuffle is dropped: %s", error)


def _compressed(block: Block, widths: list[int]) -> bytes | pa.Buffer:
    data = block.stored(0, block.stored_bytes)
    if data.size > COMPRESSED_BYTES_MAX:
        return data
    narrows = data.size >= NARROWED_BUFFER_BYTES_MIN * len(widths)
    result = compress([data], widths if narrows else (), Level.ZSTD)
    return b"".join(result.buffers) if result.worthwhile else data
