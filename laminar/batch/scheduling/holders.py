"""Tracks which worker holds each output, and copies outputs off draining workers."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from itertools import count
from typing import Final, Generic

from laminar.batch.scheduling.lineage import Task
from laminar.batch.scheduling.orders import Copy, Drop, H, Order
from laminar.batch.scheduling.workers import Worker, Workers

COPIES_MAX: Final = 2
"""The most concurrent copies to one worker. A copy takes no slot, as its source will not wait."""


class Holders(Generic[H]):
    """The locations of a job's outputs. The caller reports each change to the lineage."""

    def __init__(self, workers: Workers[H], emit: Callable[[Order[H]], None]) -> None:
        self.producers: dict[H, Task[H]] = {}
        """The task that produced each existing output."""
        self._holders: dict[H, Worker[H]] = {}
        """The worker that holds each output. Durable outputs have no entry."""
        self._workers = workers
        self._emit = emit
        self._copy_queue: list[H] = []
        self._copy_requested: set[H] = set()
        """The outputs whose copy is queued, is in progress or has failed."""
        self._running_copies: dict[int, tuple[H, Worker[H]]] = {}
        """The original output and the target worker, by the number of the ``Copy`` order."""
        self._copy_numbers = count()

    def add(self, task: Task[H], output: H, worker: Worker[H]) -> None:
        """Record that ``worker`` has written or copied an output of ``task``."""
        self.producers[output] = task
        if not task.stage.is_durable:
            self._holders[output] = worker
            worker.outputs[output] = None

    def holder_of(self, task: Task[H]) -> Worker[H] | None:
        """The worker with the output of ``task``; None if the output is missing or durable."""
        if task.output is None:
            return None
        return self._holders.get(task.output)

    def drop(self, output: H) -> None:
        """Forget an output, and order its holder to free it."""
        holder = self._forget(output)
        self._emit(Drop(holder.name if holder else None, output))

    def clear(self) -> None:
        """Forget all outputs at the end of a job. Running copies are dropped when they finish."""
        for output in list(self.producers):
            self._forget(output)

    def unconsumed_outputs(self, worker: Worker[H]) -> list[H]:
        """The outputs on ``worker`` that a task is reading or will read."""
        return [output for output in worker.outputs if not self.producers[output].is_consumed]

    def queue_copies(self, outputs: list[H]) -> None:
        """Queue one copy of each output. If it fails, the output stays until its worker is lost."""
        for output in outputs:
            if output not in self._copy_requested:
                self._copy_requested.add(output)
                self._copy_queue.append(output)

    def start_copies(self) -> None:
        """Give the queued copies to the workers that hold the fewest outputs."""
        if not self._copy_queue:
            return
        targets = self._copy_targets()
        while self._copy_queue and targets:
            output = self._copy_queue.pop()
            if output not in self.producers:
                continue  # dropped while it was queued
            number = next(self._copy_numbers)
            target = targets.pop()
            self._running_copies[number] = (output, target)
            self._emit(Copy(number, target.name, output))

    def end_copy(self, number: int, copy: H | None, next_attempt: int) -> Task[H] | None:
        """Replace an output with its ``copy``, and return the task that it belongs to.

        Returns None if the copy has failed or is no longer needed. ``next_attempt`` is the number
        of the first attempt that would read the copy and not the original.
        """
        if number not in self._running_copies:
            return None
        original, target = self._running_copies.pop(number)
        if copy is None:
            return None
        if original not in self.producers:
            self._emit(Drop(target.name, copy))
            return None
        task = self.producers[original]
        self._holders[original].moved_before = next_attempt
        self._forget(original)  # not dropped, because earlier attempts may be reading it
        self.add(task, copy, target)
        return task

    def requeue_copies_to(self, lost_worker: Worker[H]) -> None:
        """Queue the unfinished copies to a lost worker again, for other targets."""
        for number, (output, target) in list(self._running_copies.items()):
            if target is lost_worker:
                del self._running_copies[number]
                self._copy_queue.append(output)

    def _copy_targets(self) -> list[Worker[H]]:
        """The active workers, once for each further copy that they can take; the emptiest last."""
        running_counts = Counter(target for _, target in self._running_copies.values())
        active = (worker for worker in self._workers if worker.is_active)
        targets = [worker for worker in active for _ in range(COPIES_MAX - running_counts[worker])]
        targets.sort(key=lambda worker: len(worker.outputs), reverse=True)
        return targets

    def _forget(self, output: H) -> Worker[H] | None:
        """Remove all records of ``output``, and return the worker that held it."""
        del self.producers[output]
        self._copy_requested.discard(output)
        holder = self._holders.pop(output, None)
        if holder is not None:
            del holder.outputs[output]
        return holder
