"""Records what was sent and received, and checks the delivery invariants.

Each row carries its sender, channel, sequence number, checkpoint interval and generation: the
number of losses reported to its sender on that channel so far.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

import pyarrow as pa

from laminar.model import BarrierFlags, CheckpointBarrier, CheckpointId, Epoch
from laminar.wire.messages import Barrier, ChannelMessage, Data, Watermark

SCHEMA = pa.schema(
    [
        ("sender", pa.string()),
        ("channel", pa.string()),
        ("generation", pa.int32()),
        ("interval", pa.int32()),
        ("number", pa.int32()),
        ("pad", pa.string()),
    ]
)
WITH_DICTIONARY = SCHEMA.set(5, pa.field("pad", pa.dictionary(pa.int8(), pa.string())))
NUMBERS_MAX = 1 << 24
INTERVALS_MAX = 1 << 16


class Violation(AssertionError):
    """The fabric violated an invariant."""

    def __init__(self, invariant: str, detail: str) -> None:
        super().__init__(f"{invariant}: {detail}")
        self.invariant = invariant


def pad_of(number: int, pad_bytes: int) -> str:
    return f"{number % 7}" + "." * pad_bytes


@dataclass
class Lane:
    """What one node sends to another on one channel, as both ends see it."""

    sender: str
    receiver: str
    channel: str
    # the sender's side
    next_number: int = 0
    interval: int = 0
    optional: set[int] = field(default_factory=set)
    """Numbers of rows whose send was cancelled or failed: they may have arrived, or not."""
    uncertain_intervals: set[int] = field(default_factory=set)
    """Intervals whose barrier was in a cancelled or failed send."""
    required: dict[int, set[int]] = field(default_factory=dict)
    """By generation: numbers of the rows that must arrive."""
    required_controls: Counter[int] = field(default_factory=Counter)
    """By generation: how many barriers, watermarks and ends must arrive."""
    excused_controls: int = 0
    """How many of those may have been lost in a receiver crash."""
    # the receiver's side
    generation: int = -1
    last_number: int = -1
    seen_interval: int = 0
    seen: set[int] = field(default_factory=set)
    """Numbers of the received rows."""
    seen_controls: Counter[int] = field(default_factory=Counter)
    ended: bool = False
    reported: bool = False
    """Whether a loss was reported since the last message."""
    gap: bool = False
    """Whether the next message may skip lost rows."""

    @property
    def name(self) -> str:
        return f"{self.sender}->{self.receiver}/{self.channel}"

    def missing(self, generation: int) -> str:
        """Describe the required messages of ``generation`` that are missing; empty if none."""
        rows = len(self.required.get(generation, set()) - self.seen)
        controls = self.required_controls[generation] - self.seen_controls[generation]
        if not rows and 0 <= controls <= self.excused_controls:
            return ""
        return f"{self.name} lacks {rows} rows, {controls} controls"


class Ledger:
    """All lanes. ``fail`` is called for each violation."""

    def __init__(self, fail: Callable[[str, str], None]) -> None:
        self.lanes: dict[tuple[str, str, str], Lane] = {}
        self.generations: dict[str, int] = {}
        """By lane: the number of losses reported to its sender."""
        self.alignments: dict[str, int] = {}
        """By receiver: the newest aligned checkpoint."""
        self.marks: dict[str, int] = {}
        """By receiver: the newest watermark of all inputs."""
        self._fail = fail

    def lane(self, sender: str, receiver: str, channel: str) -> Lane:
        key = (sender, receiver, channel)
        if key not in self.lanes:
            self.lanes[key] = Lane(*key)
        return self.lanes[key]

    def generation(self, lane: Lane) -> int:
        return self.generations.setdefault(lane.name, 0)

    def lost(self, lane: Lane) -> None:
        """Start a new generation: the sender learned of a loss on ``lane``, or restarted."""
        self.generations[lane.name] = self.generation(lane) + 1

    def crashed(self, lane: Lane) -> None:
        """The receiver crashed, losing what it had received but not consumed.

        The sender may never learn of that. But later messages must arrive or be reported lost.
        """
        generation = self.generation(lane)
        lane.reported = True
        lane.required[generation] = lane.required.get(generation, set()) & lane.seen
        lane.excused_controls = lane.required_controls[generation] - lane.seen_controls[generation]

    # -- the sender's side ---------------------------------------------------------------

    def batch(self, lane: Lane, rows: int, pad_bytes: int, dictionary: bool) -> pa.RecordBatch:
        """The next rows of ``lane``."""
        numbers = range(lane.next_number, lane.next_number + rows)
        lane.next_number += rows
        pads = pa.array([pad_of(number, pad_bytes) for number in numbers], pa.string())
        columns = [
            pa.array([lane.sender] * rows),
            pa.array([lane.channel] * rows),
            pa.array([self.generation(lane)] * rows, pa.int32()),
            pa.array([lane.interval] * rows, pa.int32()),
            pa.array(numbers, pa.int32()),
            pads.dictionary_encode().cast(WITH_DICTIONARY.field(5).type) if dictionary else pads,
        ]
        schema = WITH_DICTIONARY if dictionary else SCHEMA
        return pa.RecordBatch.from_arrays(columns, schema=schema)

    def barrier(self, lane: Lane) -> CheckpointBarrier:
        """The next barrier of ``lane``; rows from now on belong to the next interval."""
        lane.interval += 1
        return self.barrier_of(lane)

    def barrier_of(self, lane: Lane) -> CheckpointBarrier:
        return CheckpointBarrier(
            CheckpointId(lane.interval), Epoch(self.generation(lane)), BarrierFlags.NONE
        )

    def watermark(self, lane: Lane) -> int:
        """A timestamp that encodes its position in the lane."""
        past = self.generation(lane) * INTERVALS_MAX + lane.interval
        return past * NUMBERS_MAX + lane.next_number

    def sent(self, lane: Lane, generation: int, first: int) -> None:
        """Require the rows of ``lane`` from number ``first`` on to arrive."""
        lane.required.setdefault(generation, set()).update(range(first, lane.next_number))

    def uncertain(self, lane: Lane, first: int, interval: int) -> None:
        """Make the messages of ``lane`` since ``first`` and ``interval`` optional."""
        lane.optional.update(range(first, lane.next_number))
        lane.uncertain_intervals.update(range(interval + 1, lane.interval + 1))

    # -- the receiver's side -------------------------------------------------------------

    def received(self, sender: str, receiver: str, message: ChannelMessage) -> None:
        lane = self.lane(sender, receiver, message.channel)
        if lane.ended:
            self._fail("order", f"{lane.name}: {type(message).__name__} after the end")
        if isinstance(message, Data):
            self._rows(lane, message.batch)
        elif isinstance(message, Barrier):
            self._barrier(lane, message.barrier)
        elif isinstance(message, Watermark):
            past, number = divmod(message.timestamp, NUMBERS_MAX)
            generation, interval = divmod(past, INTERVALS_MAX)
            self._enter(lane, generation)
            self._cross(lane, interval, "watermark")
            if lane.last_number >= number:
                self._fail("order", f"{lane.name}: row {lane.last_number} before {number}'s mark")
            self._skip_to(lane, number)
            lane.seen_controls[generation] += 1
        else:
            lane.ended = True
            generation = max(lane.generation, self.generation(lane))
            self._enter(lane, generation)
            lane.seen_controls[generation] += 1

    def aligned(self, receiver: str, barrier: CheckpointBarrier) -> None:
        """An aligned barrier was emitted at ``receiver``."""
        for lane in self.lanes.values():
            if lane.receiver == receiver and not lane.ended:
                self._cross(lane, barrier.checkpoint_id - 1, f"barrier {barrier.checkpoint_id}")
                lane.seen_interval = barrier.checkpoint_id
        if barrier.checkpoint_id != self.alignments.get(receiver, 0) + 1:
            self._fail("barrier", f"{receiver}: {barrier.checkpoint_id} is out of order")
        self.alignments[receiver] = barrier.checkpoint_id

    def passed(self, receiver: str, timestamp: int) -> None:
        """The combined watermark advanced at ``receiver``: no row may have a lower number."""
        if timestamp <= self.marks.get(receiver, -1):
            self._fail("watermark", f"{receiver}: {timestamp} after {self.marks[receiver]}")
        self.marks[receiver] = timestamp

    def _rows(self, lane: Lane, batch: pa.RecordBatch) -> None:
        columns = [column.to_pylist() for column in batch.columns]
        for sender, channel, generation, interval, number, pad in zip(*columns, strict=True):
            if (sender, channel) != (lane.sender, lane.channel):
                self._fail("identity", f"{lane.name}: a row of {sender}/{channel}")
            self._enter(lane, generation)
            if number <= lane.last_number:
                self._fail("once", f"{lane.name}: row {number} after row {lane.last_number}")
            if interval != lane.seen_interval:
                self._cross(lane, interval, f"row {number}")
            self._skip_to(lane, number)
            if number < self.marks.get(lane.receiver, 0):
                self._fail("watermark", f"{lane.name}: row {number} after the mark of all inputs")
            if pad[0] != str(number % 7):
                self._fail("values", f"{lane.name}: row {number} has {pad!r}")
            lane.last_number = number
            lane.seen.add(number)

    def _barrier(self, lane: Lane, barrier: CheckpointBarrier) -> None:
        self._enter(lane, barrier.epoch)
        self._cross(lane, barrier.checkpoint_id - 1, f"barrier {barrier.checkpoint_id}")
        lane.seen_interval = barrier.checkpoint_id
        lane.seen_controls[barrier.epoch] += 1

    def _cross(self, lane: Lane, interval: int, what: str) -> None:
        """Advance to ``interval``; any skipped barrier must have been optional."""
        passed = set(range(lane.seen_interval + 1, interval + 1))
        excused = lane.gap or passed <= lane.uncertain_intervals
        if interval < lane.seen_interval or not excused:
            self._fail(
                "barrier", f"{lane.name}: {what} of interval {interval} in {lane.seen_interval}"
            )
        lane.seen_interval = interval

    def _enter(self, lane: Lane, generation: int) -> None:
        """Check a message's ``generation``: never older, and newer only after a reported loss.

        The same generation may continue after a reported loss that did not affect this lane.
        """
        if generation < lane.generation:
            self._fail("generation", f"{lane.name}: {generation} after {lane.generation}")
        if generation > lane.generation:
            if lane.generation >= 0 and not lane.reported:
                self._fail(
                    "reporting", f"{lane.name}: {generation} follows, but no loss was reported"
                )
            lane.gap = generation > 0
            lane.generation = generation
        lane.reported = False

    def _skip_to(self, lane: Lane, number: int) -> None:
        """Skip the rows up to ``number`` (excluded); they must have been optional."""
        if not lane.gap:
            for missing in range(lane.last_number + 1, number):
                if missing not in lane.optional:
                    self._fail("loss", f"{lane.name}: row {missing} is missing before {number}")
        lane.gap = False
        lane.last_number = max(lane.last_number, number - 1)
