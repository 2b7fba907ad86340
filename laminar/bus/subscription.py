"""Subscription of the bus: the receive queue of one topic, and its iterator."""

from __future__ import annotations

from typing import TypeAlias

from laminar.bus.queue import BoundedQueue
from laminar.model import NodeId
from laminar.support.watching import Watcher

Received: TypeAlias = tuple[NodeId, bytes]
"""The sender and the payload of a message."""


class Subscription(Watcher[Received]):
    """Iterates over the messages of one topic; stays subscribed while it is referenced."""

    def __init__(self, queue_bytes: int) -> None:
        self._queue: BoundedQueue[Received] = BoundedQueue(queue_bytes)
        super().__init__(self._queue.pop)

    def put(self, peer: NodeId, payload: bytes) -> bool:
        """Queue a message; return ``False`` if the queue is full."""
        if not self._queue.put((peer, payload), len(payload)):
            return False
        self.wake()
        return True
