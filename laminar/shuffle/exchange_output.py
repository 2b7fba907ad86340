"""The sending half of an exchange: splits batches and delivers each part to its node."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import anyio
import pyarrow as pa

from laminar.errors import (
    Backpressure,
    ChannelClosedError,
    ClosedError,
    LaminarError,
    RemoteError,
    UnknownPeerError,
)
from laminar.model import NodeId
from laminar.partition.fingerprint import Agreement
from laminar.partition.partitioner import Partitioner
from laminar.shuffle.arrow.compaction import unpin
from laminar.shuffle.arrow.ipc_limits import check_carried
from laminar.shuffle.arrow.known_schema import KnownSchema, SchemaWatch
from laminar.shuffle.fan_out import collect, raise_failures
from laminar.shuffle.loopback import LocalLane
from laminar.shuffle.outbound.broadcast import Sendable, SharedData, SharedStream
from laminar.shuffle.outbound.unsent_parts import Parts, UnsentParts
from laminar.shuffle.sender import ShuffleSender
from laminar.time_slice import TimeSlice
from laminar.wire.messages import (
    ChannelMessage,
    Data,
)


class ExchangeOutput:
    """The channels from one node to all nodes of ``partitioner``, itself included."""

    def __init__(
        self,
        channel: str,
        sender: ShuffleSender,
        local: LocalLane,
        partitioner: Partitioner,
        agreement: Agreement,
    ) -> None:
        self.channel = channel
        self.closed = False
        self.failure: BaseException | None = None
        """The error that failed the exchange."""
        self._drop = False
        self._sender = sender
        self._local = local
        self._partitioner = partitioner
        self._nodes = partitioner.nodes
        self._agreement = agreement
        self._schemas = SchemaWatch(channel, sender.config.schema_change)
        self._carried = KnownSchema(pa.schema([]))
        """The last schema that was found to survive the wire."""
        self._shared = SharedStream(channel, sender.config)
        self._slice = TimeSlice()
        self._dismissed: set[NodeId] = set()
        """Nodes to which nothing is sent."""
        self._unopened = dict.fromkeys(n for n in self._nodes if n != sender.local_id)
        """Nodes to which the channel is not yet open, in a fixed order."""
        self._without_schema = set(self._nodes)
        """Nodes that were sent no batch yet."""

    def close(self, failure: BaseException | None, *, drop: bool) -> None:
        """Close all channels; with ``drop``, also those that have ended and are still queued."""
        self.closed, self.failure, self._drop = True, failure, drop
        self._local.close()
        self._release(self.reason)

    @property
    def reason(self) -> str:
        """The failure as reported to peers; empty without one."""
        text = "" if self.failure is None else f"{type(self.failure).__name__}: {self.failure}"
        return text.encode(errors="backslashreplace").decode()  # paths may hold surrogates

    def _release(self, failure: str = "") -> None:
        for node in self._nodes:
            self._sender.close_channel(node, self.channel, drop=self._drop, failure=failure)

    def check_open(self) -> None:
        """Raise the failure, or :class:`~laminar.errors.ClosedError`, after :meth:`close`."""
        if self.closed:
            raise self.failure or ClosedError(f"exchange {self.channel!r} is closed")

    def closed_by_peer(self, error: ChannelClosedError) -> None:
        """Record that a peer has closed the channel."""
        if error.peer not in self._dismissed:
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

    async def send(self, batch: pa.RecordBatch, unsent: UnsentParts) -> None:
        """Send one batch of a call, whose failures are collected in ``unsent``."""
        parts = [(self._nodes[index], part) for index, part in self._partitioner.split(batch)]
        self._schemas.changed(batch.schema)
        if self._without_schema and not parts and not batch.num_rows and batch.num_columns:
            parts = [(node, batch) for node in self._nodes if node in self._without_schema]
        messages = self._messages(batch.schema, parts)
        if self._agreement.learn(batch):
            for node in self._nodes:
                self._sender._set_fingerprint(node, self.channel, self._agreement.own)
        if self._without_schema:
            self._without_schema.difference_update(node for node, _ in parts)
        unsent.advance(parts)
        remaining = [to for to in messages if to[0] not in unsent.failures]
        unsent.failures |= await self._send_all(remaining)

    def _messages(self, schema: pa.Schema, parts: Parts) -> list[tuple[NodeId, Sendable]]:
        """The parts of a batch, each as a message for its node."""
        local = self._sender.local_id
        remote = [part for node, part in parts if node != local]
        if remote and not self._carried.matches(schema):
            check_carried(schema)
            self._carried = KnownSchema(schema)
        # Encode a broadcast batch only once.
        shared = len(remote) > 1 and all(part is remote[0] for part in remote)
        same = self._shared.encode(remote[0]) if shared else None
        return [
            (
                node,
                Data(unpin(part), self.channel)
                if node == local
                else same or Data(part, self.channel),
            )
            for node, part in parts
        ]

    async def broadcast(self, message: ChannelMessage) -> None:
        failures = await self._send_all([(node, message) for node in self._nodes])
        raise_failures(f"exchange {self.channel!r}", failures)

    async def _send_all(
        self, messages: Sequence[tuple[NodeId, Sendable]]
    ) -> dict[NodeId, LaminarError]:
        """Send each message to its node, trying all of them; return the failures by node.

        Dismissed nodes are skipped and do not count as failures.
        """
        if self._slice.over():
            await self._slice.renew()
        self.check_open()
        try:
            failures = await self._try_all(messages)
        finally:
            if self.closed:  # closed while sending
                self._release()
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
        failures: dict[NodeId, LaminarError] = {}
        if self._unopened:
            await self.open(failures)
        waiting: list[tuple[NodeId, Sendable]] = []
        for node, message in messages:
            if node in failures or node in self._dismissed:
                continue
            try:
                if not self._offer(node, message):
                    waiting.append((node, message))
            except LaminarError as error:
                failures[node] = error
        if waiting:
            async with anyio.create_task_group() as tasks:
                for node, message in waiting:
                    tasks.start_soon(collect, failures, node, partial(self._send_to, node, message))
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

    async def open(self, failures: dict[NodeId, LaminarError]) -> None:
        """Open the channel to every node, so that all of them wait for its end.

        Idempotent, so concurrent calls are safe.
        """
        unopened = list(self._unopened)
        async with anyio.create_task_group() as tasks:
            for node in unopened:
                tasks.start_soon(collect, failures, node, partial(self._open_channel, node))
        for node in unopened:
            if node not in failures:
                self._unopened.pop(node, None)

    async def _open_channel(self, node: NodeId) -> None:
        await self._sender.open_channel(node, self.channel)
        self._sender._set_fingerprint(node, self.channel, self._agreement.own)

    def _open_again(self, node: NodeId) -> None:
        """Reopen the channel before the next send, for the next incarnation of ``node``."""
        if node in self._nodes:
            self._unopened[node] = None
            self._without_schema.add(node)
