"""An outbound channel: coalesces small batches, and retains frames until they are consumed.

Pure; see :mod:`laminar.shuffle.outbound.session`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import inf
from typing import assert_never

import pyarrow as pa

from laminar.arrow.codec import (
    BatchEncoder,
    EncodedBatch,
    Piece,
    copied,
    fixed_row_bits,
    has_dictionaries,
    overhead_bytes,
    size_of,
    split_rows,
)
from laminar.arrow.compaction import SLACK_BYTES
from laminar.arrow.ipc_limits import check_carried
from laminar.arrow.known_schema import KnownSchema
from laminar.arrow.unifying import concat
from laminar.config import ShuffleConfig
from laminar.errors import ChannelEndedError, LaminarError
from laminar.model import NodeId
from laminar.shuffle.compression.bodies import CompressibleBody
from laminar.shuffle.outbound.broadcast import Position, SharedData, SharedPiece
from laminar.shuffle.outbound.budget import ChannelAccount, SendBudget, has_slices
from laminar.shuffle.outbound.wait_time import Blocked
from laminar.shuffle.statistics import OutboundChannelStatistics
from laminar.shuffle.window import SendWindow
from laminar.wire import control
from laminar.wire.frames import HEADER, HEADER_BYTES, Flag, Kind, encode_frame
from laminar.wire.messages import Barrier, Data, End, EndSummary, Idle, Watermark

BATCH_OVERHEAD_BYTES = 128
"""Overhead charged per pending batch, so that empty batches are bounded too."""

COLUMN_BYTES_MIN = 512
"""However short the budget is, a frame may have this much for each column."""

FREED_BYTES_MIN = 16 << 10
"""A released channel keeps less than this until it is consumed: the budget has room for that."""

_NO_SCHEMA = pa.schema([])
_RecordBatch = pa.RecordBatch


class OutboundChannel:
    """One channel's coalescing buffer and send window."""

    stopped_consumers: set[NodeId] | None = None
    """The nodes that need no more rows. An exchange shares this set among its channels."""
    _is_partial = False

    def __init__(
        self, name: str, number: int, config: ShuffleConfig, window: SendWindow, budget: SendBudget
    ) -> None:
        control.check_channel_name(name)
        self.name = name
        self.number = number
        self.window = window
        self.ended = False
        self.error: LaminarError | None = None
        """The error that terminated the channel before its end: data loss or a close."""
        self.kept = False
        """Whether to announce the channel to a reconnecting peer even if nothing was sent."""
        self.released = False
        """Whether the channel has no users left, and only delivers data queued before its end."""
        self.handed_over = False
        """Whether the channel's loss is reported, by the next flush, even though it is released."""
        self.announced = False
        """Whether the current connection knows this channel's number."""
        self.fingerprint: Mapping[str, str] = {}
        """The fingerprint of the partitioner that feeds this channel, if any."""
        self.fingerprint_due = False
        """Whether the current connection has yet to carry the fingerprint."""
        self.known = False
        """Whether the channel was announced on any connection, so that the peer may know it."""
        self.scheduled = False
        """Whether the channel is in the session's queue of those with something to send."""
        self.waiting = 0
        """Number of senders waiting for credit; the driver maintains it to keep them in order."""
        self.blocked = Blocked()
        """The total time that senders waited for credit; the driver maintains it."""
        self.begins_behind = window.consumed
        """All frames of this channel have higher sequence numbers than this."""
        self.is_probe = False
        """Whether the channel is empty, and flushes and barriers skip it."""
        self.fails_with_session = False
        """Whether the channel fails with the peer's session, even if everything was consumed."""
        self.exposed_rows = self._rows = 0
        """The rows that were queued before the last disconnect."""
        self.has_lost_rows = False
        """Whether some of the channel's rows went to a session of the peer that has ended."""
        self.input_incarnation: int | None = None
        """If set, the end carries a summary with it."""
        self.request_bytes_max = 2 * config.piece_bytes
        self.account, self._budget = ChannelAccount(budget), budget
        self._has_dictionaries = False
        self._config, self._piece_bytes = config, config.piece_bytes
        self._encoder = BatchEncoder(config.max_frame_bytes, config.ipc_compression)
        self._adaptive = config.compression == "auto"
        self._sealed_batches = self._data_bytes = 0
        self._flush_mark = 1
        self._exposed = 1
        """Frames before this one may have reached a previous incarnation of the peer."""
        self._begin_coalescing()

    def _begin_coalescing(self) -> None:
        # Batches of one schema that are being coalesced, their size, and the room reserved.
        self._pending: list[pa.RecordBatch] = []
        self._pending_bytes = 0
        self._pending_bytes_max = 0
        self._schema = _NO_SCHEMA
        self._row_bits = 0
        """Bits per row of that schema; 0 if rows vary in width."""
        self._known = KnownSchema(_NO_SCHEMA)
        self._coalesced_bytes_max = 0
        """Maximum total size of coalesced batches of that schema."""
        self._join_bytes_max = 0
        """Maximum size of a single batch that is coalesced."""
        self._in_step_with: Position | None = None
        """The piece of a shared stream that was queued last, if nothing else was since."""

    def join(self, batch: pa.RecordBatch) -> bool:
        """Coalesce a small batch with the pending ones; return ``False`` if that is impossible.

        This is the fast path for most small batches. The first one, and any that is rejected here,
        go through :meth:`push_batch`. The size used is a cheap upper bound.
        """
        if not self._pending or type(batch) is not _RecordBatch:
            return False
        if not batch.schema.equals(self._schema, True):
            return False
        size = held = batch.get_total_buffer_size()
        if self._row_bits:
            size = batch.num_rows * self._row_bits >> 3
        elif size > self._join_bytes_max:
            size = size_of(batch)  # slower, but excludes the rest of a slice's parent
        waiting = self._pending_bytes + size + BATCH_OVERHEAD_BYTES
        if size > self._join_bytes_max:
            return False
        if waiting > self._pending_bytes_max and not self._reserve(waiting):
            return False
        if held > size + SLACK_BYTES and not self.account.pin_pending(batch):
            batch = copied(batch)
        self._pending.append(batch)
        self._pending_bytes = waiting
        return True

    def _reserve(self, pending_bytes: int) -> bool:
        """Reserve room for pending batches, in steps, so that most need no accounting."""
        limit = min(self._coalesced_bytes_max, self.limit_bytes - self.window.retained_bytes)
        if pending_bytes > limit:
            return False
        self._pending_bytes_max = min(limit, 2 * pending_bytes)
        self.settle()
        return True

    def settle(self) -> None:
        """Update the budget after frames were queued or consumed."""
        window = self.window
        if not window.freed_up_to:
            self.account.settle(window.retained_bytes + self._pending_bytes_max, window.consumed)

    @property
    def is_worth_freeing(self) -> bool:
        """Whether the channel has no users left, and retains frames that are worth freeing."""
        return self.released and not self.window.freed_up_to and self.used_bytes > FREED_BYTES_MIN

    def free_if_flushed(self) -> None:
        """The latest flush is confirmed: free the frames of an ended channel that it covers."""
        if self._flush_mark == self.window.next_sequence:
            self.window.drop_buffers()
            self.account.settle(0, inf)

    def free(self) -> None:
        """Drop the frames of a removed channel; an error's traceback may keep the channel alive."""
        self._pending = []
        self.window.retained.clear()
        self.window.unsent.clear()
        self.account.unpin_pending()
        self.account.notify(None)
        self.account.settle(0, inf)

    @property
    def limit_bytes(self) -> int:
        """How much data may be queued here now, by the window and by the sender's budget."""
        return min(self.window.window_bytes, self.account.allowance)

    @property
    def used_bytes(self) -> int:
        """Bytes of data queued here and not yet consumed."""
        return self.window.retained_bytes + self._pending_bytes

    def has_capacity(self, size: int) -> bool:
        """Whether a batch of ``size`` bytes may be queued now; always true if no data is queued."""
        used = self.used_bytes
        return used == 0 or used + size <= self.limit_bytes

    def has_window(self, size: int) -> bool:
        """Like :meth:`has_capacity`, for a shared piece, which the budget does not count."""
        return self.window.has_capacity(size, self._pending_bytes)

    def offer_batch(self, batch: pa.RecordBatch) -> bool:
        """Queue all of ``batch`` if there is room for it now."""
        if type(batch) is not _RecordBatch:
            return False  # from another library: the driver converts it to record batches
        size, window, budget = size_of(batch), self.window, self._budget
        used = window.retained_bytes + self._pending_bytes
        if used + size > window.window_bytes or size > budget.free_bytes:
            alone = not used and size <= min(self._piece_bytes, self._frame_bytes_max(batch))
            if not alone and used + size > self.limit_bytes:
                return False
        self._push_pieces(batch, size)
        return True

    def _push_pieces(self, batch: pa.RecordBatch, size: int) -> None:
        if size <= self._piece_bytes:
            self.push_batch(batch, size)
        else:
            for piece in self.pieces(batch):
                self.push_batch(*piece)

    def push(self, message: Data | SharedData | Watermark) -> None:
        """Queue ``message`` without looking for room."""
        if isinstance(message, Watermark):
            self.push_message(message)
        elif isinstance(message, SharedData):
            for piece in message.pieces:
                self.push_shared(piece)
        elif not self.join(message.batch):
            self._push_pieces(message.batch, size_of(message.batch))

    def pieces(self, batch: pa.RecordBatch) -> list[Piece]:
        """``batch`` in slices that fit a frame each. An oversized row fails before any is sent."""
        size = size_of(batch)
        if size <= self._config._unsplit_bytes_max and not has_dictionaries(batch.schema):
            return [Piece(batch, size)]
        return list(split_rows(batch, self._piece_bytes, self._config.max_frame_bytes))

    def offer_shared(self, pieces: Sequence[SharedPiece]) -> bool:
        """Queue all ``pieces`` of a shared batch if there is room for them now."""
        first, *rest = pieces
        size = self.shared_size(first) + sum(piece.size for piece in rest)
        if rest and self.used_bytes + size > self.window.window_bytes:
            return False
        if not self.has_window(size):
            return False
        for piece in pieces:
            self.push_shared(piece)
        return True

    def within_budget(self, piece: Piece) -> list[Piece]:
        """``piece``, cut finer if the budget has no room for it even in an empty channel."""
        bytes_max = self._frame_bytes_max(piece.rows)
        if piece.size <= bytes_max:
            return [piece]
        return list(split_rows(piece.rows, bytes_max * 3 // 4, self._config.max_frame_bytes))

    def _frame_bytes_max(self, batch: pa.RecordBatch) -> int:
        return max(self.account.allowance, COLUMN_BYTES_MIN * (1 + batch.num_columns))

    def check_schema(self, schema: pa.Schema) -> bool:
        """Whether ``schema`` is that of the last batch.

        Raises :class:`~laminar.errors.SchemaError` when it is of a kind that cannot be sent.
        """
        known = self._known.matches(schema)
        if not known:
            check_carried(schema)
        return known

    def push_batch(self, batch: pa.RecordBatch, size: int) -> None:
        """Queue a batch that fits a frame and for which there is room.

        ``size`` is its :func:`~laminar.arrow.codec.size_of`.
        """
        if self.ended:
            self._check_open()
        schema = batch.schema
        known = self._known.matches(schema) or self.check_schema(schema)
        if self._pending:
            self.seal()
        if not known:
            self._known = KnownSchema(schema)
            self._encoder.restart()
            self._schema = schema
            self._has_dictionaries = has_dictionaries(schema)
            self._row_bits = fixed_row_bits(schema)
            self._coalesced_bytes_max = self._coalescing_limit(batch)
            self._join_bytes_max = min(self._config.coalesce_bytes, self._coalesced_bytes_max)
        if size > self._join_bytes_max:
            self._push_batch(batch, 1)
            return
        held = batch.get_total_buffer_size()
        if held > size + SLACK_BYTES and not self.account.pin_pending(batch):
            self._push_batch(batch, 1)  # encoding is the cheapest copy
            return
        self._pending.append(batch)
        self._pending_bytes = self._pending_bytes_max = size + BATCH_OVERHEAD_BYTES
        self.settle()

    def _coalescing_limit(self, batch: pa.RecordBatch) -> int:
        """The coalescing limit: the result must fit a frame, as no caller would see an error.

        The size of dictionaries is known only after encoding, so a batch with any is never
        coalesced, and an error reaches its sender.
        """
        if self._known.subtle or self._has_dictionaries:
            return -1
        # Concatenation can add bytes: a validity bitmap for all rows, if only some parts have one.
        available = (self._config.max_frame_bytes - overhead_bytes(batch)) // 2
        return min(self._config.target_frame_bytes, available)

    def shared_size(self, piece: SharedPiece) -> int:
        """Bytes that ``piece``, of a batch that other channels carry too, would take here.

        Raises what :meth:`push_batch` would.
        """
        self._check_open()
        return piece.body_after(None if self._pending else self._in_step_with).size

    def push_shared(self, piece: SharedPiece) -> None:
        """Queue ``piece``, for which there is room."""
        self.seal()
        body = piece.body_after(self._in_step_with)
        compressible = piece.compressible(body) if self._adaptive else None
        self.account.share(self.window.next_sequence, body.size)
        self._rows += piece.rows
        self._push_body(body, 1, compressible, piece.saved_bytes)
        self._in_step_with = piece.position
        self._encoder.restart()

    def push_message(self, message: Barrier | Watermark | End) -> None:
        """Queue a control message, behind everything queued so far."""
        self._check_open()
        if self._pending:
            self.seal()
        window = self.window
        sequence = window.next_sequence
        if isinstance(message, Watermark):
            flags = Flag.IDLE if type(message) is Idle else 0
            frame = control.encode_watermark(message.timestamp, self.number, sequence, flags)
        elif isinstance(message, Barrier):
            body = control.encode_barrier(message.barrier, sequence - 1)
            frame = encode_frame(Kind.BARRIER, body, channel=self.number, sequence=sequence)
        elif isinstance(message, End):
            known = self.input_incarnation
            summary = None if known is None else EndSummary(self._rows, known, self._is_partial)
            body = b"" if summary is None else control.encode(summary)
            frame = encode_frame(Kind.END, body, channel=self.number, sequence=sequence)
            self.ended = True
        else:
            assert_never(message)
        window.push(0, len(frame), (frame,))

    def on_credit_flags(self, peer: NodeId, flags: int) -> None:
        """Record whether the consumer on ``peer`` has stopped receiving."""
        if flags & Flag.NO_ROWS and self.stopped_consumers is not None:
            self.stopped_consumers.add(peer)
            self._is_partial = True

    def seal(self) -> None:
        """Encode the pending batches as one frame."""
        pending = self._pending
        if not pending:
            return
        self._pending, self._pending_bytes, self._pending_bytes_max = [], 0, 0
        self.account.unpin_pending()
        batch = pending[0] if len(pending) == 1 else concat(pending)
        self._push_batch(batch, len(pending))
        self.settle()

    def _check_open(self) -> None:
        if self.ended:
            raise ChannelEndedError(
                f"channel {self.name!r} was ended; nothing can be sent after End"
            )

    def _push_batch(self, batch: pa.RecordBatch, batches: int) -> None:
        body, compressible = self._encoder.encode(batch, same_schema=True), None
        if has_slices(body.buffers):
            size = size_of(batch) if self._has_dictionaries else body.size
            body.buffers[:] = self.account.retain(self.window.next_sequence, body.buffers, size)
        self.account.add(body.size)
        self._rows += batch.num_rows
        if self._adaptive:
            compressible = CompressibleBody(body.buffers, self._schema)
        self._push_body(body, batches, compressible, self._encoder.saved_bytes)
        self._in_step_with = None

    def _push_body(
        self, body: EncodedBatch, batches: int, compressible: CompressibleBody | None, saved: int
    ) -> None:
        starts, buffers, size = body
        flags = Flag.STREAM_START if starts else 0
        header = HEADER.pack(size, Kind.DATA, flags, self.number, self.window.next_sequence)
        self.window.push(size, HEADER_BYTES + size, (header, *buffers), compressible, saved)
        self._sealed_batches += batches
        self._data_bytes += size

    def disconnected(self) -> None:
        """Restart the IPC stream after a disconnect, so later frames are independent of it.

        They can then be delivered even if a new incarnation of the peer answers.
        """
        self._exposed, self.exposed_rows = self.window.next_sequence, self._rows
        self._encoder.restart()
        self._in_step_with = None

    @property
    def exposed(self) -> bool:
        """Whether any frame queued before the last disconnect is still unconsumed."""
        retained = self.window.retained
        return bool(retained) and retained[0].sequence < self._exposed

    def mark_flush(self) -> None:
        """Mark everything queued so far as covered by the next flush."""
        self.seal()
        self._flush_mark = self.window.next_sequence

    @property
    def past_flush_mark(self) -> bool:
        """Whether OPEN and all frames before the flush mark were handed to the connection."""
        return self.announced and self.window.first_unsent >= self._flush_mark

    @property
    def pending(self) -> bool:
        """Whether any batches are being coalesced."""
        return bool(self._pending)

    @property
    def used(self) -> bool:
        """Whether anything was queued here that is not yet consumed."""
        return bool(self._pending or self.window.retained)

    @property
    def last_queued(self) -> int:
        """The sequence number of the frame that holds, or will hold, the last queued message."""
        return self.window.next_sequence - (not self._pending)

    @property
    def finished(self) -> bool:
        """Whether the channel's end was consumed, so nothing more will be sent or retransmitted."""
        return self.ended and not self.used and not self.waiting

    @property
    def idle(self) -> bool:
        """Whether everything was handed to the connection."""
        return not self._pending and not self.window.unsent

    @property
    def queued(self) -> int:
        """A counter that increases with everything queued: the opening, batches, control frames."""
        return self._sealed_batches + len(self._pending) + self.window.next_sequence

    def statistics(self, now: float) -> OutboundChannelStatistics:
        """A snapshot, at ``now`` seconds of the driver's clock."""
        used_bytes = self.used_bytes
        return OutboundChannelStatistics(
            frames=self.window.next_sequence - 1 - self.begins_behind,
            batches=self._sealed_batches + len(self._pending),
            bytes=self._data_bytes,
            window_used_bytes=used_bytes,
            window_used_frames=len(self.window.retained) + self.pending,
            credit_bytes=max(0, self.limit_bytes - used_bytes),
            blocked_s=self.blocked.seconds(now),
        )
