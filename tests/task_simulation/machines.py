"""Simulated workers. Orders and reports take time, and keep their sequence."""

import heapq
import math
from dataclasses import replace
from itertools import count

from laminar.batch.scheduling.orders import Cancel, Copy, Drop, Run
from tests.task_simulation.ledger import Output, rows_of

LATENCY_S = 0.02


class Clock:
    def __init__(self):
        self.now = 0.0
        self._events = []
        self._numbers = count()

    def at(self, time, function, *arguments):
        heapq.heappush(self._events, (time, next(self._numbers), function, arguments))

    def after(self, seconds, function, *arguments):
        self.at(self.now + seconds, function, *arguments)

    def step(self):
        self.now, _, function, arguments = heapq.heappop(self._events)
        function(*arguments)


class Machine:
    def __init__(self, world, name, slots):
        self.name = name
        self.slots = slots
        self.is_alive = True
        self.is_frozen = False
        self.is_leaving = False
        self.slowness = 1
        self.capacity = math.inf
        """The number of outputs that fit on the disk."""
        self.disk = {}
        self.running = set()
        self._world = world
        self._clock = world.clock
        self._rng = world.rng
        self._ordered_at = self._reported_at = 0.0

    def order(self, order, job=None, inputs=()):
        self._ordered_at = self._arrival(self._ordered_at)
        self._clock.at(self._ordered_at, self._execute, order, job, inputs)

    def report(self, function, *arguments):
        self._reported_at = self._arrival(self._reported_at)
        self._clock.at(self._reported_at, function, *arguments)

    def raise_in_tasks(self):
        for attempt in sorted(self.running):
            self._later(0, self._stop, attempt, self._world.raised)

    def _arrival(self, previous):
        return max(previous, self._clock.now + self._rng.uniform(0, LATENCY_S))

    def _later(self, seconds, function, *arguments):
        def unless_dead():
            if self.is_alive and not self.is_frozen:
                function(*arguments)

        self._clock.after(seconds * self.slowness, unless_dead)

    def _execute(self, order, job, inputs):
        match order:
            case Run(attempt, _, task):
                self.running.add(attempt)
                seconds = job.spec(task).size_bytes * self._rng.uniform(0.8, 1.2)
                self._later(0.9 * seconds * self._rng.random(), self._read, order, job, inputs)
                if job.stages[task.stage].is_durable:
                    self._later(0.9 * seconds, self._flush, attempt)
                self._later(seconds, self._write, order, job, inputs)
            case Cancel(attempt) if self._rng.random() < 0.5:  # or it cannot be interrupted
                self._later(0, self._stop, attempt, self._world.failed, ())
            case Copy():
                self._later(0.1, self._copy, order)
            case Drop(_, output):
                self.disk.pop(output, None)

    def _stop(self, attempt, report, *arguments):
        if attempt in self.running:
            self.running.remove(attempt)
            self.report(report, attempt, *arguments)

    def _read(self, order, job, inputs):
        if lost := [output for output in inputs if not self._world.can_read(output)]:
            self._stop(order.attempt, self._world.failed, lost)
        elif order.task == job.poison and order.attempt in self.running:
            self._world.kill(self, crashed=True)

    def _flush(self, attempt):
        if attempt in self.running and attempt % 2:
            self.report(self._world.flushing, attempt)

    def _write(self, order, job, inputs):
        if order.attempt not in self.running:
            return
        task = order.task
        is_durable = job.stages[task.stage].is_durable
        if len(self.disk) >= self.capacity and not is_durable:
            self._stop(order.attempt, self._world.disk_full, self.name)
            return
        choice = self._rng.randrange(3)
        if task.stage not in job.volatile:
            choice = 0
        choices = frozenset([(task, choice)] if job.volatile else [])
        output = Output(
            order.attempt,
            task,
            None if is_durable else self.name,
            rows_of(task, choice, [source.rows for source in inputs]),
            choices.union(*(source.choices for source in inputs)),
        )
        if not is_durable:
            self.disk[output] = None
        self._stop(order.attempt, self._world.finished, output)

    def _copy(self, order):
        copy = None
        if self._world.can_read(order.output) and len(self.disk) < self.capacity:
            copy = replace(order.output, attempt=None, worker=self.name)
            self.disk[copy] = None
        self.report(self._world.copied, order, copy)
