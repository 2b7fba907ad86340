"""The links between a streaming job's supervisor and its workers."""

from __future__ import annotations

from collections.abc import Sequence

from laminar.model import NodeId
from laminar.node.node import Node


class WorkerLinks:
    """What the supervisor's ``node`` knows about its connection to each worker."""

    def __init__(self, node: Node) -> None:
        self._node = node

    def is_connected(self, worker: str) -> bool:
        """Whether the worker can take part in the job."""
        return self._node.bus.is_connected(worker)

    def is_busy(self, worker: str) -> bool:
        """Whether the worker's machine accepts connections that its process has yet to answer."""
        return worker in self._node.bus.busy()

    async def wait_connected(self, worker: str) -> None:
        """Wait until :meth:`is_connected`."""
        await self._node.bus.wait_connected(worker)

    def diagnosis(self, worker: str, reported: Sequence[str]) -> str:
        """Why the worker is not connected, given the failures that it ``reported``, if known."""
        own = self._node.bus.failures().get(NodeId(worker))
        about_supervisor = (failure for failure in reported if self._node.local_addr in failure)
        return own or next(about_supervisor, reported[0] if reported else "")

    def requirement(self) -> str:
        """The remedy if there is no diagnosis."""
        return (
            f"it has no connection to the supervisor at {self._node.local_addr}; check that "
            "firewalls allow TCP and UDP in both directions"
        )
