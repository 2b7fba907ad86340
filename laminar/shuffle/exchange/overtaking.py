"""Unaligned barriers: a barrier is emitted ahead of the queued rows that it overtakes.

Invariant: when a barrier is emitted, every row that preceded it is either consumed or in the list
returned with it. Those rows stay queued, and are emitted after the barrier.

A barrier needs no data credit, so it arrives soon after it is sent. However, an earlier send that
is waiting for credit can delay it. Such a sender gets the credit of its oldest rows before they are
consumed: as much as it needs, up to one window in total.
"""

from __future__ import annotations

from typing import TypeAlias

import pyarrow as pa

from laminar.errors import ProtocolError
from laminar.model import CheckpointId
from laminar.shuffle.aligner import Aligned, BarrierAligner, Held
from laminar.shuffle.inbound.items import Item, barrier_in, free, is_free, is_short, read
from laminar.wire.messages import Barrier, Data, End

Overtaken: TypeAlias = tuple[list[Aligned], list[pa.RecordBatch]]
"""The events to emit, and the rows that the barrier overtook."""


def overtake(
    aligner: BarrierAligner[Item],
    checkpoint_id: CheckpointId,
    frame_bytes: int,
    window_bytes: int,
    now: float,
) -> Overtaken | None:
    """Emit the barrier of ``checkpoint_id`` if all inputs have sent it; otherwise return ``None``.

    The result is empty if the checkpoint is finished, or an item before the barrier cannot be
    decoded. ``frame_bytes`` is the size of the frames that senders may be waiting to send.
    """
    waiting = aligner.undelivered(checkpoint_id)
    if waiting is None:
        return [], []
    try:
        barriers = [_find(held, checkpoint_id) for held in waiting.values()]
        found = [candidate for candidate in barriers if candidate is not None]
        if len(found) < len(barriers):
            for held, barrier in zip(waiting.values(), barriers, strict=True):
                if barrier is None:
                    _return_credit(held, frame_bytes, window_bytes)
            return None
        batches: list[pa.RecordBatch] = []
        for held, (index, _) in zip(waiting.values(), found, strict=True):
            batches += _rows_before(held, index)
    except ProtocolError:  # raised again when the item is consumed
        return [], []
    return aligner.overtake(found[0][1], now), batches


def _find(held: Held[Item], checkpoint_id: CheckpointId) -> tuple[int, Barrier] | None:
    for index, (item, _) in enumerate(held):
        barrier = barrier_in(item)
        if barrier is not None and barrier.barrier.checkpoint_id == checkpoint_id:
            return index, barrier
    return None


def _rows_before(held: Held[Item], end: int) -> list[pa.RecordBatch]:
    """Decode the batches before index ``end``, leaving them queued."""
    batches = []
    for index in range(end):
        waiting, size = held[index]
        item, message = read(waiting)
        held[index] = item, size
        if isinstance(message, Data):
            batches.append(message.batch)
    return batches


def _return_credit(held: Held[Item], frame_bytes: int, window_bytes: int) -> None:
    """Return credit early to the sender of ``held``, if it may be blocked."""
    frame_bytes = max([frame_bytes, *(size for _, size in held)])
    freed = 0
    for index, (waiting, size) in enumerate(held):
        if not is_free(waiting):
            if not is_short(waiting, frame_bytes) or (freed and freed + size > window_bytes):
                return
            item, message = read(waiting)
            if isinstance(message, End):
                return  # consuming End early would let the sender reset the channel
            held[index] = free(item), size
        freed += size
