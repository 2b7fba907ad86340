"""Large AES-GCM records, which replace those of TLS after its handshake. Pure.

Python's ``ssl`` releases the GIL for each record of 16 KiB. These records have up to 2 MiB::

    size u32 | ciphertext: size bytes | tag: 16 bytes

Each direction of a connection has its own random key. The nonce is the number of the record, and
the size is its associated data. An empty record ends the stream.

Invariant: the receiver gets a prefix of the sender's bytes, and the end only after all of them.
See ``docs/design/security.md``.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from typing import Final

import pyarrow as pa
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from laminar.errors import StreamBrokenError
from laminar.net.stream import SendBuffer, join_buffers

KEY_BYTES: Final = 32
NONCE_BYTES: Final = 12
TAG_BYTES: Final = 16
HEADER: Final = struct.Struct("<I")
OVERHEAD_BYTES: Final = HEADER.size + TAG_BYTES

RECORD_BYTES_MAX: Final = 2 << 20
"""The most plaintext in a record."""

SMALL_BYTES: Final = 16 << 10
"""The size of a connection's first records, and of the buffer that an idle connection keeps."""

CHUNK_BYTES: Final = 512 << 10
"""Records are sent once they have this size, so that the peer decrypts them meanwhile."""

_NOTHING: Final = memoryview(b"")


class RecordEncryptor:
    """Encrypts one direction of a connection with ``key``, which must not be used again."""

    def __init__(self, key: bytes) -> None:
        self._cipher = AESGCM(key)
        self._records = 0
        # A record is of no use until it is complete. Records grow with the bytes before them, so
        # that a connection which breaks early delivers most of what it has carried.
        self._record_bytes_max = SMALL_BYTES

    def encrypt(self, buffers: Sequence[SendBuffer]) -> Iterator[memoryview]:
        """Yield the records of ``buffers`` in chunks. Each chunk overwrites the one before."""
        chunk, filled = _NOTHING, 0
        for pieces in self._cut(buffers):
            record_bytes = sum(map(len, pieces)) + OVERHEAD_BYTES
            if filled + record_bytes > len(chunk):
                earlier = chunk[:filled]
                chunk = _allocate((filled + record_bytes) * 9 // 8)  # later records are similar
                chunk[:filled] = earlier
            self._encrypt(pieces, chunk[filled : filled + record_bytes])
            filled += record_bytes
            if filled >= CHUNK_BYTES:
                yield chunk[:filled]
                filled = 0
        if filled:
            yield chunk[:filled]

    def end(self) -> memoryview:
        """Return the record that ends the stream."""
        record = _allocate(OVERHEAD_BYTES)
        self._encrypt([], record)
        return record

    def _cut(self, buffers: Sequence[SendBuffer]) -> Iterator[list[SendBuffer]]:
        """Yield the plaintext of each record, which ends when it is full or at a ``BOUNDARY``."""
        pieces: list[SendBuffer] = []
        free_bytes = self._record_bytes_max
        for buffer in buffers:
            # A view of each of thousands of Arrow buffers would cost more than their encryption.
            rest = buffer if isinstance(buffer, pa.Buffer) else memoryview(buffer).cast("B")
            size = len(rest)
            while size > free_bytes or (pieces and not size):
                view = memoryview(rest)
                yield [*pieces, view[:free_bytes]]
                rest = view[free_bytes:]
                pieces, size, free_bytes = [], len(rest), self._record_bytes_max
            if size:
                pieces.append(rest)
                free_bytes -= size
        if pieces:
            yield pieces

    def _encrypt(self, pieces: list[SendBuffer], record: memoryview) -> None:
        size = len(record) - OVERHEAD_BYTES
        header, nonce = HEADER.pack(size), self._records.to_bytes(NONCE_BYTES)
        self._records += 1
        self._record_bytes_max = min(RECORD_BYTES_MAX, self._record_bytes_max + size // 4)
        record[: HEADER.size] = header
        # A copy costs less than a call of the cipher for each piece, which would release the GIL.
        self._cipher.encrypt_into(nonce, join_buffers(pieces), header, record[HEADER.size :])


class RecordDecryptor:
    """Decrypts the records of a :class:`RecordEncryptor`, of which ``received`` is the beginning.

    Call :meth:`read_into`. While that returns 0 and the stream has not :attr:`ended`, receive into
    :meth:`buffer` and pass the count to :meth:`received`. Only an incomplete or unread record takes
    more than ``SMALL_BYTES`` of memory.
    """

    def __init__(self, key: bytes, received: bytes = b"") -> None:
        self.ended = False
        self.missing_bytes = 0
        """How much of the next record has yet to arrive; 0 if its size is unknown."""
        self._cipher = AESGCM(key)
        self._records = 0
        self._small_buffer = _allocate(SMALL_BYTES)
        self._buffer = memoryview(bytearray(received))
        self._start, self._end = 0, len(received)
        """The range of the buffer that is received and not yet decrypted."""
        self._plaintext = _NOTHING
        """The rest of a record that did not fit into the caller's buffer."""

    def read_into(self, target: memoryview) -> int:
        """Move authenticated bytes to ``target``, and return their number.

        Raises :class:`~laminar.errors.StreamBrokenError`; ``target`` is then undefined.
        """
        if not self._plaintext:
            size = self._size_of_complete_record()
            if size is None:
                return 0
            if size <= len(target):
                self._decrypt(target[:size])
                return size
            plaintext = _allocate(size)
            self._decrypt(plaintext)
            self._plaintext = plaintext
        count = min(len(target), len(self._plaintext))
        target[:count] = self._plaintext[:count]
        self._plaintext = self._plaintext[count:] or _NOTHING
        return count

    def buffer(self) -> memoryview:
        """Return room for the rest of the next record, and for the beginning of later ones."""
        pending = self._end - self._start
        record_bytes = pending + self.missing_bytes
        buffer = self._buffer
        if record_bytes <= SMALL_BYTES:
            buffer = self._small_buffer
        elif not record_bytes < len(buffer) <= 4 * record_bytes:
            buffer = _allocate(record_bytes + 2 * SMALL_BYTES)
        if self._start or buffer is not self._buffer:
            buffer[:pending] = self._buffer[self._start : self._end]
            self._buffer, self._start, self._end = buffer, 0, pending
        return buffer[pending : record_bytes + SMALL_BYTES]

    def received(self, count: int) -> None:
        """Add ``count`` bytes that were received into :meth:`buffer`."""
        self._end += count
        self.missing_bytes = max(0, self.missing_bytes - count)

    def _size_of_complete_record(self) -> int | None:
        pending = self._end - self._start
        if self.ended or pending < HEADER.size:
            return None
        size: int = HEADER.unpack_from(self._buffer, self._start)[0]
        if size > RECORD_BYTES_MAX:
            raise StreamBrokenError(f"cannot decrypt a record: it claims to have {size:,} bytes")
        self.missing_bytes = max(0, size + OVERHEAD_BYTES - pending)
        return None if self.missing_bytes else size

    def _decrypt(self, plaintext: memoryview) -> None:
        """Fill ``plaintext``, which has exactly the size of the next record."""
        record = self._buffer[self._start : self._start + len(plaintext) + OVERHEAD_BYTES]
        nonce = self._records.to_bytes(NONCE_BYTES)
        try:
            self._cipher.decrypt_into(
                nonce, record[HEADER.size :], record[: HEADER.size], plaintext
            )
        except InvalidTag as error:
            raise StreamBrokenError(
                "cannot decrypt a record: it was changed, repeated or reordered in transit"
            ) from error
        self._records += 1
        self._start += len(record)
        self.ended = not plaintext


def _allocate(size: int) -> memoryview:
    """Arrow's allocator reuses large blocks without clearing them, but it releases the GIL."""
    if size <= SMALL_BYTES:
        return memoryview(bytearray(size))
    return memoryview(pa.allocate_buffer(size)).cast("B")
