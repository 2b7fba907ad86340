"""``ShuffleReader``: the batches of one read."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from functools import partial
from typing import Final, Self

import anyio
import pyarrow as pa

from laminar.arrow.buffer.blocks import BlockDecoder, BlockSlice
from laminar.arrow.buffer.segments import joined
from laminar.arrow.codec import Piece
from laminar.arrow.concatenation import Concatenator
from laminar.errors import ClosedError, ProtocolError, SpillError
from laminar.model import NodeId
from laminar.shuffle.offload import in_thread
from laminar.shuffle.retained.fetcher import Fetcher, Read
from laminar.shuffle.retained.handle import ShuffleOutput
from laminar.shuffle.retained.read_plan import Delivery
from laminar.support.time_slice import TimeSlice

JOINED_BYTES_MAX: Final = 128 << 10
"""Smaller batches are concatenated, as a consumer has a cost for each."""


class ShuffleReader:
    """Iterates over record batches; created by :meth:`laminar.Node.read_shuffle`.

    It yields every row or raises :class:`~laminar.errors.OutputLostError`, and then raises that
    at each call. A cancelled iteration can be continued. To stop early, call :meth:`aclose` or use
    ``async with``. One task at a time may use it.
    """

    def __init__(
        self,
        fetcher: Fetcher,
        read: Read,
        schema: pa.Schema,
        concatenator: Concatenator,
        trusted: NodeId | None,
    ) -> None:
        self.schema = schema
        """The schema of the rows."""
        self._fetcher, self._read, self._concatenator = fetcher, read, concatenator
        self._trusted = trusted
        """The only node whose values need no validation; ``None`` if that holds for all."""
        self._fetched: list[Delivery] = []
        self._batches: deque[pa.RecordBatch] = deque()
        self._slice = TimeSlice()
        self._guard = anyio.ResourceGuard("reading from")

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        """Stop prefetching, and free what was prefetched. Idempotent."""
        self._fetched = []
        self._batches.clear()
        self._fetcher.end(self._read, ClosedError("this reader is closed: call read_shuffle again"))

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> pa.RecordBatch:
        with self._guard:
            if self._slice.over():
                await self._slice.renew()
            while not self._batches:
                self._fetched = fetched = self._fetched or await self._fetch()
                if not fetched:
                    raise StopAsyncIteration
                decode = partial(self._decode, fetched)
                blocks = (each.block for _, slices in fetched for each in slices)
                ready = all(block.is_ready for block in blocks)
                self._batches += decode() if ready else await in_thread(decode, None)
                self._fetched = []
            return self._batches.popleft()

    async def read_all(self) -> pa.Table:
        """The remaining rows. If it is cancelled, they remain."""
        batches = []
        try:
            async for batch in self:
                batches.append(batch)
        except anyio.get_cancelled_exc_class():
            self._batches.extendleft(reversed(batches))
            raise
        return pa.Table.from_batches(batches, self.schema)

    # The steps of an iteration. The blocking API decodes in the calling thread.

    @property
    def _is_complete(self) -> bool:
        # In this order: another thread may fail the read, which empties its plan.
        return self._read.plan.done and self._read.failure is None

    def _start(self) -> None:
        self._fetcher.start(self._read)

    async def _fetch(self) -> list[Delivery]:
        return await self._fetcher.take(self._read)

    def _decode(self, fetched: Sequence[Delivery]) -> list[pa.RecordBatch]:
        """After a damaged block there are no rows, and the next :meth:`_fetch` raises."""
        pieces: list[Piece] = []
        decoders: dict[bool, BlockDecoder] = {}
        for output, slices in fetched:
            validate = self._trusted not in (None, output.node)
            if validate not in decoders:
                decoders[validate] = BlockDecoder(self.schema, validate_full=validate)
            try:
                rows = decoders[validate].decode_all(slices, self._concatenator)
            except (ProtocolError, SpillError) as error:
                if isinstance(error, ProtocolError) and error.reason == "arrow":
                    raise _invalid(output, error) from error
                self._read.plan.lost[output] = f"it is damaged, or was dropped: {error}"
                return []
            # Measuring a batch takes as long as decoding it, and an estimate is enough.
            pieces += map(Piece, rows, _sizes(slices, len(rows)))
        return list(joined(pieces, self._concatenator, JOINED_BYTES_MAX))


def _sizes(slices: Sequence[BlockSlice], batches: int) -> list[int]:
    """The estimated sizes of decoded ``slices``, which are a batch each or one batch together."""
    sizes = [block.size_bytes * (stop - start) // block.rows for block, _, start, stop in slices]
    return sizes if batches == len(sizes) else [sum(sizes)]


def _invalid(output: ShuffleOutput, error: ProtocolError) -> ProtocolError:
    """A block has its checksum, so writing the output again would give the same one."""
    return ProtocolError(
        error.reason,
        f"{output} was written with invalid Arrow data ({error.detail}): correct those values, or "
        "skip their validation with ShuffleConfig(validate='layout')",
        peer=output.node,
    )
