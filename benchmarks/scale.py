"""A simulated fleet: the messages, memory and CPU time of a job's driver with 1,000 workers.

The scheduler and all messages are real; a worker is a number with a speed. No network, no files:
``python -m benchmarks.scale [WORKERS]``. The unit of time is the duration of one split.
"""

from __future__ import annotations

import heapq
import resource
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from itertools import count

from laminar.io.read.plan import SPLITS_PER_READER, Split
from laminar.repartition.protocol import (
    AnyMessage,
    Done,
    Forgot,
    Readmitted,
    Received,
    Work,
    decode,
    encode,
)
from laminar.repartition.scheduler import (
    Finish,
    Forget,
    GiveUp,
    Order,
    Read,
    Readmit,
    Replace,
    Scheduler,
)

REPORTS = 8
"""Reports per worker in the duration of one split."""
SINGLE_TARGET_COST = 0.3
"""The time to read a split for one worker only: hardly anything is sent and written."""
START = 0.1
SPLITS = (Split("s3://lake/events/part-00007-1a2b3c4d.parquet", "parquet", (0, 1), 9, 9, "f" * 32),)


class Fleet:
    """Simulated workers; ``slow`` maps a worker to its slowdown factor."""

    def __init__(self, workers: int, slow: Mapping[int, float] | None = None) -> None:
        self.splits = workers * SPLITS_PER_READER
        self.received: Counter[str] = Counter()
        """Messages by kind,"""
        self.received_bytes = self.sent_bytes = 0
        """and the bytes of all."""
        self.cpu_s = 0.0
        """The driver's CPU time."""
        self.reads = 0
        self.now = 0.0
        self._slow = slow or {}
        self._numbers = count()
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._ended: list[dict[int, int]] = [{} for _ in range(workers)]
        """The reads that each worker has received and not yet reported."""
        self._busy_until = [0.0] * workers
        self._incarnations = [1] * workers
        self._since = [0.0] * workers
        """The first read for each worker's current process; infinite while it has none."""
        self._scheduler = Scheduler(self.splits, workers)

    def run(self, losses: Mapping[float, int] | None = None) -> None:
        """Run until all files are finished; ``losses`` maps a time to the worker that is lost."""
        for when, worker in (losses or {}).items():
            self._at(when, lambda worker=worker: self._lose(worker))  # type: ignore[misc]
        for worker in range(len(self._incarnations)):
            self._at(1 / REPORTS, lambda worker=worker: self._report(worker))  # type: ignore[misc]
        self._decide(self._scheduler.begin)
        while not self._scheduler.done:
            self.now, _, event = heapq.heappop(self._events)
            event()

    def _at(self, when: float, event: Callable[[], None]) -> None:
        heapq.heappush(self._events, (when, next(self._numbers), event))

    def _decide(self, event: Callable[[], Iterable[Order]]) -> None:
        """Let the driver handle an event, and the workers apply its orders."""
        started = time.process_time()
        orders = list(event())
        lines = [
            encode(Work(order, SPLITS) if isinstance(order, Read) else order)
            for _, order in orders
            if not isinstance(order, Replace | GiveUp)
        ]
        self.cpu_s += time.process_time() - started
        self.sent_bytes += sum(map(len, lines))
        for worker, order in orders:
            self._apply_order(worker, order)

    def _send(self, message: AnyMessage, event: Callable[[], Iterable[Order]]) -> None:
        line = encode(message)
        self.received[type(message).__name__] += 1
        self.received_bytes += len(line)
        started = time.process_time()
        decode(line)
        self.cpu_s += time.process_time() - started
        self._decide(event)

    def _apply_order(self, worker: int, order: object) -> None:
        scheduler = self._scheduler
        if isinstance(order, Read):
            self.reads += 1
            duration = self._slow.get(worker, 1.0) * (
                1.0 if len(order.to) > 1 else SINGLE_TARGET_COST
            )
            end = self._busy_until[worker] = max(self.now, self._busy_until[worker]) + duration
            incarnation = self._incarnations[worker]
            self._at(end, lambda: self._end_read(worker, incarnation, order))
        elif isinstance(order, Forget):
            self._report_received(worker)
            lost, reads = order.lost, order.reads
            self._send(Forgot(lost, reads, ()), lambda: scheduler.forgot(worker, lost, reads, ()))
        elif isinstance(order, Readmit):
            back, incarnation = order.back, order.incarnation
            self._send(
                Readmitted(back, incarnation),
                lambda: scheduler.readmitted(worker, back, incarnation),
            )
        elif isinstance(order, Replace):
            self._at(self.now + START, lambda: self._join(worker))
        elif isinstance(order, Finish):
            scheduler.finished(worker)

    def _end_read(self, worker: int, incarnation: int, read: Read) -> None:
        if self._incarnations[worker] == incarnation:
            for to in read.to:
                if read.number >= self._since[to]:
                    self._ended[to][read.number] = 1
            self._send(Done(read.number), lambda: self._scheduler.read(worker, read.number))

    def _report(self, worker: int) -> None:
        self._report_received(worker)
        self._at(self.now + 1 / REPORTS, lambda: self._report(worker))

    def _report_received(self, worker: int) -> None:
        ended, self._ended[worker] = self._ended[worker], {}
        if ended:
            self._send(Received(ended), lambda: self._scheduler.received(worker, ended))

    def _lose(self, worker: int) -> None:
        self._incarnations[worker] += 1
        self._since[worker], self._ended[worker] = float("inf"), {}
        self._decide(lambda: self._scheduler.lost(worker))

    def _join(self, worker: int) -> None:
        self._since[worker], self._busy_until[worker] = self._scheduler.reads, self.now
        incarnation = self._incarnations[worker]
        self._decide(lambda: self._scheduler.joined(worker, incarnation, "10.0.0.1:4000"))


def main() -> None:
    """Print a run without faults, one with a straggler, and one with a loss half-way."""
    workers = int(sys.argv[1]) if sys.argv[1:] else 1000
    cases: dict[str, tuple[dict[int, float], dict[float, int]]] = {
        "all goes well": ({}, {}),
        "one worker is four times as slow": ({1: 4.0}, {}),
        "one worker is lost half-way": ({}, {SPLITS_PER_READER / 2 + 0.01: 1}),
    }
    for name, (slow, losses) in cases.items():
        fleet = Fleet(workers, slow)
        fleet.run(losses)
        peak_mib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> 10
        print(
            f"{name}: {fleet.now:.1f} times a split, {fleet.reads:,} reads, "
            f"{sum(fleet.received.values()):,} messages "
            f"({fleet.received_bytes / 1e6:,.0f} MB) received, "
            f"{fleet.sent_bytes / 1e6:,.0f} MB sent, {fleet.cpu_s:.0f} s of CPU, {peak_mib} MiB",
            flush=True,
        )


if __name__ == "__main__":
    main()
