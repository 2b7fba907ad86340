"""``Exchange``: an operator's view of the fabric."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from copy import copy
from math import inf
from typing import Final, Self

import anyio
import pyarrow as pa

from laminar.arrow.codec import ArrowData
from laminar.config.arguments import checks_arguments
from laminar.errors import (
    ChannelClosedError,
    ClosedError,
    ConfigError,
    LaminarError,
    PartitionerMismatchError,
    RemoteError,
)
from laminar.model import CheckpointBarrier, CheckpointId, NodeId
from laminar.partition.fingerprint import Agreement, Fingerprint
from laminar.partition.partitioner import Partitioner
from laminar.shuffle.aligner import Aligned, BarrierAligner
from laminar.shuffle.exchange.completeness import Completeness
from laminar.shuffle.exchange.input import ExchangeInput
from laminar.shuffle.exchange.input_monitor import InputMonitor
from laminar.shuffle.exchange.loopback import LocalLane
from laminar.shuffle.exchange.outbound_losses import OutboundLosses
from laminar.shuffle.exchange.output import ExchangeOutput
from laminar.shuffle.exchange.roles import Roles
from laminar.shuffle.exchange.send_calls import SendCalls
from laminar.shuffle.exchange.steps import Steps
from laminar.shuffle.inbound.items import Item
from laminar.shuffle.inbound.session import EXCHANGE_CLOSED
from laminar.shuffle.outbound.connector import ChannelCallbacks
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.shuffle.statistics import AlignmentStatistics
from laminar.support.async_only import AsyncOnly
from laminar.support.forks import is_inherited, refuse_after_fork
from laminar.wire.channel_name import channel_of
from laminar.wire.messages import Barrier, Idle, Watermark

PARTITIONER_REMEDY: Final = 'to partition by key columns, pass HashPartitioner(["k"], nodes)'


@checks_arguments(partitioner=PARTITIONER_REMEDY)
class Exchange(AsyncOnly):
    """Repartitions the batches of one operator over ``partitioner.nodes``.

    Every node creates one with the same ``name`` and ``epoch``; a node's sender and receiver share
    its id. Local rows bypass the network. ``inputs`` are the sending nodes, by default all of the
    partitioner's. Their barriers are aligned: see :meth:`__anext__` and
    ``docs/design/alignment.md``. All nodes can pass the same ``inputs``: an input that is not among
    ``partitioner.nodes`` only sends, and its iteration ends at once.

    Use it as an async context manager, which calls :meth:`aclose`. A name can be reused in a later
    epoch, one epoch at a time. Data for a later epoch waits within its window. Nodes in an earlier
    epoch, and callers waiting for them, get :class:`~laminar.errors.ChannelClosedError`. Raises
    :class:`~laminar.errors.ConfigError` if the exchange is already open here or its epoch is
    closed.

    Send in one task and iterate in another: windows are bounded, so a node that does not consume
    blocks its senders. If the partitioners or key types of two inputs differ, the exchange fails
    with :class:`~laminar.errors.PartitionerMismatchError`. Rows for a node that does not receive
    from their sender are never dropped in silence: see :meth:`aclose`.
    """

    def __init__(
        self,
        name: str,
        *,
        sender: ShuffleSender,
        receiver: ShuffleReceiver,
        partitioner: Partitioner,
        inputs: Iterable[str] | None = None,
        epoch: int = 0,
    ) -> None:
        self.name = name
        self.epoch = epoch
        self.channel = channel = channel_of(name, epoch)
        """The name and epoch combined, as used in messages and statistics."""
        self.closed = False
        self._closing_error: LaminarError | None = None
        """An error that iteration has raised, and that closing would have raised otherwise."""
        local = sender.local_id
        self._roles = roles = Roles(local, partitioner, inputs)
        self._aligner: BarrierAligner[Item] = BarrierAligner(roles.inputs, channel)
        self._sender = sender
        self._receiver = receiver
        remote = self._aligner.inputs - {sender.local_id}
        self._inbox = receiver._inboxes.open_exchange(name, epoch, remote)
        self._inbox.aligner, self._inbox.roles = self._aligner, roles
        sender._context.report_loss = receiver._report_loss
        self._losses = OutboundLosses(sender.config.keepalive_interval_s)
        self._partitioner = partitioner
        self._agreement = Agreement(name, local, partitioner, sends=roles.is_input)
        self._local = LocalLane(local, self._inbox, sender.config)
        self._output = ExchangeOutput(
            channel, sender, self._local, partitioner, self._agreement, roles
        )
        self._steps = Steps(self._output, sender, partitioner, self._agreement, self.fail)
        sender._context.exchanges[channel] = ChannelCallbacks(
            self._closed_by_peer, self._on_loss, self._on_reverse_loss, self._steps.flush
        )
        self._completeness = Completeness(
            channel, local, sender._first_incarnation, self._input_incarnation
        )
        self._input = ExchangeInput(
            channel,
            self._inbox,
            self._aligner,
            self._roles,
            self._completeness,
            self._losses,
            self._check_fingerprint,
            sender.config,
        )
        self._monitor = InputMonitor(sender, receiver, self._inbox, self._output)
        self._calls = SendCalls(self._steps, self._output, self._monitor, self._check_open)
        refuse_after_fork(self, "exchange")
        if epoch:
            for link in sender._links.values():
                link.session.table.supersede(name, epoch)
        try:
            self._output.reserve_descriptors(remote.difference(receiver._connections))
        except ConfigError as error:
            self.fail(error)  # the other nodes would wait for this one
            raise

    async def __aenter__(self) -> Self:
        try:
            await self._output.open()  # notifies nodes in an earlier epoch immediately
        except BaseException:
            self._close(None, reports_losses=True)  # __aexit__ will not run
            raise
        return self

    async def __aexit__(self, exc_type: type[BaseException] | None, *_: object) -> None:
        if is_inherited(self):
            return
        try:
            if exc_type is None and self._inbox.is_stopped:
                await self._drain()
                if self._output.failure is not None:
                    raise self._output.failure
            if exc_type is None:
                self._check_strangers()
            if exc_type is None and not self.closed and self._aligner.done:
                self._input.check_reruns()
        finally:
            self._close(None, reports_losses=exc_type is None)

    async def aclose(self) -> None:
        """Close this epoch of the exchange without waiting for other nodes. Idempotent.

        If all inputs have ended, or this node is not among ``partitioner.nodes``, its ended output
        is still delivered. If a node that does not wait for that output loses or refuses it, the
        sender's next flush or its exit raises the error. If rows have arrived from a node that this
        one does not receive from, this call raises :class:`~laminar.errors.ConfigError` or
        :class:`~laminar.errors.PartitionerMismatchError`, unless iteration already has.

        Otherwise the exchange is aborted: in-flight data to and from this node is dropped, and
        unfinished peers get :class:`~laminar.errors.ChannelClosedError`. Pending local calls raise
        :class:`~laminar.errors.ClosedError`.
        """
        if is_inherited(self):
            return
        try:
            self._check_strangers()
        finally:
            self._close(None, reports_losses=True)

    def fail(self, error: BaseException) -> None:
        """Close the exchange because of ``error``; does nothing if it is closed.

        Pending and later calls on this node raise ``error``. Other nodes get a
        :class:`~laminar.errors.ChannelClosedError` that quotes it.
        """
        # These would end an iteration as if it were complete, or stop the event loop.
        if isinstance(error, StopIteration | StopAsyncIteration) or not isinstance(
            error, Exception
        ):
            error = ClosedError(f"exchange {self.channel!r} was interrupted by {error!r}")
        self._close(error)

    def _close(self, failure: BaseException | None, *, reports_losses: bool = False) -> None:
        if not self.closed:
            self.closed = True
            del self._sender._context.exchanges[self.channel]
            self._steps.pending.take()
            self._monitor.close()
            drop = failure is not None or (self._roles.is_destination and not self._aligner.done)
            one_way = self._roles.unconfirmed(self._completeness.ended, self._output.with_rows)
            one_way -= self._completeness.waived
            self._output.close(failure, drop=drop, one_way=one_way if reports_losses else ())
            self._receiver._inboxes.close_exchange(self.channel, self._output.reason)
            self._aligner.discard()
            for peer, session in self._receiver._peers.sessions.items():
                output = self._sender._channel(peer, self.channel)
                if output is None or output.known or output.exposed:  # or else it is yet to be sent
                    session.report_closed(self.channel)

    def _on_reverse_loss(self, error: RemoteError) -> None:
        if not str(error).endswith(EXCHANGE_CLOSED):
            self._receiver._input_unreachable(self.channel, error)
        elif error.peer not in self._completeness.waived:
            closed = ChannelClosedError(str(error), peer=error.peer)
            self._receiver.closed_by_peer(self.channel, closed)

    def _closed_by_peer(self, error: ChannelClosedError) -> None:
        self._steps.channel_failed(NodeId(error.peer))
        self._receiver.closed_by_peer(self.channel, error)
        self._monitor.ignore(NodeId(error.peer))
        self._output.closed_by_peer(error)
        if self._output.fails_with_peers:
            self.fail(error)

    def _on_loss(self, error: RemoteError, consumed: int) -> None:
        self._steps.channel_failed(NodeId(error.peer))
        self._losses.add(error, consumed, anyio.current_time())
        self._completeness.reported.add(NodeId(error.peer))
        self._inbox.wake()
        if self._output.fails_with_peers:
            self.fail(error)

    def _check_losses(self, now: float) -> None:
        """Raise a loss of sent data that is due at ``now``."""
        error = self._losses.take(
            now,
            self._is_unreported,
            lambda peer: peer in self._inbox.expected and self._receiver._is_reconnecting(peer),
        )
        if error is not None:
            raise copy(error)  # the next send raises it too

    def _is_unreported(self, loss: RemoteError) -> bool:
        link = self._sender._links.get(loss.peer)
        return link is not None and link.session.losses.get(self.channel) is loss

    def _check_strangers(self) -> None:
        """Raise for rows that have no consumer here, unless the caller has stopped early."""
        if not self.closed and (self._aligner.done or not self._roles.is_destination):
            self._input.check_strangers()

    def _check_as_closing(self, check: Callable[[], None]) -> None:
        try:
            check()
        except LaminarError as error:
            self._closing_error = error
            raise

    def _check_open(self) -> None:
        """Raise if the exchange is closed, or a new fingerprint of a peer fails it."""
        if self.closed:
            self._output.check_open()
        while self._inbox.fingerprints:
            self._check_fingerprint(*self._inbox.fingerprints.popitem())

    def _check_fingerprint(self, peer: NodeId, fingerprint: Fingerprint) -> None:
        try:
            self._agreement.check(peer, fingerprint)
        except PartitionerMismatchError as error:
            self.fail(error)
            raise

    # -- sending -------------------------------------------------------------------------

    async def send(self, data: ArrowData) -> None:
        """Partition ``data`` and send each part to its node.

        A lone batch leaves at once. Under load, small batches are copied, and wait up to 3 ms to be
        partitioned together. A call waits while its nodes have no credit. Raises the errors
        of :meth:`ShuffleSender.send_to`, and :class:`~laminar.errors.UnsupportedKeyError`. After
        a schema error, no node gets any of the batch. An empty batch delivers its schema to
        each node that has had no batch from this one.

        If some nodes fail, the others get their parts before the error is raised. Its ``unsent``
        maps each failed node to the rows of this call that it is not known to have consumed. Resend
        those, to any node, to complete the call.
        """
        self._check_open()
        steps, small = self._steps, None
        if type(data) is pa.RecordBatch and steps.may_wait():
            small = steps.small(data)
        if small is None or not steps.hold(small, None):
            await self._calls.send(data, small)

    @property
    def needs_rows(self) -> bool:
        """False once all consumers have called :meth:`stop_receiving`; then call :meth:`end`."""
        return self._output.needs_rows

    async def watermark(self, timestamp: int) -> None:
        """Tell every node that this one will send no row older than ``timestamp``."""
        self._output.is_idle = False
        if not (self._steps.may_wait() and self._steps.pending.add_watermark(timestamp)):
            await self._steps.broadcast(Watermark(timestamp, self.channel))

    async def idle(self) -> None:
        """Stop holding back the watermark. Rows are refused until the next :meth:`watermark`."""
        self._output.is_idle = True
        await self._release_watermark()

    async def _release_watermark(self) -> None:
        await self._steps.broadcast(Idle(self.channel))

    async def barrier(self, barrier: CheckpointBarrier) -> None:
        """Send ``barrier`` to every node, after all rows sent so far."""
        await self._steps.broadcast(Barrier(barrier, self.channel))

    async def end(self) -> None:
        """Send end-of-stream to every node."""
        self._steps.has_ended = True
        self._steps.flush()
        await self._output.end(self._completeness.summary_for)

    async def _wait_consumed(self) -> None:
        """Wait until the other nodes have consumed everything sent so far; raises a loss."""
        for node in self._partitioner.nodes:
            if (link := self._sender._links.get(node)) is not None:
                await link.wait_consumed(self.channel)

    def _input_incarnation(self, peer: NodeId) -> int:
        """The incarnation of ``peer`` that has this channel open to this node; 0 for none."""
        session = self._receiver._peers.sessions.get(peer)
        return session.incarnation if session and self.channel in session.channels else 0

    # -- receiving -----------------------------------------------------------------------

    def stop_receiving(self) -> None:
        """End this node's iteration, and let the senders omit its rows. Idempotent.

        The other consumers continue, and this node can still send. Leaving the ``async with`` block
        waits until all inputs have ended, including this node. An error in the meantime fails the
        exchange.
        """
        if self._inbox.is_stopped:
            return
        self._check_open()
        self._inbox.is_stopped = True
        self._inbox.wake()
        self._output.stopped.add(self._sender.local_id)
        for session in self._receiver._peers.sessions.values():
            if (channel := session.channels.get(self.channel)) is not None:
                session.schedule_reply(channel)
        self._receiver._start_task(self._drain)

    async def _drain(self) -> None:
        """Discard messages until all inputs have ended, so that no sender waits for credit."""
        try:
            while True:
                await self.__anext__(_drains=True)
        except StopAsyncIteration:
            return
        except Exception as error:  # noqa: BLE001 - the exit and later calls raise it
            self.fail(error)

    def abort(self, checkpoint_id: int) -> None:
        """Stop aligning ``checkpoint_id`` at this node; its barriers are dropped from now on.

        Unblocks its inputs. Does nothing if the checkpoint is finished.
        """
        self._input.events += self._aligner.abort(CheckpointId(checkpoint_id), anyio.current_time())
        self._inbox.wake()

    async def overtake(self, checkpoint_id: int) -> list[pa.RecordBatch] | None:
        """Emit a checkpoint's barrier ahead of queued rows, and return those rows.

        The rows are still emitted after the barrier, and the snapshot must include them. Call this
        concurrently with iteration: it waits until all inputs have sent the barrier. Returns
        ``None`` if the barrier aligns normally or the checkpoint is finished.
        """
        with suppress(ClosedError):  # a closed exchange needs no barrier
            while not self.closed:
                overtaken = self._input.overtake(CheckpointId(checkpoint_id))
                if overtaken is not None:
                    events, batches = overtaken
                    return batches if events else None
                await self._inbox.wait()
        return None

    def readmit(self, peer: str, incarnation: int = 0) -> None:
        """Restore ``peer`` as an input and destination after it was lost, restarted or ended.

        Its new incarnation's messages are emitted from the first one, once any checkpoint being
        aligned has finished. Watermarks and later checkpoints wait for it, even if it has not
        reconnected yet; see ``docs/design/alignment.md``. Does nothing for a live input, so a
        pending loss is still reported.

        After :meth:`dismiss`, pass the next ``incarnation`` if you know it. Earlier incarnations
        are then ignored, including their loss, and are sent nothing. Raises
        :class:`~laminar.errors.ConfigError` for the local node or one outside the exchange.
        """
        node = self._roles.check_remote(peer, self.channel)
        self._steps.flush()
        self._sender.peer_restarted(node, incarnation)
        self._output.readmit(node)
        self._completeness.waived.add(node)
        self._monitor.ignore(node)
        self._losses.readmit(node, self._sender.progress(node, self.channel)[0])
        if self._roles.sends_nothing_here(node):
            return
        self._aligner.readmit(node)
        self._receiver._inboxes.expect(node, self.channel, incarnation)
        self._inbox.wake()

    def dismiss(self, peer: str) -> None:
        """Exclude ``peer`` until it is readmitted.

        Alignment stops waiting for it, and its messages are dropped and counted as ``departed``.
        Rows destined for it are dropped, including unconsumed ones on a channel that has not ended,
        and blocked sends resume. Raises :class:`~laminar.errors.ConfigError` as :meth:`readmit`
        does.
        """
        node = self._roles.check_remote(peer, self.channel)
        self._steps.flush()
        self._output.dismiss(node)
        self._completeness.waived.add(node)
        self._monitor.ignore(node)
        if not self._roles.sends_nothing_here(node):
            self._input.dismiss(node)

    def statistics(self) -> AlignmentStatistics:
        """Return a snapshot of the inputs and their alignment."""
        return self._aligner.statistics(anyio.current_time())

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self, *, _drains: bool = False) -> Aligned:
        """Return the next aligned message; iteration stops when no input is left.

        Each input yields ``(peer, Data)`` and ``(peer, End)``. ``(None, Barrier)`` is emitted once
        all inputs have delivered it, ``(None, Watermark)`` when their minimum advances, and
        ``(None, Superseded)`` when a partly aligned checkpoint is abandoned.

        An input that fails before its end raises :class:`~laminar.errors.PeerLostError`,
        :class:`~laminar.errors.PeerRestartedError` or, for undecodable data,
        :class:`~laminar.errors.ProtocolError`: once, after its received data. Iteration can
        continue without it, or you can :meth:`readmit` it. Data from a node that is not an input is
        dropped and counted, and raises :class:`~laminar.errors.ConfigError` once.

        If data that this node sent is lost and no send raises that error, it is raised here, once.
        That peer remains an input. An input that cannot connect to this node, but is reachable from
        it, raises :class:`~laminar.errors.PeerUnreachableError`. So does an input that has not
        opened the exchange and is not running, after ``input_timeout_s``.

        A node that restarts loses the rows that it had consumed. Unless it was readmitted, that
        raises :class:`~laminar.errors.PeerRestartedError` at the end, there or on its peers.
        """
        if self._inbox.slice.over():
            await self._inbox.slice.renew()
            self._input.check_stall()
        while True:
            while self._inbox.needs_prefetch():
                await self._inbox.prefetch()
            self._check_open()
            if self._inbox.is_stopped and not _drains:
                raise StopAsyncIteration
            if (event := self.next_here()) is not None:
                return event
            if self._losses.deadline < inf:
                self._check_losses(inf if self._aligner.done else anyio.current_time())
            if self._aligner.done:
                self._inbox.has_read = True
                self._check_as_closing(self._input.check_strangers)
                nodes, lost = self._partitioner.nodes, self._output.has_lost_rows
                self._completeness.check_destinations(nodes, lost)
                self._check_as_closing(self._input.check_reruns)
                raise StopAsyncIteration
            self._monitor.start()
            if (deadline := min(self._input.check_stall(), self._losses.deadline)) == inf:
                await self._inbox.wait()
            else:
                with anyio.CancelScope(deadline=deadline):
                    await self._inbox.wait()

    def next_here(self) -> Aligned | None:
        """Like :meth:`__anext__`, but return ``None`` instead of waiting."""
        try:
            return self._input.next_event()
        except ConfigError as error:  # rows of a stranger
            if self._aligner.done:
                self._closing_error = error
            raise
