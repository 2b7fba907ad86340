"""Keeps related tasks on one worker. Only the cost of a job depends on this, never its result.

:class:`Claims` gives each worker consecutive tasks, so that the outputs of a bundle end up on one
worker. :class:`Assignments` makes the tasks that merge those outputs wait for that worker.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Generic

from laminar.batch.scheduling.lineage import Group, Lineage, Task
from laminar.batch.scheduling.orders import H
from laminar.batch.scheduling.workers import Worker


class Claims:
    """Work stealing in one stage. A *claim* is a range of tasks that one worker will run.

    The first worker claims all tasks, and a worker without a claim steals about half of the longest
    one. With bundles of four tasks::

        worker a asks:  a runs task 0, and claims 1 to 15
        worker b asks:  b runs task 8, and claims 9 to 15; a keeps 1 to 7
    """

    def __init__(self, task_count: int, bundle_starts: Sequence[int]) -> None:
        self._unclaimed = range(task_count)
        self._bundle_starts = bundle_starts
        self._claims: dict[str, range] = {}

    def tasks_for(self, worker: str) -> Iterator[int]:
        """Yield the indices of the next tasks for ``worker``. Each task is given out once."""
        while True:
            claim = self._claims.pop(worker, None) or self._steal()
            if not claim:
                return
            if len(claim) > 1:
                self._claims[worker] = claim[1:]
            yield claim.start

    def _steal(self) -> range:
        """Take tasks for a worker that has none; the range is empty if no task is left."""
        if not self._claims:
            claim = self._unclaimed
            self._unclaimed = range(0)
            return claim
        victim = max(self._claims, key=lambda name: len(self._claims[name]))
        claim = self._claims.pop(victim)
        cut = self._split_point(claim)
        if cut > claim.start:
            self._claims[victim] = range(claim.start, cut)
        return range(cut, claim.stop)

    def _split_point(self, claim: range) -> int:
        """The start of a bundle in ``claim`` that is nearest to its middle, or else the middle."""
        middle = claim[len(claim) // 2]
        next_bundle = bisect_left(self._bundle_starts, middle)
        previous_bundle = max(0, next_bundle - 1)
        nearest_starts = self._bundle_starts[previous_bundle : next_bundle + 1]
        candidates = [start for start in nearest_starts if start in claim]
        return min(candidates, key=lambda start: abs(start - middle), default=middle)


class Assignments(Generic[H]):
    """The groups of tasks that wait for the worker with their inputs, outside the lineage's queue.

    All tasks of a group run on one worker. Otherwise the loss of any of several workers would
    require all inputs of the group again. ``may_wait`` says whether a task can be assigned at all.
    """

    def __init__(self, lineage: Lineage[H], may_wait: Callable[[Task[H]], bool]) -> None:
        self._lineage = lineage
        self._may_wait = may_wait
        self._groups: dict[Worker[H], deque[Group[H]]] = {}
        """The groups that wait for each worker, oldest first."""

    def assign(self, task: Task[H], holders: Iterable[Worker[H] | None]) -> Worker[H] | None:
        """Give the group of ``task`` to the worker that holds most inputs, and return that worker.

        ``task`` must be the lineage's next startable task, and ``holders`` has the holder of each
        of its inputs. Returns None if no holder is active, or the task may not wait.
        """
        input_counts = Counter(holder for holder in holders if holder and holder.is_active)
        if not input_counts or not self._may_wait(task):
            return None

        def suitability(holder: Worker[H]) -> tuple[int, int]:
            backlog = len(self._groups.get(holder, ()))
            return input_counts[holder], -backlog

        worker = max(input_counts, key=suitability)
        self._lineage.set_aside()
        self.give(task.group, worker)
        return worker

    def give(self, group: Group[H], worker: Worker[H]) -> None:
        """Make ``group``, which must be set aside, the next group that ``worker`` runs."""
        self._groups.setdefault(worker, deque()).append(group)

    def workers_among(self, free: Iterable[Worker[H]]) -> list[Worker[H]]:
        """The ``free`` workers for which a group waits."""
        if not self._groups:
            return []
        return [worker for worker in free if worker in self._groups]

    def next_for(self, worker: Worker[H]) -> Task[H] | None:
        """A task of the newest group of ``worker``, whose inputs are likeliest to be cached.

        Groups that have no task to start on the worker return to the lineage's queue.
        """
        while groups := self._groups.get(worker):
            task = groups[-1].next_startable()
            if task and self._may_wait(task):
                return task
            self._lineage.put_back(groups.pop())
        self._groups.pop(worker, None)
        return None

    def take_backlog(self) -> Group[H] | None:
        """Remove and return a group that waits behind another one, and has no running task."""
        for groups in self._groups.values():
            if len(groups) > 1 and not groups[0].running_count:
                return groups.popleft()
        return None

    def withdraw(self, worker: Worker[H]) -> None:
        """Return the groups of a worker that takes no tasks to the lineage's queue."""
        for group in self._groups.pop(worker, ()):
            self._lineage.put_back(group)

    def withdraw_inactive(self) -> None:
        """Withdraw the groups of all workers that are paused, draining or full."""
        for worker in list(self._groups):
            if not worker.is_active:
                self.withdraw(worker)
