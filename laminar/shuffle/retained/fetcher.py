"""The fetcher: requests the parts of all reads of a node, and notices holders that are gone.

Invariant: every request is answered, sent again, or fails its read. Responses have their memory
reserved and are consumed at once, so a stalled reader delays no other.

A holder answers in order. While it is silent it gets empty requests: the answer to one shows which
earlier requests were lost with a session, and one that cannot be delivered makes the link time out.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from copy import copy
from itertools import count, takewhile
from typing import Final, NamedTuple
from weakref import WeakSet

import anyio

from laminar.arrow.buffer.segments import Numbers
from laminar.errors import ClosedError, LaminarError, ProtocolError, RemoteError
from laminar.model import NodeId
from laminar.net.descriptors import reserve_descriptors
from laminar.shuffle.inbound.inbox import Inbox
from laminar.shuffle.network_memory import NetworkMemory
from laminar.shuffle.retained.channels import channel_to, next_frame, schedule
from laminar.shuffle.retained.handle import ShuffleOutput
from laminar.shuffle.retained.messages import (
    PART_DESCRIPTION_BYTES_MAX,
    Message,
    Reassembler,
    Request,
    Selection,
    decode_response,
    encode_request,
)
from laminar.shuffle.retained.read_plan import Delivery, Part, ReadPlan, part_size, requests_of
from laminar.shuffle.retained.store import OutputStore
from laminar.shuffle.sender import ShuffleSender
from laminar.wire.channel_name import BLOCKS_CHANNEL, FETCH_CHANNEL
from laminar.wire.frames import Body

_log = logging.getLogger(__name__)

GONE_MAX: Final = 16384
"""How many nodes are remembered as dead."""

SURVEY_S: Final = 0.5
"""How long a failed read waits to learn which of its other outputs are lost."""


class Read:
    """A read in progress."""

    def __init__(self, plan: ReadPlan) -> None:
        self.plan = plan
        self.failure: LaminarError | None = None
        self.on_progress: Callable[[], object] | None = None
        """Called once by :meth:`wake`, for a consumer that has no task on the event loop."""
        self._progress: anyio.Event | None = None

    @property
    def is_sound(self) -> bool:
        """Whether the read has neither failed nor found a lost output."""
        return self.failure is None and not self.plan.lost

    def wake(self) -> None:
        """Wake the consumer."""
        if (callback := self.on_progress) is not None:
            self.on_progress = None
            callback()
        if self._progress is not None:
            self._progress.set()
            self._progress = None

    async def wait(self) -> None:
        """Wait for :meth:`wake`."""
        self._progress = self._progress or anyio.Event()
        await self._progress.wait()

    def fail(self, error: LaminarError) -> None:
        """End the read; every later call raises its first error."""
        self.failure = self.failure or error
        self.plan.release()
        self.wake()


class _Pending(NamedTuple):
    read: Read
    parts: list[Part]


class _Holder:
    """A peer with unanswered requests."""

    def __init__(self) -> None:
        self.pending: dict[int, _Pending] = {}
        self.last_number = 0
        self.reassembler = Reassembler()
        self.silent_ticks = 0

    def bytes_max(self, number: int) -> int:
        """The largest response to request ``number``; 0 if it is of no use."""
        if (found := self.pending.get(number)) is None:
            is_probe = next(iter(self.pending)) < number <= self.last_number
            return PART_DESCRIPTION_BYTES_MAX * is_probe
        return sum(
            it.request.bytes_max
            + 2 * it.output._location.largest_bytes
            + PART_DESCRIPTION_BYTES_MAX
            for it in found.parts
        )


class Fetcher:
    """Responses arrive in ``inbox``. No other process may number its requests from ``first``."""

    def __init__(self, store: OutputStore, sender: ShuffleSender, inbox: Inbox, first: int) -> None:
        self.fetched_bytes = self.failed_reads = 0
        self._store, self._sender, self._inbox = store, sender, inbox
        self._numbers = count(first)
        self._budget_bytes = NetworkMemory.of(sender.config).prefetch_bytes
        self._ahead_bytes = self._budget_bytes // 2
        """What one read may prefetch."""
        self._reads: WeakSet[Read] = WeakSet()
        """Weak, so that a reader that is abandoned returns its share of the budget."""
        self._holders: dict[NodeId, _Holder] = {}
        self._members: set[NodeId] = set()
        self._gone: dict[NodeId, int] = {}
        self._closed = False
        sender.closed_by_peer[FETCH_CHANNEL] = self._lose
        sender._loss_callbacks[FETCH_CHANNEL] = self._on_loss
        sender._reverse_loss_callbacks[BLOCKS_CHANNEL] = self._lose

    # -- the readers' side -----------------------------------------------------------------

    def prepare(
        self, outputs: Sequence[ShuffleOutput], wanted: Numbers | None, rows: range
    ) -> Read:
        """Plan a read, in any thread. Raises ``ClosedError`` and ``ConfigError``."""
        if self._closed:
            raise self._closed_error()
        sender = self._sender
        holders = {output.node for output in outputs} - {sender.local_id}
        if new := sum(holder not in sender._links for holder in holders):
            reserve_descriptors(2 * new * sender._uses_sockets, f"reading from {new:,} more nodes")
        return Read(ReadPlan(outputs, wanted, self._ahead_bytes, rows))

    def start(self, read: Read) -> None:
        """Begin to prefetch."""
        if self._closed:
            read.fail(self._closed_error())
        else:
            self._reads.add(read)
            self._prefetch(read)

    async def take(self, read: Read) -> list[Delivery]:
        """The next rows; none at the end. Cancelling it loses nothing."""
        while (taken := self.take_nowait(read)) is None:
            if read.failure is not None:
                raise copy(read.failure)  # or it would keep the caller's frames
            await (self._fail_lost(read) if read.plan.lost else read.wait())
        return taken

    def take_nowait(self, read: Read) -> list[Delivery] | None:
        """The next rows, none at the end; ``None`` if :meth:`take` would wait or raise."""
        plan = read.plan
        while read.is_sound:
            taken = plan.take()
            if plan.done:
                self._reads.discard(read)
                return taken
            if taken:
                self._prefetch(read)
                return taken
            if not plan.is_idle:
                break
            self._request(read, plan.to_request(0, needed=True))
            self._prefetch(read)
        return None

    def end(self, read: Read, error: LaminarError) -> None:
        """Fail ``read``, and return its share of the budget."""
        self._reads.discard(read)
        read.fail(error)

    async def _fail_lost(self, read: Read) -> None:
        """Name all lost outputs, so that the engine need not find them one attempt at a time."""
        checks = read.plan.checks()
        self._request(read, checks)
        with anyio.move_on_after(SURVEY_S):
            while checks and read.failure is None:
                if checks[-1].selection is None:
                    await read.wait()
                else:
                    checks.pop()
        self.failed_reads += 1
        self.end(read, read.plan.error())

    def _prefetch(self, read: Read) -> None:
        used = sum(each.plan.reserved_bytes for each in self._reads)
        self._request(read, read.plan.to_request(self._budget_bytes - used))

    def _request(self, read: Read, parts: list[Part]) -> None:
        remote = []
        for part in parts:
            if part.output.node == self._sender.local_id:
                read.plan.resolve(part, self._store.select(part.request))
            elif self._is_gone(part.output):
                read.plan.resolve(part, Selection(0, [], True, _gone(part.output.node)))
            else:
                remote.append(part)
        for group in requests_of(remote, part_size(self._ahead_bytes)):
            self._send(group[0].output.node, _Pending(read, group))
        read.wake()

    def _send(self, peer: NodeId, pending: _Pending | None) -> None:
        """Send a request, or without ``pending`` a probe."""
        holder = self._holders.setdefault(peer, _Holder())
        number = holder.last_number = next(self._numbers)
        if pending is not None:
            holder.pending[number] = pending
        try:
            link, channel = channel_to(self._sender, peer, FETCH_CHANNEL)
        except RemoteError as error:
            self._lose(error)
        except LaminarError as error:  # this node's fault, so recomputing would not help
            for read, _ in self._holders.pop(peer).pending.values():
                read.fail(error)
        else:
            frame_bytes = 2 * self._sender.config.piece_bytes
            request = Request([it.request for it in pending.parts] if pending else [], frame_bytes)
            for body in encode_request(number, request, frame_bytes):
                channel.push_bytes([body], len(body), None)
            schedule(link, channel)

    # -- responses -------------------------------------------------------------------------

    async def receive(self) -> None:
        """Pass responses to their reads, until cancelled."""
        while True:
            channel, frame = await next_frame(self._inbox)
            peer = channel.session.peer
            try:
                self.fetched_bytes += len(frame.body)
                self._on_body(peer, channel.take_bytes(frame))
            except ProtocolError as error:
                self._inbox.drops[error.reason] += 1
                self._lose(RemoteError(f"{peer} sent an invalid response: {error}", peer=peer))
            del frame  # it would stay in memory until the next one

    def _on_body(self, peer: NodeId, body: Body) -> None:
        if (holder := self._holders.get(peer)) is None:
            return
        holder.silent_ticks = 0
        if (message := holder.reassembler.add(body, holder.bytes_max)) is None:
            return
        if message.number in holder.pending:
            _resolve(holder.pending[message.number], message)
            del holder.pending[message.number]
        self._repeat(peer, list(takewhile(message.number.__gt__, holder.pending)))

    def _repeat(self, peer: NodeId, numbers: list[int]) -> None:
        """Send these requests again, if their reads still need them."""
        holder = self._holders[peer]
        again = [holder.pending.pop(number) for number in numbers]
        if not holder.pending:
            del self._holders[peer]
        for read, parts in again:
            if read.failure is None:
                self._request(read, parts)

    # -- failures --------------------------------------------------------------------------

    async def watch(self) -> None:
        """Probe silent holders, until cancelled. Ticks exclude the pauses of this process."""
        tick_s = self._sender.config.keepalive_interval_s / 4
        while True:
            await anyio.sleep(tick_s)
            self._probe(tick_s)  # a local variable here would keep an abandoned read alive

    def _probe(self, tick_s: float) -> None:
        config = self._sender.config
        for peer, holder in list(self._holders.items()):
            silent_s = holder.silent_ticks * tick_s
            holder.silent_ticks += 1
            queued, consumed = self._sender.progress(peer, FETCH_CHANNEL)
            if all(read.failure for read, _ in holder.pending.values()):
                del self._holders[peer]
            elif 3 * silent_s >= config.reconnect_timeout_s and self._is_stranger(peer):
                # A node that joins hears nothing of those that died before.
                awaited = (part.output for _, parts in holder.pending.values() for part in parts)
                self.member_changed(
                    peer, max(it._location.incarnation for it in awaited), gone=True
                )
            elif silent_s >= config.busy_timeout_s:
                why = f"{peer} has not answered within busy_timeout_s ({silent_s:g} s)"
                self._lose(RemoteError(why, peer=peer))
            elif silent_s and queued == consumed:
                self._send(peer, None)
            if silent_s - tick_s < config.stall_warning_s <= silent_s and peer in self._holders:
                _log.warning(
                    "a read has waited %g s for %s: that node or its disk is stalled, or it "
                    "cannot connect to this one",
                    config.stall_warning_s,
                    peer,
                )

    def member_changed(self, peer: NodeId, incarnation: int, *, gone: bool) -> None:
        """Apply the membership's view. After a restart, the holder says what it has."""
        self._gone.pop(peer, None)
        self._members.add(peer)
        if gone:
            self._members.remove(peer)
            self._gone[peer] = incarnation
            if len(self._gone) > GONE_MAX:
                del self._gone[next(iter(self._gone))]
            if peer in self._holders:
                self._repeat(peer, list(self._holders[peer].pending))

    def _is_stranger(self, peer: NodeId) -> bool:
        """Whether there is a membership, and this node has no other way to ``peer`` either."""
        reachable = peer in self._sender._addresses or self._sender.is_alive(peer)
        return bool(self._members) and peer not in self._members and not reachable

    def _is_gone(self, output: ShuffleOutput) -> bool:
        return output._location.incarnation <= self._gone.get(output.node, -1)

    def _on_loss(self, error: RemoteError, _consumed: int) -> None:
        peer = NodeId(error.peer)
        link = self._sender._links.get(peer)
        if link is None or error is not link.session.over:
            self._lose(error)
        elif peer in self._holders:  # it is there, with a new session
            self._repeat(peer, list(self._holders[peer].pending))

    def _lose(self, error: RemoteError) -> None:
        """Fail the reads that wait for the peer of ``error``."""
        holder = self._holders.pop(NodeId(error.peer), _Holder())
        for read, parts in holder.pending.values():
            for part in parts:
                read.plan.resolve(part, Selection(0, [], True, str(error)))
        for read in dict.fromkeys(read for read, _ in holder.pending.values()):
            read.plan.lost |= {it: str(error) for it in read.plan.outputs if it.node == error.peer}
            read.wake()

    def close(self) -> None:
        """Fail the reads in progress, and later ones."""
        self._closed = True
        self._holders.clear()
        for read in self._reads:
            if not read.plan.done:
                read.fail(self._closed_error())

    def _closed_error(self) -> ClosedError:
        return ClosedError(f"node {self._sender.local_id} is closed: read inside its with block")


def _resolve(pending: _Pending, message: Message) -> None:
    read, parts = pending
    selections = decode_response(message, max(it.output._location.largest_bytes for it in parts))
    if len(selections) != len(parts):
        raise ProtocolError("fetch", f"{len(selections)} answers for {len(parts)} parts")
    for part, selection in zip(parts, selections, strict=True):
        read.plan.resolve(part, selection)
    read.wake()


def _gone(node: NodeId) -> str:
    return f"{node} has died or left, or is no member of this cluster"
