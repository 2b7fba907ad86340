"""Conversation: a reliable channel between the driver and one agent, over the control bus.

A broken connection is re-established without message loss.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Final

import anyio

from laminar.bus.bus import Bus
from laminar.config import MIB, ShuffleConfig
from laminar.errors import Backpressure, PeerUnreachableError
from laminar.hosting.agents.acknowledged_messages import AcknowledgedMessages
from laminar.hosting.agents.messages import Event, Order, encode
from laminar.hosting.agents.outages import busy_timeout_s, outage_max_s
from laminar.hosting.links.network import NetworkOptions, WorkerNetwork
from laminar.model import NodeId

TOPIC: Final = "workers"
JOB: Final = NodeId("job")
"""The driver's node id. Agents have lower ids, so they dial: the driver need not reach them."""

UNACKNOWLEDGED_BYTES_MAX: Final = 1 * MIB
REPEAT_S: Final = 0.5

TLS_REMEDY: Final = (
    "install the same version of Laminar on every machine, and turn encryption off for all of the "
    "job's processes or for none"
)


def with_roles(reason: str) -> str:
    """A link failure with the node ids of driver and agent replaced by what users know them as."""
    reason = re.sub(rf"\b(?:peer {JOB}|(?<!the )(?<= ){JOB})(?=[ ;]|$)", "the driver", reason)
    return re.sub(r"\b(?:peer )?agent-[0-9a-f]{16}\b", "a worker", reason)


def bus_config(key: str, options: NetworkOptions) -> ShuffleConfig:
    """The bus configuration of the driver or an agent; ``key`` authenticates them."""
    busy_s = busy_timeout_s(options.reconnect_timeout_s)
    config = ShuffleConfig(cluster="laminar-workers", busy_timeout_s=busy_s)
    return WorkerNetwork(key, options=options).configure(config)


class Conversation:
    """One end of the channel to ``peer``."""

    def __init__(self, bus: Bus, peer: NodeId) -> None:
        self._stuck_s = 0.0
        """How long the oldest message has been unacknowledged."""
        self._bus = bus
        self._peer = peer
        self._messages = AcknowledgedMessages(UNACKNOWLEDGED_BYTES_MAX)
        self._acknowledged = anyio.Event()
        self._closed = False

    def is_stuck(self, reconnect_timeout_s: float) -> bool:
        """Whether a message has been undelivered for longer than a tolerated outage explains."""
        return self._stuck_s >= outage_max_s(reconnect_timeout_s)

    def close(self) -> None:
        """Mark the peer as gone, and wake blocked senders."""
        self._closed = True
        self._acknowledged.set()

    async def send(self, message: Order | Event) -> None:
        """Send a message, waiting for buffer space; the message is lost if the peer is gone."""
        while not (self._messages.has_capacity or self._closed):
            await self._acknowledged.wait()
        self._post(self._messages.send(encode(message)))

    def receive(self, packet: bytes) -> bytes | None:
        """Process a packet; returns its message if that is next in sequence.

        Raises :class:`~laminar.errors.ProtocolError`.
        """
        message, acknowledge = self._messages.receive(packet)
        if acknowledge:
            self._post(self._messages.acknowledgement())
        self._acknowledged.set()
        self._acknowledged = anyio.Event()
        return message

    async def repeat(self) -> None:
        """Retransmit unacknowledged messages until the conversation is closed."""
        while not self._closed:
            oldest = self._messages.oldest
            await anyio.sleep(REPEAT_S)
            stuck = oldest is not None and oldest == self._messages.oldest
            self._stuck_s = self._stuck_s + REPEAT_S if stuck else 0.0
            if stuck:
                for packet in self._messages.unacknowledged():
                    self._post(packet)

    def _post(self, packet: bytes) -> None:
        with suppress(Backpressure, PeerUnreachableError):  # it will be retransmitted
            self._bus.try_send(self._peer, TOPIC, packet)
