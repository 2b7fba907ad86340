"""The state machine of one read: which parts to request, and which to deliver. Pure.

The fetcher drives the plan. It sends the parts from ``to_request()``, passes the answers to
``resolve()`` in any order, and gets their rows in order from ``take()``.

Invariant: rows are delivered in the order of the handles, then of the partitions, then of writing.
Each part begins at the row where the previous part ended, and together the parts have the row
counts in the handles. Otherwise the output counts as lost.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from laminar.arrow.buffer.blocks import BlockSlice
from laminar.arrow.buffer.segments import Numbers
from laminar.errors import NAMED_MAX, OutputLostError
from laminar.shuffle.retained.handle import ALL_ROWS, ShuffleOutput
from laminar.shuffle.retained.messages import Selection
from laminar.shuffle.retained.parts import Delivery, Part, part_size_among, split_into_parts


class ReadPlan:
    """A read of the ``wanted`` partitions of ``outputs``, about ``prefetch_bytes`` ahead.

    ``rows`` restricts the read to the rows at these positions. ``parts`` replace the usual ones.
    ``open_reads`` is the number of reads on the node, including this one.
    """

    def __init__(
        self,
        outputs: Sequence[ShuffleOutput],
        wanted: Numbers | None,
        prefetch_bytes: int,
        rows: range = ALL_ROWS,
        parts: Iterable[Part] | None = None,
        open_reads: int = 1,
    ) -> None:
        self.outputs = outputs
        self.reserved_bytes = 0
        """The size of the parts that are requested and not yet delivered."""
        self.delivered_bytes = 0
        """The size of the last delivery. The reader resets it once it has yielded those rows."""
        self.lost: dict[ShuffleOutput, str] = {}
        """The outputs that cannot be read, each with the reason."""
        self._prefetch_bytes = prefetch_bytes
        self._part_bytes = part_size_among(open_reads, prefetch_bytes, outputs)
        if parts is None:
            parts = split_into_parts(outputs, wanted, rows, self._part_bytes)
        self._later_parts = iter(parts)
        self._next_part = next(self._later_parts, None)
        """The first part that has not been requested."""
        self._requested: deque[Part] = deque()
        """The parts that are requested and not yet delivered, in the order of delivery."""
        self._follow_ups: list[Part] = []
        """Requested parts that need another request, because their answer lacked rows."""
        self._position = 0
        """The row at which the next answer must begin, within the current group of partitions."""

    @property
    def done(self) -> bool:
        """Whether every row was delivered."""
        return self._next_part is None and not self._requested and not self.lost

    @property
    def needs_request(self) -> bool:
        """Whether the rows that come next have yet to be requested."""
        return not self._requested or bool(self._follow_ups)

    def awaited(self) -> ShuffleOutput | None:
        """Return the output whose rows come next; ``None`` if no part is requested."""
        if not self._requested:
            return None
        return self._requested[0].output

    def to_request(self, free_bytes: int, *, at_least_one: bool = False) -> list[Part]:
        """Reserve and return the next parts that fit in ``free_bytes``, after any follow-ups.

        With ``at_least_one``, a read that has no requested part gets one even beyond the budget,
        or as many small ones as have the size of one.
        """
        parts = self._follow_ups
        self._follow_ups = []
        if self.lost:
            return parts
        if at_least_one and not self._requested:
            free_bytes = max(free_bytes, self._part_bytes)
        free_bytes = min(free_bytes, self._prefetch_bytes - self.reserved_bytes)
        if self.reserved_bytes > 0 and 2 * free_bytes < self.reserved_bytes:
            return parts  # wait for more room, so that one request can carry many small parts

        while self._next_part is not None:
            part = self._next_part
            size = part.request.bytes_max
            is_forced = at_least_one and self.needs_request
            if size > free_bytes and not is_forced:
                break
            free_bytes -= size
            self.reserved_bytes += size
            self._requested.append(part)
            parts.append(part)
            self._next_part = next(self._later_parts, None)
        return parts

    def existence_checks(self) -> list[Part]:
        """Return an existence check for each output that is not known to be lost."""
        return [Part.existence_check(output) for output in self.outputs if output not in self.lost]

    def resolve(self, part: Part, selection: Selection) -> None:
        """Record the holder's answer to ``part``."""
        part.selection = selection
        if selection.lost:
            self.lost.setdefault(part.output, selection.lost)

    def take(self) -> list[Delivery]:
        """Remove and return the next rows that have arrived, up to about one full-size part."""
        deliveries: list[Delivery] = []
        self.delivered_bytes = decoded_bytes = 0
        while self._requested and not self.lost and decoded_bytes < self._part_bytes:
            part = self._requested[0]
            selection = part.selection
            if selection is None:
                break
            if _misses_first_wanted_row(part, selection):
                self._follow_up(part, start=part.request.start // 2)
                break
            if not self._advance(part, selection):
                break
            self.delivered_bytes += part.request.bytes_max
            decoded_bytes += part.decoded_bytes or part.request.bytes_max
            deliveries.append((part.output, _trim_to_wanted_rows(part, selection)))
            if selection.complete:
                if part.on_whole_answer is not None and part.is_first:
                    part.on_whole_answer(selection.slices)
                self._requested.popleft()
                self.reserved_bytes -= part.request.bytes_max
            else:
                part.is_first = False
                self._follow_up(part, start=self._position)
        return deliveries

    def _follow_up(self, part: Part, start: int) -> None:
        """Queue another request for ``part``, from row ``start``. Its reservation stays."""
        part.request = replace(part.request, start=start)
        part.selection = None
        self._follow_ups.append(part)

    def _advance(self, part: Part, selection: Selection) -> bool:
        """Move the position past ``selection``, and return whether its rows may be delivered.

        A gap, an overlap or a wrong row count marks the output as lost.
        """
        if not part.is_first:
            expected_start = self._position
        elif part.request.start == 0:
            expected_start = 0
        else:  # the read skips rows, and only the holder knows where its blocks begin
            expected_start = selection.position
        self._position = expected_start
        for block_slice in selection.slices:
            self._position += block_slice.stop - block_slice.start

        has_gap_or_overlap = bool(selection.slices) and selection.position != expected_start
        makes_no_progress = not selection.slices and not selection.complete
        has_too_few_rows = selection.complete and self._position < part.request.stop
        has_too_many_rows = self._position > part.group_rows
        if has_gap_or_overlap or makes_no_progress or has_too_few_rows or has_too_many_rows:
            self.lost[part.output] = "its holder has other rows than its handle states"
        return not self.lost

    def release(self) -> None:
        """Free the prefetched parts. The plan must not be used afterwards."""
        self._requested.clear()
        self._follow_ups.clear()
        self.reserved_bytes = self.delivered_bytes = 0


def _misses_first_wanted_row(part: Part, selection: Selection) -> bool:
    """Return whether the first wanted row is in a block that begins before the requested rows."""
    if not part.is_first or part.request.start == 0:
        return False
    return not selection.slices or selection.position > part.wanted_rows.start


def _trim_to_wanted_rows(part: Part, selection: Selection) -> list[BlockSlice]:
    if len(part.wanted_rows) == part.group_rows:
        return selection.slices
    slices = []
    position = selection.position
    for block_slice in selection.slices:
        shift = block_slice.start - position  # from a position in the group to a row of the block
        start = max(block_slice.start, part.wanted_rows.start + shift)
        stop = min(block_slice.stop, part.wanted_rows.stop + shift)
        if start < stop:
            slices.append(block_slice._replace(start=start, stop=stop))
        position += block_slice.stop - block_slice.start
    return slices


def output_lost_error(
    outputs: Sequence[ShuffleOutput], reasons: Mapping[ShuffleOutput, str]
) -> OutputLostError:
    """Build the error for a read or merge of ``outputs``; ``reasons`` has the lost ones."""
    lost = [output for output in dict.fromkeys(outputs) if output in reasons]
    remedy = "this error's `outputs`"
    if any(output._is_merged for output in lost):
        remedy = f"the `sources` of {remedy}"
    holders = {output.node for output in lost}
    return OutputLostError(
        f"lost {len(lost):,} of {len(outputs):,} outputs ({_describe_losses(lost, reasons)}). "
        f"Write {remedy} again, and repeat the read with their new handles",
        outputs=lost,
        peer=holders.pop() if len(holders) == 1 else "",
    )


def _describe_losses(lost: list[ShuffleOutput], reasons: Mapping[ShuffleOutput, str]) -> str:
    """Name one lost output for each holder and reason, and count the others."""
    by_holder_and_reason: dict[tuple[str, str], list[ShuffleOutput]] = {}
    for output in lost:
        holder = output.store or output.node
        by_holder_and_reason.setdefault((holder, reasons[output]), []).append(output)
    groups = list(by_holder_and_reason.values())
    descriptions = []
    for first, *others in groups[:NAMED_MAX]:
        subject = str(first)
        if first.owner:
            subject += f" (owned by {first.owner})"
        if others:
            subject += f" and {len(others):,} more there"
        descriptions.append(f"{subject}: {reasons[first]}")
    return "; ".join(descriptions)
