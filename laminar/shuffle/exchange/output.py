"""The sending half of an exchange: splits batches and delivers each part to its node."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import partial
from typing import TypeVar

import pyarrow as pa

from laminar.arrow.compaction import PINNED_TIMES_MAX, unpin
from laminar.arrow.concatenation import Concatenator
from laminar.arrow.ipc_limits import check_carried
from laminar.arrow.known_schema import KnownSchema
from laminar.errors import (
    Backpressure,
    ChannelClosedError,
    ClosedError,
    ConfigError,
    LaminarError,
    RemoteError,
    UnknownPeerError,
)
from laminar.model import NodeId
from laminar.net.descriptors import reserve_descriptors
from laminar.partition.fingerprint import Agreement
from laminar.partition.partitioner import Partitioner
from laminar.partition.partitioner import Parts as Split
from laminar.shuffle.exchange.lanes import Lanes
from laminar.shuffle.exchange.loopback import LocalLane
from laminar.shuffle.exchange.roles import Roles
from laminar.shuffle.fan_out import raise_failures, run_all
from laminar.shuffle.outbound.broadcast import Sendable, SharedData, SharedStream
from laminar.shuffle.outbound.unsent_parts import Parts, UnsentParts
from laminar.shuffle.sender import ShuffleSender
from laminar.support.time_slice import TimeSlice
from laminar.wire.messages import ChannelMessage, Data, End

_T = TypeVar("_T")


class ExchangeOutput:
    """The channels from one node to all nodes of ``partitioner``, itself included."""

    def __init__(
        self,
        channel: str,
        sender: ShuffleSender,
        local: LocalLane,
        partitioner: Partitioner,
        agreement: Agreement,
        roles: Roles,
    ) -> None:
        self.channel = channel
        self.closed = False
        self.failure: BaseException | None = None
        """The error that failed the exchange."""
        self.fails_with_peers = False
        """Whether the loss or restart of any node fails the exchange; set before it opens."""
        self.is_idle = False
        """Whether this node has declared itself idle, and has sent no watermark since."""
        self._drop = False
        self._copier: Concatenator | None = None
        self._sender = sender
        self._local = local
        self._partitioner = partitioner
        self._nodes = partitioner.nodes
        self._agreement, self._roles = agreement, roles
        self._sendable = KnownSchema(pa.schema([]))
        """The last schema that was found to survive the wire."""
        self._shared = SharedStream(channel, sender.config)
        self._slice = TimeSlice()
        self._dismissed: set[NodeId] = set()
        """Nodes to which nothing is sent."""
        self.lanes = Lanes(channel, sender, local, self._nodes, self._dismissed)
        self.stopped: set[NodeId] = set()
        """Destinations that have stopped receiving: they get everything but rows."""
        self._unopened = dict.fromkeys(n for n in self._nodes if n != sender.local_id)
        """Nodes to which the channel is not yet open, in a fixed order."""
        self._without_schema = set(self._nodes)
        """Nodes that were sent no batch yet."""
        self._without_rows = set(self._nodes)
        self._ended: set[NodeId] = set()
        """Nodes for which the end is queued."""

    def reserve_descriptors(self, unconnected_inputs: Collection[NodeId]) -> None:
        """Raise :class:`~laminar.errors.ConfigError` if the connections cannot all be opened."""
        sender = self._sender
        count = sum(node not in sender._links for node in self._unopened)
        count += len(unconnected_inputs) * (sender.local_id in self._nodes)
        purpose = (
            f"exchange {self.channel!r} on {sender.local_id}, with {len(self._nodes):,} nodes,"
        )
        reserve_descriptors(count * sender._uses_sockets, purpose)

    def close(
        self, failure: BaseException | None, *, drop: bool, one_way: Collection[NodeId] = ()
    ) -> None:
        """Close all channels; with ``drop``, also those that have ended and are still queued.

        The nodes in ``one_way`` send nothing back, so iteration has not waited for them. If their
        ended output is lost, the sender's next flush or its exit raises that.
        """
        self.closed, self.failure, self._drop = True, failure, drop
        self._local.close()
        is_outside = self._sender.local_id not in self._nodes
        for node in self._nodes:
            if node in one_way and node in self._ended and not drop:
                if (link := self._sender._links.get(node)) is not None:
                    link.session.hand_over(self.channel)
                    link.wake_writer()
                continue
            reason = self.reason
            channel = self._sender._channel(node, self.channel)
            if is_outside and channel is not None and not channel.ended:
                reason = reason or "it left the exchange without calling end()"
            self._sender.close_channel(node, self.channel, drop=drop, failure=reason)

    @property
    def reason(self) -> str:
        """The failure as reported to peers; empty without one."""
        text = "" if self.failure is None else f"{type(self.failure).__name__}: {self.failure}"
        return text.encode(errors="backslashreplace").decode()  # paths may hold surrogates

    @property
    def with_rows(self) -> set[NodeId]:
        return set(self._nodes) - self._without_rows

    @property
    def needs_rows(self) -> bool:
        """Whether any node has neither stopped receiving nor been dismissed."""
        return not self.stopped.issuperset(n for n in self._nodes if n not in self._dismissed)

    @property
    def owes_schema(self) -> bool:
        """Whether an empty batch would go to any node."""
        return bool(self._without_schema)

    @property
    def accepts_rows(self) -> bool:
        """Whether rows need no check of their own, and no channel must be opened for them."""
        return not (self.closed or self._sender.closed or self.is_idle or self._unopened)

    def check_open(self) -> None:
        """Raise the failure, or :class:`~laminar.errors.ClosedError`, after :meth:`close`."""
        if self.closed:
            raise self.failure or ClosedError(f"exchange {self.channel!r} is closed")

    def closed_by_peer(self, error: ChannelClosedError) -> None:
        if error.peer in self._nodes and error.peer not in self._dismissed:
            self._local.refuse(error)

    def readmit(self, node: NodeId) -> None:
        """Send to ``node`` again."""
        self._dismissed.discard(node)
        self._local.refusals.pop(node, None)
        self._open_again(node)

    def dismiss(self, node: NodeId) -> None:
        """Drop all queued and future data for ``node``."""
        if node in self._nodes:
            self._dismissed.add(node)
            self._local.refusals.pop(node, None)
            self._unopened.pop(node, None)
            self._sender.close_channel(node, self.channel)

    def check_not_idle(self, batch: pa.RecordBatch) -> None:
        """Raise :class:`~laminar.errors.ConfigError` for the rows of an idle input."""
        if self.is_idle and batch.num_rows:
            raise ConfigError(
                f"this input of exchange {self.channel!r} is idle, so the watermark could overtake "
                "its rows: call watermark() first, even with the last timestamp again"
            )

    def by_node(self, split: Split) -> Parts:
        """A partitioner's result, with the nodes' ids."""
        return [(self._nodes[index], part) for index, part in split]

    async def send(self, batch: pa.RecordBatch, split: Split, unsent: UnsentParts) -> list[NodeId]:
        """Send the parts of one batch of a call, and return their nodes.

        The call's failures are collected in ``unsent``.
        """
        messages = self._route(batch, split, unsent)
        remaining = [to for to in messages if to[0] not in unsent.failures]
        unsent.failures |= await self._send_all(remaining)
        return [node for node, _ in remaining]

    def push(self, batch: pa.RecordBatch, split: Split, unsent: UnsentParts | None) -> list[NodeId]:
        """Queue the parts of a step whatever the credit, and return their nodes."""
        messages = self._route(batch, split, unsent)
        for node, message in messages:
            self.lanes.push(node, message)
        return [node for node, _ in messages]

    def _route(
        self, batch: pa.RecordBatch, split: Split, unsent: UnsentParts | None
    ) -> list[tuple[NodeId, Data | SharedData]]:
        """The message for each node that gets a part of ``batch``."""
        parts = self.by_node(split)
        if self.stopped:
            parts = [(node, part) for node, part in parts if node not in self.stopped]
        if unsent is not None and unsent.begun:
            parts = self._detached(batch, parts)
        if self._without_schema and not parts and not batch.num_rows and batch.num_columns:
            parts = [(node, batch) for node in self._nodes if node in self._without_schema]
        messages = self._messages(batch.schema, parts)
        if self._agreement.learn(batch):
            for node in self._nodes:
                self._describe_to(node)
        if self._without_schema:
            self._without_schema.difference_update(node for node, _ in parts)
        if self._without_rows:
            self._without_rows.difference_update(node for node, part in parts if part.num_rows)
        if unsent is not None:
            unsent.advance(parts)
        return messages

    def _detached(self, batch: pa.RecordBatch, parts: Parts) -> Parts:
        """Copy the small parts, which are slices: a call keeps them until they are consumed."""
        if self._copier is None or not self._copier.schema.equals(batch.schema):
            self._copier = Concatenator(batch.schema)
        copy, rows_min = self._copier.copy, batch.num_rows / PINNED_TIMES_MAX
        return [(node, copy(part) if part.num_rows < rows_min else part) for node, part in parts]

    def _messages(self, schema: pa.Schema, parts: Parts) -> list[tuple[NodeId, Data | SharedData]]:
        """The parts of a batch, each as a message for its node."""
        local, channel = self._sender.local_id, self.channel
        remote = [part for node, part in parts if node != local]
        if remote and not self._sendable.matches(schema):
            check_carried(schema)
            self._sendable = KnownSchema(schema)
        # Encode a broadcast batch only once.
        shared = len(remote) > 1 and all(part is remote[0] for part in remote)
        same = self._shared.encode(remote[0]) if shared else None
        return [
            (node, Data(unpin(part), channel) if node == local else same or Data(part, channel))
            for node, part in parts
        ]

    async def broadcast(self, message: ChannelMessage) -> None:
        await self._yield_if_due()
        failures = await self._send_all([(node, message) for node in self._nodes])
        raise_failures(f"exchange {self.channel!r}", failures)

    async def _yield_if_due(self) -> None:
        if self._slice.over():
            await self._slice.renew()

    async def end(self, input_incarnation: Callable[[NodeId], int | None]) -> None:
        """Send the end, with a summary to each node that has an ``input_incarnation``."""
        await self._yield_if_due()
        failures = await self._send_all([])  # opens the channels
        nodes = [node for node in self._nodes if node not in failures]
        for node in nodes:
            if (channel := self._sender._channel(node, self.channel)) is not None:
                channel.input_incarnation = input_incarnation(node)
        failures = await self._send_all([(node, End(self.channel)) for node in nodes]) | failures
        self._ended.update(node for node in nodes if node not in failures)
        raise_failures(f"exchange {self.channel!r}", failures)

    def may_send_to(self, node: NodeId) -> bool:
        """Whether ``node`` is a destination that has not been sent the end."""
        return node in self._nodes and node not in self._ended

    def has_lost_rows(self, node: NodeId) -> bool:
        """Whether an earlier incarnation of ``node`` has consumed rows of the open channel."""
        channel = self._sender._channel(node, self.channel)
        return channel is not None and channel.has_lost_rows

    async def _send_all(
        self, messages: Sequence[tuple[NodeId, Sendable]]
    ) -> dict[NodeId, LaminarError]:
        """Send each message to its node, trying all of them; return the failures by node.

        Dismissed nodes are skipped and do not count as failures.
        """
        return await self._failures_of(self._try_all, messages)

    async def wait_for_windows(self, nodes: Sequence[NodeId]) -> dict[NodeId, LaminarError]:
        """Wait until no window of ``nodes`` is overdrawn; return the failures by node."""
        return await self._failures_of(self.lanes.wait_for_windows, nodes)

    async def _failures_of(
        self, action: Callable[[_T], Awaitable[dict[NodeId, LaminarError]]], argument: _T
    ) -> dict[NodeId, LaminarError]:
        self.check_open()
        try:
            failures = await action(argument)
        finally:
            if self.closed:  # closed while sending
                for node in self._nodes:
                    self._sender.close_channel(node, self.channel, drop=self._drop)
        self.check_open()
        for node in self._dismissed:
            failures.pop(node, None)
        for node, failure in failures.items():
            if isinstance(failure, RemoteError):
                self._open_again(node)
        return failures

    async def _try_all(
        self, messages: Sequence[tuple[NodeId, Sendable]]
    ) -> dict[NodeId, LaminarError]:
        failures = await self.open() if self._unopened else {}
        waiting = []
        for node, message in messages:
            if node in failures or node in self._dismissed:
                continue
            try:
                if not self._offer(node, message):
                    waiting.append((node, partial(self._send_to, node, message)))
            except LaminarError as error:
                failures[node] = error
        if waiting:
            failures |= await run_all(waiting)
        return failures

    def _offer(self, node: NodeId, message: Sendable) -> bool:
        if not isinstance(message, SharedData) and node == self._sender.local_id:
            return self._local.offer(message)
        try:
            self._sender.try_send(node, message)
        except (Backpressure, UnknownPeerError):
            return False  # wait for credit, or for the KV lookup
        return True

    async def _send_to(self, node: NodeId, message: Sendable) -> None:
        if not isinstance(message, SharedData) and node == self._sender.local_id:
            await self._local.send(message)
            return
        try:
            await self._sender.send_to(node, message)
        except ClosedError:
            if self.closed or self._sender.closed:
                raise
            # The node was dismissed meanwhile; by now it may have been readmitted.

    async def open(self) -> dict[NodeId, LaminarError]:
        """Open the channel to every node, so that all of them wait for its end; return failures.

        Idempotent, so concurrent calls are safe.
        """
        openings = {node: partial(self.open_channel, node) for node in self._unopened}
        failures = await run_all(openings.items())
        for node in openings.keys() - failures.keys():
            self._unopened.pop(node, None)
        return failures

    async def open_channel(self, node: NodeId) -> None:
        """Open the channel to ``node``, and describe the partitioner to it."""
        await self._sender.open_channel(node, self.channel)
        if (channel := self._sender._channel(node, self.channel)) is not None:
            channel.fails_with_session = self.fails_with_peers
            channel.stopped_consumers = self.stopped
        self._describe_to(node)

    def _describe_to(self, node: NodeId) -> None:
        fingerprint = self._roles.fingerprint_for(node, self._agreement.own)
        if (link := self._sender._links.get(node)) is not None:
            link.session.set_fingerprint(self.channel, fingerprint)
            link.wake_writer()

    def _open_again(self, node: NodeId) -> None:
        """Reopen the channel before the next send, for the next incarnation of ``node``."""
        if node in self._nodes:
            self._unopened[node] = None
            self._without_schema.add(node)
            self.stopped.discard(node)
