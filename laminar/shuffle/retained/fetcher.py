"""The fetch client: requests the parts of all reads of a node, and detects lost holders.

Invariant: every request is answered, resent, or fails its read. The memory of a response is
reserved in advance and its frames are consumed on arrival, so a stalled reader delays no other.

A request to a *holder*, the node that has an output, is pending until one of these happens::

    answered   Its response arrives, and resolves its parts.
    resent     A later request is answered first, or the holder has a new session. A holder answers
               in order, so this one was lost. It keeps no state, so repeating a request is safe.
    lost       The holder has left, is dead or unreachable, sends an invalid response, or is silent
               for ``busy_timeout_s``. The read fails, and names the outputs to recompute.
    failed     This node closes or cannot send. The read fails, but no output counts as lost.

A response can vanish with a session after its request was consumed, and then no link has anything
left to deliver. So the fetcher sends a silent holder *probes*, which are empty requests. An answer
to one causes the resend, and a probe that cannot be delivered makes the link time out.
See ``docs/design/retained-output.md`` for the budget and the timeouts.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from copy import copy
from itertools import count, takewhile
from threading import Lock
from typing import Final, NamedTuple

import anyio
from anyio.abc import TaskGroup

from laminar.arrow.buffer.decoding import Header, HeaderCache
from laminar.arrow.buffer.segments import Numbers
from laminar.arrow.pruning import DISTINCT_BYTES_MAX
from laminar.errors import ClosedError, LaminarError, ProtocolError, RemoteError, StoreError
from laminar.model import NodeId
from laminar.net.descriptors import reserve_descriptors
from laminar.shuffle.inbound.inbox import Inbox
from laminar.shuffle.network_memory import NetworkMemory
from laminar.shuffle.offload import in_thread
from laminar.shuffle.retained.absent_holders import AbsentHolders
from laminar.shuffle.retained.channels import channel_to, next_frame, schedule
from laminar.shuffle.retained.handle import ALL_ROWS, ShuffleOutput
from laminar.shuffle.retained.messages import (
    PART_DESCRIPTION_BYTES_MAX,
    Message,
    Reassembler,
    Request,
    Selection,
    decode_response,
    encode_request,
)
from laminar.shuffle.retained.parts import Delivery, Part, group_into_requests, part_size
from laminar.shuffle.retained.read_ahead import ReadAhead, partition_bytes
from laminar.shuffle.retained.read_plan import ReadPlan, output_lost_error
from laminar.shuffle.retained.reads import ActiveReads, Read
from laminar.shuffle.retained.store import OutputStore
from laminar.shuffle.sender import ShuffleSender
from laminar.shuffle.stored.download import DOWNLOADS_MAX, download
from laminar.storage.cloud.retries import no_retries_once
from laminar.support.gil import GIL_MONITOR
from laminar.wire.channel_name import BLOCKS_CHANNEL, FETCH_CHANNEL
from laminar.wire.frames import Body

_log = logging.getLogger(__name__)

HEADERS_KEPT_S: Final = 60.0
"""The cached dictionaries are freed after this time without a read."""

LOSS_CHECK_TIMEOUT_S: Final = 0.5
"""How long a read with a lost output waits to learn which of its other outputs are lost."""


class _PendingRequest(NamedTuple):
    """A request that was sent and is not yet answered."""

    read: Read
    parts: list[Part]
    known_headers: Mapping[int, Header]
    """The headers that the holder need not send. They are kept here until it has answered."""

    def resolve(self, response: Message) -> None:
        """Pass the answer for each part to the read. Raises ``ProtocolError``."""
        block_bytes_max = max(part.output._location.largest_bytes for part in self.parts)
        selections = decode_response(response, block_bytes_max, self.known_headers)
        if len(selections) != len(self.parts):
            raise ProtocolError("fetch", f"{len(selections)} answers for {len(self.parts)} parts")
        for part, selection in zip(self.parts, selections, strict=True):
            self.read.plan.resolve(part, selection)
        self.read.wake()


class _Holder:
    """The fetcher's state for a peer that has unanswered requests."""

    def __init__(self) -> None:
        self.pending: dict[int, _PendingRequest] = {}
        """The unanswered requests by number, ascending. Probes are not recorded."""
        self.last_number = 0
        """The number of the latest request or probe."""
        self.reassembler = Reassembler()
        self.silent_ticks = 0

    def response_bytes_max(self, number: int) -> int:
        """Return the size limit of the response to request ``number``; 0 if it is unwanted."""
        request = self.pending.get(number)
        if request is None:
            oldest_number = next(iter(self.pending))
            is_probe = oldest_number < number <= self.last_number
            return PART_DESCRIPTION_BYTES_MAX if is_probe else 0
        limit = 0
        for part in request.parts:
            # An answer may exceed the requested size by one block and its header.
            excess_bytes = 2 * part.output._location.largest_bytes
            limit += part.request.bytes_max + excess_bytes + PART_DESCRIPTION_BYTES_MAX
        return limit

    def pending_before(self, number: int) -> list[int]:
        """Return the numbers of the unanswered requests that were sent before ``number``."""
        return list(takewhile(lambda pending_number: pending_number < number, self.pending))

    def latest_incarnation(self) -> int:
        """Return the peer's highest incarnation among the handles of the unanswered requests."""
        parts = (part for request in self.pending.values() for part in request.parts)
        return max(part.output._location.incarnation for part in parts)


class Fetcher:
    """Fetches the rows of all reads of one node, within a shared prefetch budget.

    Local outputs come from ``store``. Other requests leave through ``sender``, and their responses
    arrive in ``inbox``. Request numbers start at ``first_number``, which no other process may use.
    """

    _tasks: TaskGroup

    def __init__(
        self, store: OutputStore, sender: ShuffleSender, inbox: Inbox, first_number: int
    ) -> None:
        self.fetched_bytes = 0
        self.failed_reads = 0
        self._store = store
        self._sender = sender
        self._inbox = inbox
        self._request_numbers = count(first_number)
        self._budget_bytes = NetworkMemory.of(sender.config).prefetch_bytes
        self._bytes_per_read = self._budget_bytes // 2
        self.header_cache = HeaderCache(2 * max(self._budget_bytes, DISTINCT_BYTES_MAX))
        """The dictionaries of recent reads, which later reads neither fetch nor decode again."""
        self._read_ahead = ReadAhead(self._budget_bytes // 2)
        self._read_ahead_lock = Lock()
        self._idle_s = 0.0
        """The time since a read last started or was in progress."""
        self._reads = ActiveReads()
        self._holders: dict[NodeId, _Holder] = {}
        self._absent_holders = AbsentHolders(sender.config.reconnect_timeout_s)
        self._download_threads = anyio.CapacityLimiter(DOWNLOADS_MAX)
        self._closed = False
        sender.closed_by_peer[FETCH_CHANNEL] = self._mark_holder_lost
        sender._loss_callbacks[FETCH_CHANNEL] = self._on_requests_lost
        sender._reverse_loss_callbacks[BLOCKS_CHANNEL] = self._mark_holder_lost

    def run_in(self, tasks: TaskGroup) -> None:
        """Start the background tasks. The downloads of stored outputs run in ``tasks`` too."""
        self._tasks = tasks
        tasks.start_soon(self.receive_responses)
        tasks.start_soon(self.monitor_holders)

    # -- calls of readers ------------------------------------------------------------------

    def prepare(
        self, outputs: Sequence[ShuffleOutput], wanted: Numbers | None, rows: range
    ) -> Read:
        """Plan a read, in any thread. Raises ``ClosedError`` and ``ConfigError``."""
        if self._closed:
            raise self._closed_error()
        parts = None
        if wanted is not None and len(wanted) == 1 and rows == ALL_ROWS and outputs:
            ready_rows, parts = self._plan_read_ahead(outputs, wanted.item())
            if ready_rows and not any(map(self.is_known_to_be_lost, outputs)):
                read = Read(ReadPlan(outputs, wanted, self._bytes_per_read, parts=()), ready_rows)
                read.plan.delivered_bytes = partition_bytes(outputs, wanted.item())
                self._reads.add(read)
                return read
        sender = self._sender
        peers = {output.node for output in outputs} - {sender.local_id, ""}
        new_peers = [peer for peer in peers if peer not in sender._links]
        if new_peers:
            sockets = 2 * len(new_peers) if sender._uses_sockets else 0
            reserve_descriptors(sockets, f"reading from {len(new_peers):,} more nodes")
        open_reads = len(self._reads) + 1
        read = Read(ReadPlan(outputs, wanted, self._bytes_per_read, rows, parts, open_reads))
        self._reads.add(read)
        return read

    def _plan_read_ahead(
        self, outputs: Sequence[ShuffleOutput], partition: int
    ) -> tuple[list[Delivery] | None, list[Part] | None]:
        """A read that meets another thread here does without, so that no thread ever waits."""
        if not self._read_ahead_lock.acquire(blocking=False):
            return None, None
        try:
            return self._read_ahead.plan(outputs, partition, self._free_bytes)
        finally:
            self._read_ahead_lock.release()

    def is_known_to_be_lost(self, output: ShuffleOutput) -> bool:
        """Return whether this node has dropped ``output``, or knows that its holder is gone."""
        location = output._location
        if location.node == self._sender.local_id:
            return self._store.runs_of(location.id) is None
        return self._absent_holders.is_lost(location.node, location.incarnation)

    def start(self, read: Read) -> None:
        """Start prefetching for ``read``."""
        if self._closed:
            read.fail(self._closed_error())
        else:
            GIL_MONITOR.record_transfer(may_shorten=self._sender.config.shorten_switch_interval)
            self._idle_s = 0.0
            self._prefetch(read)

    def send_parts(self, read: Read, parts: list[Part]) -> None:
        """Request ``parts`` that have no rows. The caller waits for their answers."""
        if self._closed:
            raise self._closed_error()
        self._reads.add(read)
        self._request_parts(read, parts)

    async def take(self, read: Read) -> list[Delivery]:
        """Wait for the next rows; the list is empty at the end. Cancellation loses no rows."""
        while (deliveries := self.take_nowait(read)) is None:
            read.raise_if_failed()
            if read.plan.lost:
                await self._fail_with_all_losses(read)
            else:
                await read.wait()
        return deliveries

    def take_nowait(self, read: Read) -> list[Delivery] | None:
        """Return the next rows like :meth:`take`, or ``None`` where that would wait or raise."""
        if read.ready_rows:
            return read.take_ready_rows()
        plan = read.plan
        while read.is_healthy:
            deliveries = plan.take()
            if plan.done:
                return deliveries
            if deliveries:
                self._prefetch(read)
                return deliveries
            if not plan.needs_request:
                break
            # The consumer is waiting, so its next part is requested even beyond the budget.
            self._request_parts(read, plan.to_request(0, at_least_one=True))
            self._prefetch(read)
        return None

    def abort(self, read: Read, error: LaminarError) -> None:
        """Fail ``read``, and release its share of the budget."""
        self._reads.discard(read)
        read.fail(error)

    async def _fail_with_all_losses(self, read: Read) -> None:
        """Ask which other outputs are lost, so the engine need not find them attempt by attempt."""
        checks = read.plan.existence_checks()
        self._request_parts(read, checks)
        with anyio.move_on_after(LOSS_CHECK_TIMEOUT_S):
            while checks and read.failure is None:
                if checks[-1].selection is None:
                    await read.wait()
                else:
                    checks.pop()
        self.failed_reads += 1
        self.abort(read, output_lost_error(read.plan.outputs, read.plan.lost))

    # -- requests --------------------------------------------------------------------------

    def _prefetch(self, read: Read) -> None:
        self._request_parts(read, read.plan.to_request(self._free_bytes()))

    def _free_bytes(self) -> int:
        return self._budget_bytes - self._reads.used_bytes() - self._read_ahead.reserved_bytes

    def _request_parts(self, read: Read, parts: list[Part]) -> None:
        """Answer the parts of this node and of dead nodes at once, and send the others."""
        remote_parts = []
        for part in parts:
            node = part.output.node
            if part.output._index is not None:
                self._tasks.start_soon(self._download, read, part)
            elif node == self._sender.local_id:
                read.plan.resolve(part, self._store.select(part.request, self.header_cache.headers))
            elif self._absent_holders.is_lost(node, part.output._location.incarnation):
                reason = f"{node} has died or left, or is no member of this cluster"
                read.plan.resolve(part, Selection.of_lost_output(reason))
            else:
                remote_parts.append(part)
        for group in group_into_requests(remote_parts, part_size(self._bytes_per_read)):
            self._send(
                group[0].output.node, _PendingRequest(read, group, self.header_cache.headers)
            )
        read.wake()

    async def _download(self, read: Read, part: Part) -> None:
        def in_request_thread() -> Selection:
            read.raise_if_failed()
            with no_retries_once(lambda: read.failure is not None):
                return download(self._store.client, part, self.header_cache.headers)

        try:
            selection = await in_thread(in_request_thread, self._download_threads, abandons=True)
        except LaminarError as error:
            read.fail(copy(error))  # without its traceback, which refers to the read
        except Exception as error:  # noqa: BLE001 - it fails the read, and not the node
            read.fail(StoreError(f"cannot read {part.output}: {error!r}"))
        else:
            read.plan.resolve(part, selection)
            read.wake()

    def _send(self, peer: NodeId, pending: _PendingRequest | None) -> None:
        holder = self._holders.setdefault(peer, _Holder())
        number = next(self._request_numbers)
        holder.last_number = number
        frame_bytes = 2 * self._sender.config.piece_bytes
        message = Request([], frame_bytes)
        if pending is not None:
            holder.pending[number] = pending
            part_requests = [part.request for part in pending.parts]
            message = Request(
                part_requests, frame_bytes, tuple(pending.known_headers), pending.read.drop
            )
        try:
            link, channel = channel_to(self._sender, peer, FETCH_CHANNEL)
        except RemoteError as error:
            self._mark_holder_lost(error)
        except LaminarError as error:
            # The fault is on this node, so recomputing the outputs would not help.
            for request in self._holders.pop(peer).pending.values():
                request.read.fail(error)
        else:
            for body in encode_request(number, message, frame_bytes):
                channel.push_bytes([body], len(body), None)
            schedule(link, channel)

    def _resend(self, peer: NodeId, numbers: list[int]) -> None:
        """Resend the requests whose reads have not failed, and forget a holder that has none."""
        holder = self._holders[peer]
        requests = [holder.pending.pop(number) for number in numbers]
        if not holder.pending:
            del self._holders[peer]
        for read, parts, _ in requests:
            if read.failure is None:
                self._request_parts(read, parts)

    def _resend_all(self, peer: NodeId) -> None:
        if peer in self._holders:
            self._resend(peer, list(self._holders[peer].pending))

    # -- responses -------------------------------------------------------------------------

    async def receive_responses(self) -> None:
        """Pass responses to their reads, until cancelled."""
        while True:
            channel, frame = await next_frame(self._inbox)
            peer = channel.session.peer
            try:
                self.fetched_bytes += len(frame.body)
                self._on_response_frame(peer, channel.take_bytes(frame))
            except ProtocolError as error:
                self._inbox.drops[error.reason] += 1
                reason = f"{peer} sent an invalid response: {error}"
                self._mark_holder_lost(RemoteError(reason, peer=peer))
            del frame  # or it would stay in memory until the next frame arrives

    def _on_response_frame(self, peer: NodeId, body: Body) -> None:
        holder = self._holders.get(peer)
        if holder is None:
            return
        holder.silent_ticks = 0
        response = holder.reassembler.add(body, holder.response_bytes_max)
        if response is None:
            return
        if response.number in holder.pending:
            # If the response is invalid, the request stays pending and is lost with its holder.
            holder.pending[response.number].resolve(response)
            del holder.pending[response.number]
        # Responses come in order, so earlier requests will never be answered.
        self._resend(peer, holder.pending_before(response.number))

    # -- failure detection -----------------------------------------------------------------

    async def monitor_holders(self) -> None:
        """Probe silent holders and time them out, until cancelled."""
        # Silence is counted in ticks, so that a pause of this process is not blamed on a holder.
        tick_s = self._sender.config.keepalive_interval_s / 4
        while True:
            await anyio.sleep(tick_s)
            # Not inlined: a local variable here would keep an abandoned read alive.
            self._check_holders(tick_s)
            self._read_ahead.expire()
            self._idle_s = 0.0 if self._reads.unfinished() else self._idle_s + tick_s
            if self._idle_s >= HEADERS_KEPT_S:
                self.header_cache.clear()

    def _check_holders(self, tick_s: float) -> None:
        config = self._sender.config
        self._absent_holders.advance(tick_s)
        for peer, holder in list(self._holders.items()):
            silent_s = holder.silent_ticks * tick_s
            holder.silent_ticks += 1
            queued, consumed = self._sender.progress(peer, FETCH_CHANNEL)
            if all(request.read.failure for request in holder.pending.values()):
                del self._holders[peer]
            elif self._is_known_to_be_gone(peer, holder):
                self._absent_holders.confirm_loss(peer, holder.latest_incarnation())
                self._resend_all(peer)  # which marks the outputs as lost
            elif silent_s >= config.busy_timeout_s:
                reason = f"{peer} has not answered within busy_timeout_s ({silent_s:g} s)"
                self._mark_holder_lost(RemoteError(reason, peer=peer))
            elif silent_s > 0 and queued == consumed:
                self._send(peer, pending=None)  # a probe

            is_warning_due = silent_s - tick_s < config.stall_warning_s <= silent_s
            if is_warning_due and peer in self._holders:
                _log.warning(
                    "a read has waited %g s for %s: that node or its disk is stalled, or it "
                    "cannot connect to this one",
                    config.stall_warning_s,
                    peer,
                )

    def member_changed(self, peer: NodeId, incarnation: int, *, gone: bool, has_left: bool) -> None:
        """Apply a membership change."""
        self._absent_holders.member_changed(peer, incarnation, gone=gone, has_left=has_left)
        if has_left:
            self._resend_all(peer)  # which marks the outputs of that incarnation as lost

    def _is_known_to_be_gone(self, peer: NodeId, holder: _Holder) -> bool:
        """Return whether ``peer`` is absent, and its time is up or its port is closed."""
        if not self._absent_holders.is_absent(peer):
            return False
        link = self._sender._links.get(peer)
        if link is not None and link.connector.is_refused:
            return True
        return self._absent_holders.is_lost(peer, holder.latest_incarnation())

    def _on_requests_lost(self, error: RemoteError, _consumed: int) -> None:
        peer = NodeId(error.peer)
        link = self._sender._links.get(peer)
        is_alive_with_new_session = link is not None and error is link.session.end_cause
        if is_alive_with_new_session:
            self._resend_all(peer)
            return
        has_timed_out = link is not None and error is link.connector.timed_out
        if has_timed_out and peer in self._holders and self._absent_holders.is_absent(peer):
            # Later reads need not wait again. The membership may never report this node.
            self._absent_holders.confirm_loss(peer, self._holders[peer].latest_incarnation())
        self._mark_holder_lost(error)

    def _mark_holder_lost(self, error: RemoteError) -> None:
        """Mark the outputs on ``error.peer`` as lost, in each read that waits for that peer."""
        holder = self._holders.pop(NodeId(error.peer), None)
        if holder is None:
            return
        reason = str(error)
        for read, parts, _ in holder.pending.values():
            for part in parts:
                read.plan.resolve(part, Selection.of_lost_output(reason))
        for read in dict.fromkeys(request.read for request in holder.pending.values()):
            for output in read.plan.outputs:
                if output.node == error.peer:
                    read.plan.lost[output] = reason
            read.wake()

    def close(self) -> None:
        """Fail the reads in progress, and refuse new reads."""
        self._closed = True
        self._holders.clear()
        self._read_ahead.clear()
        self.header_cache.clear()
        for read in self._reads.unfinished():
            read.fail(self._closed_error())

    def _closed_error(self) -> ClosedError:
        return ClosedError(f"node {self._sender.local_id} is closed: read inside its with block")
