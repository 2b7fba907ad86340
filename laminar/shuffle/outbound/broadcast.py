"""Batches for many peers, encoded once.

The bodies of a channel are one Arrow IPC stream. A shared stream is one that several channels
carry: each piece of it is encoded once, and the same buffers are queued for every peer. A piece
depends on the stream's earlier schema and dictionaries, so a channel can reuse it only if its last
body was the preceding piece. Any other channel gets a self-contained body, which brings it in sync:
its schema and dictionaries are then those of the shared stream at that piece.
"""

from __future__ import annotations

from typing import NamedTuple, TypeAlias

import pyarrow as pa

from laminar.arrow.codec import BatchEncoder, EncodedBatch, size_of, split_rows
from laminar.config import ShuffleConfig
from laminar.shuffle.compression.bodies import CompressibleBody
from laminar.shuffle.outbound.budget import detached, has_slices
from laminar.wire.messages import ChannelMessage

Position: TypeAlias = tuple[object, int]
"""A shared stream, and the number of a piece in it."""


class SharedPiece:
    """One frame's worth of a shared stream."""

    def __init__(
        self,
        batch: pa.RecordBatch,
        position: Position,
        body: EncodedBatch,
        saved_bytes: int,
        config: ShuffleConfig,
    ) -> None:
        self.saved_bytes = saved_bytes
        self.schema = batch.schema
        self.rows, self.size = batch.num_rows, body.size
        self.position = position
        self._batch = batch
        self._body = body
        self._self_contained = body if body.starts else None
        self._config = config
        self._compressible: dict[bool, CompressibleBody] = {}

    def body_after(self, last: Position | None) -> EncodedBatch:
        """The body for a channel whose previous body was the shared piece at ``last``, if any.

        Raises :class:`~laminar.errors.BatchTooLargeError` when the dictionaries do not fit.
        """
        stream, number = self.position
        if last is not None and last[0] is stream and last[1] == number - 1:
            return self._body
        if self._self_contained is None:
            encoder = BatchEncoder(self._config.max_frame_bytes, self._config.ipc_compression)
            self._self_contained = _encoded(encoder, self._batch)
        return self._self_contained

    def compressible(self, body: EncodedBatch) -> CompressibleBody:
        """A result of :meth:`body_after`, as one object for all connections to compress."""
        if body.starts not in self._compressible:
            shared = CompressibleBody(body.buffers, self.schema, shared=True)
            self._compressible[body.starts] = shared
        return self._compressible[body.starts]


class SharedData(NamedTuple):
    """A batch for many peers: a message like ``Data``, which is what each of them receives."""

    pieces: tuple[SharedPiece, ...]
    channel: str


Sendable: TypeAlias = ChannelMessage | SharedData
"""A message that a link accepts."""


def check_message(message: object) -> None:
    """Raise ``TypeError`` unless ``message`` is one that a user sends."""
    if not isinstance(message, Sendable):
        raise TypeError(
            f"expected Data, Barrier, Watermark or End, got {type(message).__name__}; wrap a "
            "batch as Data(batch)"
        )


class SharedStream:
    """Encodes batches once for all channels of one name."""

    def __init__(self, channel: str, config: ShuffleConfig) -> None:
        self._channel = channel
        self._config = config
        self._encoder = BatchEncoder(config.max_frame_bytes, config.ipc_compression)
        self._pieces = 0

    def encode(self, batch: pa.RecordBatch) -> SharedData:
        """``batch``, cut by rows into frames, as a message for any number of peers.

        Raises :class:`~laminar.errors.BatchTooLargeError` as sending it would.
        """
        config = self._config
        pieces = []
        for rows, _ in split_rows(batch, config.piece_bytes, config.max_frame_bytes):
            body = _encoded(self._encoder, rows)
            self._pieces += 1
            saved = self._encoder.saved_bytes
            pieces.append(SharedPiece(rows, (self, self._pieces), body, saved, config))
        return SharedData(tuple(pieces), self._channel)


def _encoded(encoder: BatchEncoder, batch: pa.RecordBatch) -> EncodedBatch:
    """A slice is copied, once for all peers, so that a stalled one does not keep its parent."""
    body = encoder.encode(batch)
    if not has_slices(body.buffers):
        return body
    return body._replace(buffers=detached(body.buffers, size_of(batch)))
