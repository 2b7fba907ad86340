"""Drives the processes of :mod:`benchmarks.peers.exchanges`."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass
from typing import Any

from benchmarks import data
from benchmarks.exchange.inputs import LINEITEM, Input
from benchmarks.fabric.rows import check_delivery
from benchmarks.parquet import scaled
from benchmarks.process import Child, cpu_seconds
from benchmarks.settings import Settings

PROCESSES = 4
QUICK_MIB = 2
TIMEOUT_SECONDS = 180.0
LEAD_SECONDS = 0.05
"""The time that the processes get to open the exchange before a schedule begins."""

ASYNC, BLOCKING, SHUFFLE = "exchange", "blocking exchange", "node.shuffle"
FLIGHT, FLIGHT_KEEPING = "Flight", "Flight that keeps the rows"
ENTRIES = {
    ASYNC: "async_exchange",
    BLOCKING: "blocking_exchange",
    SHUFFLE: "blocking_shuffle",
    FLIGHT: "flight_exchange",
    FLIGHT_KEEPING: "flight_shuffle",
}


@dataclass(frozen=True, slots=True)
class Round:
    """One exchange, all of whose rows have arrived."""

    cpu_seconds: float
    seconds: float
    reports: list[dict[str, Any]]

    @property
    def rows(self) -> int:
        return sum(report["sent"]["rows"] for report in self.reports)

    @property
    def size(self) -> int:
        """The bytes that all processes have sent, including those to themselves."""
        return sum(report["bytes"] for report in self.reports)

    @property
    def cpu_per_gib(self) -> float:
        return self.cpu_seconds * (1 << 30) / self.size


class Mesh:
    """The connected processes of one contestant."""

    def __init__(self, children: Sequence[Child], batches: int) -> None:
        self._children = children
        self.batches = batches
        """The number of batches in one pass over the input."""

    def run(self, batches: int, **plan: Any) -> Round:
        """See :class:`~benchmarks.peers.exchanges.Plan`. Raises ``ChildError`` for lost rows."""
        cpu_before, started = self._cpu_seconds(), time.monotonic()
        for child in self._children:
            child.send(batches=batches, start=started + LEAD_SECONDS, **plan)
        reports = [child.expect(TIMEOUT_SECONDS) for child in self._children]
        seconds, cpu = time.monotonic() - started, self._cpu_seconds() - cpu_before
        sent, received = (
            {name: sum(report[side][name] for report in reports) for name in ("rows", "key_sum")}
            for side in ("sent", "received")
        )
        check_delivery(sent, received)
        return Round(cpu, seconds, reports)

    def _cpu_seconds(self) -> float:
        return sum(cpu_seconds(child.pid) for child in self._children)


def node_ids(processes: int = PROCESSES) -> list[str]:
    return [f"node-{number}" for number in range(processes)]


@contextmanager
def connected(
    settings: Settings,
    contestant: str,
    rows: Input,
    *,
    processes: int = PROCESSES,
    inside: Sequence[str] = (),
    **options: Any,
) -> Iterator[Mesh]:
    """``options`` are further fields of :class:`~benchmarks.peers.exchanges.Member`."""
    options["rows"] = asdict(rows) | ({"mib": QUICK_MIB} if settings.quick else {})
    if rows.shape == LINEITEM:
        options["lineitem"] = str(data.lineitem_plain_strings(settings.cache, scaled(settings, 1)))
    entry, nodes = f"exchanges:{ENTRIES[contestant]}", node_ids(processes)
    with ExitStack() as stack:
        children, addresses = [], []
        for node in nodes:
            child = Child(entry, settings.logs, inside=inside, me=node, nodes=nodes, **options)
            stack.callback(child.stop)
            children.append(child)
        for child in children:
            child.send(seeds=addresses[:1])
            addresses.append(child.expect(TIMEOUT_SECONDS)["address"])
        for child in children:
            child.send(addresses=addresses)
        (batches,) = {child.expect(TIMEOUT_SECONDS)["batches"] for child in children}
        yield Mesh(children, batches)
