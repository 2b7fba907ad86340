"""Drives the two processes of :mod:`benchmarks.peers.laminar_star`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from benchmarks.fabric.rows import check_delivery
from benchmarks.process import Child

STEP_TIMEOUT_SECONDS = 180.0


class Star:
    """The process of the measured node, and that of all its peers."""

    def __init__(self, hub: Child, peers: Child) -> None:
        self.hub, self.peers = hub, peers

    def call(self, child: Child, method: str, **arguments: Any) -> Any:
        """Run a method in one process."""
        child.send(method=method, **arguments)
        return child.expect(STEP_TIMEOUT_SECONDS)["result"]

    def call_both(self, hub_method: str, peers_method: str) -> None:
        """Run a method in each process, concurrently."""
        self.peers.send(method=peers_method)
        self.call(self.hub, hub_method)
        self.peers.expect(STEP_TIMEOUT_SECONDS)

    def finish_round(self) -> int:
        """Check that all rows have arrived, free them, and return their number."""
        reports = [self.call(child, "finish_round") for child in (self.hub, self.peers)]
        sent, received = (
            {name: sum(report[side][name] for report in reports) for name in ("rows", "key_sum")}
            for side in ("sent", "received")
        )
        check_delivery(sent, received)
        return sent["rows"]


@contextmanager
def started(logs: Path, peers: int, batches: int) -> Iterator[Star]:
    """A star with open sessions in both directions; ``batches`` is the size of a round."""
    with ExitStack() as stack:
        children = []
        for role in ("hub", "peers"):
            child = Child("laminar_star:serve", logs, role=role, peers=peers, batches=batches)
            stack.callback(child.stop)
            children.append(child)
        star = Star(*children)
        addresses = [star.call(child, "addresses") for child in children]
        for child, others in zip(children, reversed(addresses), strict=True):
            star.call(child, "connect", addresses=others)
        yield star
