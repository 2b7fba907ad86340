"""Frame bodies before compression at the sender, and before decompression at the receiver."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext, suppress

import pyarrow as pa

from laminar.arrow.compression.codec import Compressed, Level, compress, decompress, original_size
from laminar.arrow.compression.layout import buffer_widths
from laminar.errors import ProtocolError


class CompressibleBody:
    """The IPC messages of a DATA frame, which a connection may compress when it writes them.

    A ``shared`` body belongs to the frames of several peers, and is compressed once per level.
    Without a ``schema``, the body is any bytes.
    """

    __slots__ = ("_buffers", "_results", "_schema", "lock", "shared")

    def __init__(
        self,
        buffers: Sequence[bytes | pa.Buffer],
        schema: pa.Schema | None,
        *,
        shared: bool = False,
    ) -> None:
        self.shared = shared
        self.lock: AbstractContextManager[object] | None = None
        """Set by the driver before threads compress a shared body."""
        self._buffers = buffers
        self._schema = schema
        self._results: dict[Level, Compressed] = {}

    def compress(self, level: Level) -> Compressed:
        with self.lock or nullcontext():
            result = self._results.get(level)
            if result is None:
                widths = () if self._schema is None else buffer_widths(self._schema)
                result = compress(self._buffers, widths, level)
                if self.shared:
                    self._results[level] = result
            return result


class CompressedBody:
    """A received body. Its length is that after decompression, which counts against the window.

    Raises :class:`~laminar.errors.ProtocolError` if that exceeds ``bytes_max``.
    """

    __slots__ = ("_content", "_size", "prefetched")

    def __init__(self, body: bytes | pa.Buffer, bytes_max: int) -> None:
        self._size = original_size(body)
        if self._size > bytes_max:
            raise ProtocolError(
                "size",
                f"a body of {len(body):,} bytes decompresses to {self._size:,}, more than the "
                f"largest frame of {bytes_max:,}",
            )
        self._content = body
        self.prefetched = False
        """Whether the driver has tried to :meth:`prefetch` it."""

    def __len__(self) -> int:
        return self._size

    def original(self) -> bytes | pa.Buffer:
        """The decompressed body. Thread-safe; raises :class:`~laminar.errors.ProtocolError`."""
        content = self._content
        if len(content) < self._size:
            content = self._content = decompress(content)
        return content

    def prefetch(self) -> None:
        """Decompress the body ahead of :meth:`original`."""
        with suppress(ProtocolError):  # raised again when the frame is consumed
            self.original()
