"""The simulator's oracle: checks each order against the events so far, by brute force."""

from collections import Counter, defaultdict
from dataclasses import dataclass

from laminar.batch.scheduling.retries import CRASHES_MAX, SETBACKS_MAX
from tests.consensus_simulation.ledger import Violation


def require(condition, invariant, details):
    if not condition:
        raise Violation(invariant, details)


@dataclass(frozen=True, eq=False)
class Output:
    attempt: int | None
    task: object
    worker: str | None
    rows: int
    choices: frozenset
    """What each volatile task that it depends on drew, as ``(task, number)``."""

    def __repr__(self):
        return f"<output of {tuple(self.task)} on {self.worker}>"


def rows_of(task, choice, inputs):
    return hash((*task, choice, *inputs))


def undisturbed(job, choices):
    """The rows of the result, if each task runs once and draws its number in ``choices``."""
    rows = {}
    for stage in range(len(job.stages)):
        for task in job.tasks(stage):
            inputs = [rows[source] for source in job.inputs(task)]
            rows[task] = rows_of(task, choices.get(task, 0), inputs)
    return [rows[task] for task in job.tasks(len(job.stages) - 1)]


@dataclass
class Attempt:
    job: object
    task: object
    worker: str
    inputs: list
    is_live: bool = True
    is_flushing: bool = False


class Ledger:
    def __init__(self):
        self.slots = {}
        self.attempts = {}
        self.draining = set()
        self.ever_full = set()
        self.kept = {}
        """The outputs that are neither dropped nor moved."""
        self.worthless = set()
        """Outputs that are lost, or came from a cancelled attempt or a needless copy."""
        self._dropped = []
        self._replaced = set()
        """The inputs of the merges that have finished since the last orders."""

    def begin(self, job):
        self.job = job
        self.added = []
        self.held = set()
        self.crashes = Counter()
        self.setbacks = Counter()
        self.kept.clear()
        self._merging_workers = defaultdict(set)

    # -- events ------------------------------------------------------------------------------

    def ended(self, number, output=None):
        if attempt := self.attempts.pop(number, None):
            if output is None:
                self.setbacks[attempt.task] += 1
            else:
                self.kept[output] = None
                if not attempt.is_live:
                    self.worthless.add(output)
                elif attempt.job.stages[attempt.task.stage].replaces_inputs:
                    self._replaced.update(attempt.job.inputs(attempt.task))

    def lost(self, outputs):
        self.worthless.update(outputs)
        self.setbacks.update(output.task for output in outputs)

    def worker_lost(self, name, crashed):
        self.slots.pop(name, None)
        for number, attempt in list(self.attempts.items()):
            if attempt.worker == name:
                if crashed:
                    self.crashes[attempt.task] += 1
                self.ended(number)
        self.lost([output for output in self.kept if output.worker == name])

    def copied(self, source, copy):
        if source not in self.kept or source in self.worthless:
            self.worthless.add(copy)
        else:
            del self.kept[source]
        self.kept[copy] = None

    # -- orders ------------------------------------------------------------------------------

    def _is_valid(self, output):
        return output in self.kept and output not in self.worthless

    def run(self, order, inputs):
        task, worker = order.task, order.worker
        stage = self.job.stages[task.stage]
        busy_slots = 0
        others = []
        for attempt in self.attempts.values():
            if attempt.worker == worker and not attempt.is_flushing:
                busy_slots += 1
            if attempt.job is self.job and attempt.task == task:
                others.append(attempt)
        capacity = self.slots[worker]
        if stage.prefetches:
            capacity *= 2
        require(busy_slots < capacity and worker not in self.draining, "slots", order)
        require([output.task for output in inputs] == self.job.inputs(task), "inputs", order)
        require(all(map(self._is_valid, inputs)), "inputs", order)
        require(task in self.needed(), "needless", order)
        require(not (others and stage.is_exclusive), "exclusive", order)
        require(sum(other.is_live for other in others) < 2, "attempts", order)
        self._merging_workers[task.stage, *self.job.inputs(task)].add(worker)
        self.attempts[order.attempt] = Attempt(self.job, task, worker, inputs)

    def cancel(self, order):
        if attempt := self.attempts.get(order.attempt):
            attempt.is_live = False
        else:  # it ended before the order was taken
            self.worthless.update(output for output in self.kept if output.attempt == order.attempt)

    def drop(self, order):
        output = order.output
        require(output in self.kept and output.worker == order.worker, "drop", order)
        del self.kept[output]
        if output not in self.worthless:
            self._dropped.append(output)

    def retire(self, order):
        name = order.worker
        require(name in self.draining, "retire", order)
        for attempt in self.attempts.values():
            require(attempt.worker != name, "retire", order)
            if attempt.is_live:
                for output in attempt.inputs:
                    require(output.worker != name or output in self.worthless, "retire", order)
        needed = self.needed(without=name)
        require(needed == self.needed(), "retire", f"{order} loses an output of {needed}")
        self.worker_lost(name, crashed=False)

    def result(self, outputs):
        require(all(map(self._is_valid, outputs)), "result", "")
        choices = dict(sorted(pair for output in outputs for pair in output.choices))
        expected = undisturbed(self.job, choices)
        actual = [output.rows for output in outputs]
        require(actual == expected, "result", "no undisturbed run gives it")

    def give_up(self, order, others_crash):
        if order.kills_workers:
            require(self.crashes[order.task] >= CRASHES_MAX, "give up", order)
            require(others_crash or order.task == self.job.poison, "blame", order)
        else:
            require(self.setbacks[order.task] >= SETBACKS_MAX, "give up", order)

    def settled(self, is_undisturbed):
        """Check the invariants that hold once all orders have been given."""
        tasks = Counter(output.task for output in self.kept)
        require(max(tasks.values(), default=0) < 2, "leak", self.kept)
        require(self.worthless.isdisjoint(self.kept), "leak", self.kept)
        live = [attempt for attempt in self.attempts.values() if attempt.is_live]
        for output in self._dropped:
            for attempt in live:
                require(output not in attempt.inputs, "drop", f"{output} is being read")
            if output.worker not in self.ever_full and output.task not in self._replaced:
                require(self.job.volatile, "drop", f"{output} is still right")
        self._dropped.clear()
        if is_undisturbed:
            self._check_merged_inputs(tasks.keys())
        self._replaced.clear()
        if is_undisturbed and len(self.attempts) < sum(self.slots.values()):
            for task in self.needed() - {attempt.task for attempt in live}:
                lacks_input = not tasks.keys() >= set(self.job.inputs(task))
                is_blocked = any(attempt.task == task for attempt in self.attempts.values())
                require(lacks_input or is_blocked or self._awaits_a_worker(task), "idle", task)

    def _check_merged_inputs(self, present):
        """The inputs of a merge are kept exactly until all of its bands have finished."""
        for source in self._replaced:
            if source.stage in self.job.merged:
                merges = self.job.tasks(source.stage + 1)
                bands = {merge for merge in merges if source in self.job.inputs(merge)}
                require(not (bands <= present and source in present), "scratch", source)
                require(source not in self.needed(), "scratch", f"{source} was freed too early")

    def _awaits_a_worker(self, task):
        """A merge may wait for a busy worker that has one of its inputs, or has taken a band."""
        if not self.job.stages[task.stage].replaces_inputs:
            return False
        inputs = self.job.inputs(task)
        workers = {output.worker for output in self.kept if output.task in inputs}
        workers |= self._merging_workers[task.stage, *inputs]
        load = Counter(attempt.worker for attempt in self.attempts.values())
        return any(load[worker] >= self.slots[worker] for worker in workers)

    def needed(self, without=""):
        """The tasks without an output whose stage is held, or that a waiting task reads."""
        present = {output.task for output in self.kept if output.worker != without}
        running = {attempt.task for attempt in self.attempts.values() if attempt.is_live}
        needed, read = set(), set()
        for stage in sorted(self.added, reverse=True):
            for task in self.job.tasks(stage):
                if task not in present and (stage in self.held or task in read):
                    needed.add(task)
                    if task not in running:
                        read.update(self.job.inputs(task))
        return needed
