"""Unsent parts: the rows of one send call that each node has not consumed, in case it fails.

Invariant: a successful single-batch call retains nothing. Other calls retain per node at most the
contents of its window, and share those buffers.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from copy import copy
from typing import TypeAlias

import pyarrow as pa

from laminar.errors import LaminarError
from laminar.model import NodeId
from laminar.shuffle.fan_out import combined

Parts: TypeAlias = list[tuple[NodeId, pa.RecordBatch]]
"""The rows of a batch, by the node they go to."""


class UnsentParts:
    """Tracks the delivery of the batches of one call.

    ``progress`` returns the last queued and last consumed frame numbers for a node.
    """

    def __init__(self, progress: Callable[[NodeId], tuple[float, int]]) -> None:
        self.failures: dict[NodeId, LaminarError] = {}
        """Nodes that failed, and get nothing more in this call."""
        self.begun = False
        """Whether the call has had a batch; with a further one, it keeps their parts."""
        self._progress = progress
        self._current: Parts = []
        self._kept: dict[NodeId, deque[tuple[float, pa.RecordBatch]]] = {}

    def advance(self, following: Parts) -> None:
        """The call has tried to send the previous batch, and continues with ``following``."""
        parts, self._current = self._current, following
        self.begun = True
        for node, part in parts:
            kept = self._kept.setdefault(node, deque())
            if node in self.failures:
                kept.append((0, part))
                continue
            queued, consumed = self._progress(node)
            kept.append((queued, part))
            while kept and kept[0][0] <= consumed:
                kept.popleft()

    def raise_failures(self, what: str) -> None:
        """Raise the only failure, or :class:`~laminar.errors.FanOutError`, with what is unsent."""
        if not self.failures:
            return
        self.advance([])
        error = copy(combined(what, self.failures))  # other callers may raise the same instance
        error.unsent = {
            node: [part for _, part in self._kept.get(node, ())] for node in self.failures
        }
        raise error
