"""Barrier alignment: merges many inputs into one stream with a consistent cut per checkpoint.

A snapshot must include the rows that each input sent before its barrier, and none after it. So an
input that has delivered a barrier waits until all others have. The states of an input are::

                   delivers the barrier
        flowing ──────────────────────────▶ blocked        these two are *live*
           │    ◀──────────────────────────    │
           │        the alignment ends         │
           └────────────────┬──────────────────┘
                            ▼  End, leave() or dismiss()
                           left ──a new incarnation sends──▶ returned

* The items of a blocked input stay queued and unconsumed, so its window bounds them.
* An input that has left counts as having delivered every barrier. Otherwise, one ended or lost
  input would block all others forever.
* The items of a returned input wait, because only the caller knows whether its state allows for
  a restarted peer. A dismissed input cannot return: its items are dropped.
* ``readmit()`` makes a left or returned input live. During an alignment it starts as blocked,
  because its new incarnation may never send that barrier.

One checkpoint is aligned at a time, from its first barrier until it is *aligned* (all live inputs
have delivered it), *superseded* (an input delivered a later one) or *aborted* (by the caller).
It is then *finished*, and so are all earlier ones: a single number remembers them all.

Pure: takes received items and returns those that may be processed. The driver is
:class:`~laminar.Exchange`; see ``docs/design/alignment.md``. The algorithm is
that of Carbone et al., "Lightweight Asynchronous Snapshots for Distributed Dataflows" (2015).
"""

from __future__ import annotations

from collections import Counter, OrderedDict, deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Generic, TypeAlias, TypeVar

from laminar.config import ABORTED_CHECKPOINTS_MAX
from laminar.config.arguments import checks_arguments
from laminar.errors import ConfigError
from laminar.model import CheckpointId, NodeId, node_id
from laminar.shuffle.statistics import AlignmentStatistics
from laminar.wire.messages import (
    DEFAULT_CHANNEL,
    Barrier,
    ChannelMessage,
    Data,
    End,
    Idle,
    Watermark,
)

Item = TypeVar("Item")


@dataclass(frozen=True, slots=True)
class Superseded:
    """``checkpoint_id`` was abandoned here, because an input skipped to checkpoint ``by``."""

    checkpoint_id: CheckpointId
    by: CheckpointId


AlignedMessage: TypeAlias = ChannelMessage | Superseded
"""A message that the aligner emits."""

Aligned: TypeAlias = tuple[NodeId | None, AlignedMessage]
"""A message and its input, or ``None`` if it applies to all inputs."""


Held: TypeAlias = deque[tuple[Item, int]]
"""Queued items, each with its size."""


@dataclass(slots=True, eq=False)
class _Input(Generic[Item]):
    """The state of one incarnation of an input; it takes part in alignment once it is live."""

    peer: NodeId
    held: Held[Item] = field(default_factory=deque)
    held_bytes: int = 0
    blocked: bool = False
    """Whether the input has delivered the barrier that is being aligned."""
    leaving: bool = False
    """Whether the input's final item is already queued."""
    delivered: int = -1
    """The newest checkpoint the input has delivered a barrier of."""
    overtaken: int = -1
    """The newest checkpoint whose barrier was emitted before this input delivered it."""
    watermark: int | None = None

    def hold(self, item: Item, size: int, last: bool) -> None:
        self.held.append((item, size))
        self.held_bytes += size
        self.leaving = last


@checks_arguments()
class BarrierAligner(Generic[Item]):
    """Aligns checkpoint barriers and watermarks across inputs, without I/O.

    The driver queues opaque items with :meth:`put`, gets the next eligible one with :meth:`take`,
    decodes it, and passes the message to :meth:`process`. Queued items are not consumed, so their
    flow-control window bounds them.

    Each input is processed in order. A barrier is emitted once, with the epoch and flags of the
    first copy. The watermark is the minimum over the live inputs that are not idle, and never
    regresses. While all are idle, it is the highest watermark that any input has sent.

    Dropped items are counted as ``duplicate`` or ``late`` (finished checkpoint), ``aborted``
    (aborted before any delivery), ``stranger`` (unknown input) or ``departed`` (dismissed input).
    """

    def __init__(self, inputs: Iterable[str], channel: str = DEFAULT_CHANNEL) -> None:
        self.inputs = frozenset(node_id(peer) for peer in inputs)
        self._channel = channel
        self._live = {peer: _Input[Item](peer) for peer in sorted(self.inputs)}
        self._returned: dict[NodeId, _Input[Item]] = {}
        """The newest incarnation of each input that has left or is about to leave."""
        self._dismissed: set[NodeId] = set()
        self._runnable: OrderedDict[NodeId, _Input[Item]] = OrderedDict()
        """Inputs that may have an item to process now."""
        self._aligning: Barrier | None = None
        """The barrier that is being aligned."""
        self._started_at = 0.0
        self._blocked_count = 0
        self._finished = -1
        """All checkpoints up to and including this one are finished."""
        self._aborted: set[CheckpointId] = set()
        """Aborted checkpoints newer than ``_finished``."""
        self._watermark: int | None = None
        self._departed_watermarks: dict[NodeId, int] = {}
        """The last watermark of each input that has left."""
        self._idle_inputs: set[NodeId] = set()
        self.ends_advance = True
        """Whether the watermark can advance because an input has ended."""
        self._longest_wait_s = 0.0
        self._counts: Counter[str] = Counter()
        self._drops: Counter[str] = Counter()

    @property
    def live(self) -> frozenset[NodeId]:
        """The inputs that are still waited for."""
        return frozenset(self._live)

    @property
    def done(self) -> bool:
        """Whether all inputs are finished and nothing more will be emitted."""
        return not self._live

    @property
    def idle(self) -> bool:
        """Whether :meth:`take` has nothing to return."""
        return not any(source.held and not source.blocked for source in self._runnable.values())

    def holds_back(self, peer: NodeId) -> bool:
        """Whether an item of ``peer`` would wait for a barrier, or for its readmission."""
        source = self._live.get(peer)
        if source is None:
            return peer in self._returned
        return source.blocked or source.leaving

    def queued(self) -> list[Item]:
        """All items that wait."""
        sources = *self._live.values(), *self._returned.values()
        return [item for source in sources for item, _ in source.held]

    def discard(self) -> None:
        """Drop all items that wait."""
        for source in (*self._live.values(), *self._returned.values()):
            source.held.clear()
            source.held_bytes = 0

    # -- queueing ------------------------------------------------------------------------

    def put(self, peer: NodeId, item: Item, size: int = 0, *, last: bool = False) -> bool:
        """Queue ``item`` of ``size`` bytes; return ``False`` if it is rejected.

        ``last`` marks the final item of the input's incarnation.
        """
        source = self._live.get(peer)
        if source is None or source.leaving:
            return self._defer(peer, item, size, last)
        source.hold(item, size, last)
        if not source.blocked:
            self._runnable[peer] = source
        return True

    def _defer(self, peer: NodeId, item: Item, size: int, last: bool) -> bool:
        """Queue an item from a peer that is not a live input, if it may be readmitted."""
        if peer not in self.inputs or peer in self._dismissed:
            self._drops["departed" if peer in self.inputs else "stranger"] += 1
            return False
        source = self._returned.get(peer)
        if source is None or source.leaving:  # anything queued is from an earlier incarnation
            self._drop(source)
            source = self._returned[peer] = _Input(peer)
        source.hold(item, size, last)
        return True

    def take(self) -> tuple[NodeId, Item] | None:
        """Return the next eligible item and its input, or ``None``.

        Inputs are served round-robin. Process each item before taking the next.
        """
        while self._runnable:
            peer, source = self._runnable.popitem(last=False)
            if source.blocked or not source.held:
                continue
            item, size = source.held.popleft()
            source.held_bytes -= size
            if source.held:
                self._runnable[peer] = source
            return peer, item
        return None

    # -- processing ----------------------------------------------------------------------

    def process(self, peer: NodeId, message: ChannelMessage, now: float) -> list[Aligned]:
        """Process ``message`` from ``peer`` at ``now`` (seconds), and return what to emit."""
        if isinstance(message, Data):
            return [(peer, message)]
        source = self._live[peer]
        if isinstance(message, Barrier):
            return self._deliver(source, message, now)
        if isinstance(message, Watermark):
            if type(message) is Idle:
                self._idle_inputs.add(peer)
                return self._advance_watermark()
            self._idle_inputs.discard(peer)
            if source.watermark is None or message.timestamp > source.watermark:
                source.watermark = message.timestamp
            return self._advance_watermark()
        return [(peer, End(self._channel)), *self.leave(peer, now)]

    def leave(self, peer: NodeId, now: float) -> list[Aligned]:
        """Remove ``peer`` from the live inputs, and return what to emit.

        Its queued items are dropped. Does nothing if it has already left.
        """
        source = self._live.pop(peer, None)
        if source is None:
            return []
        self._drop(source)
        self._runnable.pop(peer, None)
        self._idle_inputs.discard(peer)
        if source.watermark is not None:
            self._departed_watermarks[peer] = source.watermark
        self._blocked_count -= source.blocked
        if not self._live:
            if self._aligning is not None:
                self._finish_up_to(self._aligning.barrier.checkpoint_id)
            self._end_alignment(now)
            return []
        return (self._advance_watermark() if self.ends_advance else []) + self._complete(now)

    def _drop(self, source: _Input[Item] | None) -> None:
        if source is not None and source.held:
            self._drops["departed"] += len(source.held)

    def readmit(self, peer: NodeId) -> None:
        """Restore the lost input ``peer``, with everything that its new incarnation sent.

        Watermarks and later checkpoints wait for it, even if it has not connected yet. Does nothing
        for a live input. Raises :class:`~laminar.errors.ConfigError` if it never was an input.
        """
        self._check_input(peer)
        if peer in self._live:
            return
        self._dismissed.discard(peer)
        source = self._live[peer] = self._returned.pop(peer, _Input(peer))
        if self._aligning is not None:
            source.blocked = True  # as if it had delivered it
            self._blocked_count += 1
        elif source.held:
            self._runnable[peer] = source

    def dismiss(self, peer: NodeId, now: float) -> tuple[list[Aligned], list[Item]]:
        """Ignore ``peer`` until it is readmitted; return what to emit and its dropped items.

        Raises :class:`~laminar.errors.ConfigError` if it never was an input.
        """
        self._check_input(peer)
        self._dismissed.add(peer)
        sources = [self._live.get(peer), self._returned.pop(peer, None)]
        refused = [item for source in sources if source is not None for item, _ in source.held]
        self._drop(sources[1])
        return self.leave(peer, now), refused

    def _check_input(self, peer: NodeId) -> None:
        if peer not in self.inputs:
            raise ConfigError(
                f"peer {peer} is not among the inputs of {self._channel!r}: list it in `inputs` "
                "when creating the exchange"
            )

    def abort(self, checkpoint_id: CheckpointId, now: float) -> list[Aligned]:
        """Abort ``checkpoint_id``, before or after its barriers arrive.

        Unblocks its inputs. Does nothing if the checkpoint is finished.
        """
        if checkpoint_id <= self._finished:
            return []
        self._counts["aborted"] += 1
        if self._aligning is not None and self._aligning.barrier.checkpoint_id == checkpoint_id:
            self._end_alignment(now)
            self._finish_up_to(checkpoint_id)
            return []
        self._aborted.add(checkpoint_id)
        if len(self._aborted) <= ABORTED_CHECKPOINTS_MAX:
            return []
        # Bound the set: treat the oldest aborted checkpoint and all earlier ones as finished.
        oldest = min(self._aborted)
        events = self._supersede(oldest, now)
        self._finish_up_to(oldest)
        return events

    def undelivered(self, checkpoint_id: CheckpointId) -> dict[NodeId, Held[Item]] | None:
        """Return the queued items of each live input that has not delivered this barrier.

        Returns ``None`` if the checkpoint is finished or another one is being aligned. The caller
        may replace an item with an equivalent one.
        """
        current = self._aligning
        if (
            checkpoint_id <= self._finished
            or checkpoint_id in self._aborted
            or not self._live
            or (current is not None and current.barrier.checkpoint_id != checkpoint_id)
        ):
            return None
        return {peer: source.held for peer, source in self._live.items() if not source.blocked}

    def overtake(self, barrier: Barrier, now: float) -> list[Aligned]:
        """Emit ``barrier`` ahead of all queued items.

        Each live input must have delivered it or have it in :meth:`undelivered`. Queued copies are
        dropped when they are reached.
        """
        if self._aligning is None:
            self._aligning, self._started_at = barrier, now
        for source in self._live.values():
            if not source.blocked:
                source.overtaken = barrier.barrier.checkpoint_id
        self._blocked_count = len(self._live)
        return self._complete(now)

    @property
    def aligning_since(self) -> float | None:
        """When the first barrier of the checkpoint that is being aligned was delivered."""
        return None if self._aligning is None else self._started_at

    def statistics(self, now: float | None = None) -> AlignmentStatistics:
        """Return a snapshot; with ``now``, the longest wait includes the current one."""
        longest = self._longest_wait_s
        current = self._aligning
        if current is not None and now is not None:
            longest = max(longest, now - self._started_at)
        inputs = self._live.values()
        return AlignmentStatistics(
            inputs=len(self._live),
            aligning=None if current is None else current.barrier.checkpoint_id,
            missing=frozenset(i.peer for i in inputs if current is not None and not i.blocked),
            returned=frozenset(self._returned),
            held_messages=sum(len(source.held) for source in inputs),
            held_bytes=sum(source.held_bytes for source in inputs),
            aligned=self._counts["aligned"],
            superseded=self._counts["superseded"],
            aborted=self._counts["aborted"],
            longest_wait_s=longest,
            drops=dict(self._drops),
        )

    # -- checkpoints ---------------------------------------------------------------------

    def _deliver(self, source: _Input[Item], message: Barrier, now: float) -> list[Aligned]:
        number = message.barrier.checkpoint_id
        if number <= self._finished:
            if number > source.overtaken:
                self._drops["duplicate" if number == source.delivered else "late"] += 1
            return []
        source.delivered = number
        events = self._supersede(number, now)
        if number in self._aborted:
            self._drops["aborted"] += 1
            self._finish_up_to(number)
            return events
        if self._aligning is None:
            self._aligning, self._started_at = message, now
        source.blocked = True
        self._blocked_count += 1
        return events + self._complete(now)

    def _supersede(self, by: CheckpointId, now: float) -> list[Aligned]:
        """Abandon all checkpoints before ``by``."""
        current = self._aligning
        events: list[Aligned] = []
        if current is not None and current.barrier.checkpoint_id < by:
            self._counts["superseded"] += 1
            self._end_alignment(now)
            events.append((None, Superseded(current.barrier.checkpoint_id, by)))
        self._finish_up_to(CheckpointId(by - 1))
        return events

    def _complete(self, now: float) -> list[Aligned]:
        """Emit the barrier if every live input has delivered it."""
        barrier = self._aligning
        if barrier is None or self._blocked_count < len(self._live):
            return []
        self._counts["aligned"] += 1
        self._end_alignment(now)
        self._finish_up_to(barrier.barrier.checkpoint_id)
        return [(None, barrier)]

    def _end_alignment(self, now: float) -> None:
        """End the current alignment, whatever its outcome, and unblock all inputs."""
        if self._aligning is None:
            return
        self._aligning = None
        self._longest_wait_s = max(self._longest_wait_s, now - self._started_at)
        self._blocked_count = 0
        for source in self._live.values():
            source.blocked = False
            if source.held:
                self._runnable[source.peer] = source

    def _finish_up_to(self, number: CheckpointId) -> None:
        """Mark all checkpoints up to and including ``number`` as finished."""
        self._finished = max(self._finished, number)
        if self._aborted:
            self._aborted = {aborted for aborted in self._aborted if aborted > self._finished}

    # -- watermarks ----------------------------------------------------------------------

    def _advance_watermark(self) -> list[Aligned]:
        inputs: Iterable[_Input[Item]] = self._live.values()
        if self._idle_inputs:
            inputs = [source for source in inputs if source.peer not in self._idle_inputs]
            if not inputs:
                return self._advance_all_idle()
        lowest: int | None = None
        for source in inputs:
            mark = source.watermark
            if mark is None or (self._watermark is not None and mark <= self._watermark):
                return []
            lowest = mark if lowest is None else min(lowest, mark)
        if lowest is None:
            return []
        self._watermark = lowest
        return [(None, Watermark(lowest, self._channel))]

    def _advance_all_idle(self) -> list[Aligned]:
        """Emit the highest watermark, which is the same in whichever order inputs became idle."""
        marks = [source.watermark for source in self._live.values() if source.watermark is not None]
        highest = max([*marks, *self._departed_watermarks.values()], default=None)
        if highest is None or (self._watermark is not None and highest <= self._watermark):
            return []
        self._watermark = highest
        return [(None, Watermark(highest, self._channel))]
