"""Outbound losses: which losses of sent data an exchange raises to its consumer, and when. Pure.

Invariant: a loss is raised even if nothing is sent after it, but the consumer does not get a
failure that a send or the peer's input has already raised. A loss waits for a grace period, in
which those two take precedence: a send can also return the unsent rows.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from laminar.errors import PeerRestartedError, RemoteError
from laminar.model import NodeId


class OutboundLosses:
    """The pending losses of one exchange, by peer."""

    def __init__(self, grace_s: float) -> None:
        self._grace_s = grace_s
        self._pending: dict[NodeId, tuple[float, RemoteError]] = {}
        self._reported: dict[NodeId, float] = {}
        """For each input that failed, the last outbound frame that its error accounts for."""

    @property
    def deadline(self) -> float:
        """When the next loss is due."""
        return min((due for due, _ in self._pending.values()), default=inf)

    def add(self, error: RemoteError, consumed: int, now: float) -> None:
        """Record the loss of the frames after ``consumed``."""
        peer = NodeId(error.peer)
        last = self._reported.get(peer)
        if last != inf:
            self._reported.pop(peer, None)
        if last is None or (last <= consumed and not isinstance(error, PeerRestartedError)):
            self._pending[peer] = now + self._grace_s, error

    def input_failed(self, peer: NodeId) -> None:
        """The consumer got an error for ``peer``, which covers all losses until its readmission."""
        self._pending.pop(peer, None)
        self._reported[peer] = inf

    def readmit(self, peer: NodeId, queued: int) -> None:
        """Report losses of ``peer`` again, for the frames after ``queued``."""
        if self._reported.get(peer) == inf:
            self._reported[peer] = queued

    def take(
        self,
        now: float,
        unreported: Callable[[RemoteError], bool],
        reconnecting: Callable[[NodeId], bool],
    ) -> RemoteError | None:
        """Remove and return a loss that is due at ``now`` and still ``unreported`` by a send.

        The loss of an input that is ``reconnecting`` is postponed, as that input may yet fail.
        """
        for peer, (due, error) in list(self._pending.items()):
            if not unreported(error):
                del self._pending[peer]
            elif due <= now and reconnecting(peer):
                self._pending[peer] = now + self._grace_s, error
            elif due <= now:
                del self._pending[peer]
                return error
        return None
