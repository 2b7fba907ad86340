"""``ShuffleReader``: takes the blocks of one read from the fetcher, and decodes them to batches."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple, Self

import anyio
import pyarrow as pa

from laminar.arrow.buffer.blocks import BlockSlice
from laminar.arrow.buffer.decoding import BlockDecoder, HeaderCache
from laminar.arrow.buffer.segments import joined
from laminar.arrow.codec import Piece
from laminar.arrow.concatenation import Concatenator
from laminar.errors import ClosedError, ProtocolError, SpillError
from laminar.model import NodeId
from laminar.shuffle.offload import in_thread
from laminar.shuffle.retained.fetcher import Fetcher
from laminar.shuffle.retained.handle import ShuffleOutput
from laminar.shuffle.retained.parts import Delivery
from laminar.shuffle.retained.reads import Read
from laminar.support.async_only import AsyncOnly
from laminar.support.time_slice import TimeSlice

JOINED_BYTES_MAX: Final = 128 << 10
"""Batches below this size are concatenated, because consumers have a fixed cost per batch."""


class ShuffleReader(AsyncOnly):
    """An async iterator of record batches; created by :meth:`laminar.Node.read_shuffle`.

    The reader yields every row or raises :class:`~laminar.errors.OutputLostError`, which it then
    raises at every call. A cancelled iteration can be continued. To stop early, call :meth:`aclose`
    or use ``async with``. Only one task at a time may use a reader.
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
        self._fetcher = fetcher
        self._read = read
        # ``trusted`` is the only node whose values need no validation; ``None`` trusts all nodes.
        self._decoder = DeliveryDecoder(
            schema,
            concatenator,
            fetcher.header_cache,
            validates=lambda output: trusted is not None and output.node != trusted,
        )
        self._undecoded: list[Delivery] = []
        """Fetched rows, which are kept here so that a cancelled decoding does not lose them."""
        self._batches: deque[pa.RecordBatch] = deque()
        self._time_slice = TimeSlice()
        self._guard = anyio.ResourceGuard("reading from")

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        """Stop prefetching, and free the prefetched rows. Idempotent."""
        # Fail first: a blocking caller that finds no batch must not take the read for complete.
        error = ClosedError("this reader is closed: call read_shuffle again")
        self._fetcher.abort(self._read, error)
        self._undecoded = []
        self._batches.clear()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> pa.RecordBatch:
        with self._guard:
            if self._time_slice.over():
                await self._time_slice.renew()
            while not self._batches:
                if not self._undecoded:
                    self._undecoded = await self._fetch()
                if not self._undecoded:
                    raise StopAsyncIteration
                if _are_blocks_ready(self._undecoded):
                    self._batches += self._decode(self._undecoded)
                else:
                    self._batches += await in_thread(partial(self._decode, self._undecoded), None)
                self._undecoded = []
            return self._pop_batch()

    async def read_all(self) -> pa.Table:
        """Read the remaining rows into a table. A cancelled call leaves them in the reader."""
        batches = []
        try:
            async for batch in self:
                batches.append(batch)
        except anyio.get_cancelled_exc_class():
            self._batches.extendleft(reversed(batches))
            raise
        return pa.Table.from_batches(batches, self.schema)

    # The blocking API calls the steps below separately, to decode in the user's thread.

    @property
    def _is_complete(self) -> bool:
        # Check the failure last: another thread may fail the read, which also empties its plan.
        read = self._read
        return read.plan.done and not read.ready_rows and read.failure is None

    def _pop_batch(self) -> pa.RecordBatch:
        """Remove the next decoded batch. Raises ``IndexError`` if there is none."""
        batch = self._batches.popleft()
        if not self._batches:
            self._release_delivery()
        return batch

    def _release_delivery(self) -> None:
        """Return the memory of the rows that were fetched last to the budget, in any thread."""
        self._read.plan.delivered_bytes = 0

    def _start(self) -> None:
        self._fetcher.start(self._read)

    async def _fetch(self) -> list[Delivery]:
        return await self._fetcher.take(self._read)

    def _decode(self, deliveries: Sequence[Delivery]) -> list[pa.RecordBatch]:
        """Decode fetched blocks. If a block is damaged, return no rows; the next fetch raises."""
        return self._decoder.decode(deliveries, self._read.plan.lost)


class DeliveryDecoder(NamedTuple):
    """Decodes the fetched blocks of one read."""

    schema: pa.Schema
    concatenator: Concatenator
    header_cache: HeaderCache
    validates: Callable[[ShuffleOutput], bool]
    """Whether the values of an output are validated."""

    def decode(
        self, deliveries: Sequence[Delivery], lost: dict[ShuffleOutput, str]
    ) -> list[pa.RecordBatch]:
        """Return the rows. If a block is damaged, return none, and add its output to ``lost``."""
        pieces: list[Piece] = []
        decoders: dict[bool, BlockDecoder] = {}
        for output, slices in deliveries:
            validate = self.validates(output)
            if validate not in decoders:
                decoders[validate] = BlockDecoder(
                    self.schema, self.header_cache, validate_full=validate
                )
            try:
                batches = decoders[validate].decode_all(slices, self.concatenator)
            except (ProtocolError, SpillError) as error:
                if isinstance(error, ProtocolError) and error.reason == "arrow":
                    # Not a loss: the checksum matched, so a rerun would write the same block.
                    raise _invalid_data_error(output, error) from error
                lost[output] = f"it is damaged, or was dropped: {error}"
                return []
            # Measuring a batch takes as long as decoding it, and an estimate is enough.
            sizes = _estimate_batch_sizes(slices, len(batches))
            pieces += map(Piece, batches, sizes)
        return list(joined(pieces, self.concatenator, JOINED_BYTES_MAX))


def _are_blocks_ready(deliveries: Sequence[Delivery]) -> bool:
    """Return whether all blocks can be decoded without blocking the event loop."""
    for _, slices in deliveries:
        for block, header, _, _ in slices:
            if not block.is_ready or (header is not None and not header.is_ready):
                return False
    return True


def _estimate_batch_sizes(slices: Sequence[BlockSlice], batch_count: int) -> list[int]:
    """Estimate the size of each batch. The decoder makes one batch per slice, or one in total."""
    sizes = [block.size_bytes * (stop - start) // block.rows for block, _, start, stop in slices]
    if batch_count == len(sizes):
        return sizes
    return [sum(sizes)]


def _invalid_data_error(output: ShuffleOutput, error: ProtocolError) -> ProtocolError:
    return ProtocolError(
        error.reason,
        f"{output} was written with invalid Arrow data ({error.detail}): correct those values, or "
        "skip their validation with ShuffleConfig(validate='layout')",
        peer=output.node,
    )
