"""The scheduler against a model of workers, pipes and the fabric, with losses at random moments."""

import random
from collections import Counter, deque
from dataclasses import dataclass, field

import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar.repartition import scheduler as module
from laminar.repartition.scheduler import (
    LOSSES_MAX,
    Finish,
    Forget,
    GiveUp,
    Read,
    Readmit,
    Recall,
    Replace,
    Scheduler,
)

PARTITIONS = 5
STEPS_MAX = 20_000


@dataclass
class Process:
    """One life of a worker: what it was told, what it does, and what it says, in order."""

    orders: deque = field(default_factory=deque)
    said: deque = field(default_factory=deque)
    reads: deque = field(default_factory=deque)
    sending: dict = field(default_factory=dict)
    """By thread: the rest of its read, as (to, message)."""
    arriving: dict = field(default_factory=dict)
    """From each worker, in order: what is on its way."""
    current: dict = field(default_factory=dict)
    """By read in flight: its sender, and how much of it has arrived."""
    absent: set = field(default_factory=set)
    """Who was forgotten."""
    since: int = 0
    """Reads before this one were not for it."""
    recalled: dict = field(default_factory=dict)
    """By sender: nor does it take those before this one."""
    rows: list = field(default_factory=list)
    """What it holds."""
    saving: list | None = None


class Model:
    """Everything but the scheduler. Each step of each process happens at a moment of its own."""

    def __init__(self, splits, workers, seed, late=(), threads=1):
        self.threads = threads
        self.rng = random.Random(seed)
        self.splits = [
            [(split, row, self.rng.randrange(PARTITIONS)) for row in range(self.rng.randrange(9))]
            for split in range(splits)
        ]
        self.workers = workers
        self.scheduler = Scheduler(splits, workers, absent=late, threads=threads)
        self.processes = [
            None if worker in late else Process(absent=set(late)) for worker in range(workers)
        ]
        self.starting = set(late)
        self.files = [[] for _ in range(workers)]
        """Finished ones."""
        self.losses = 0
        self.gave_up = None

    def run(self, losses, recalls=False):
        self.carry_out(self.scheduler.begin())
        for _ in range(STEPS_MAX):
            if self.scheduler.done or self.gave_up:
                return
            if self.losses < losses and self.rng.random() < 0.02:
                self.lose(self.rng.randrange(self.workers))
            elif recalls and self.rng.random() < 0.1:
                self.carry_out(self.scheduler.recall(self.rng.randrange(self.workers)))
            else:
                steps = self.steps()
                assert steps, "the run stands still"
                self.rng.choice(steps)()
        raise AssertionError("the run does not end")

    def carry_out(self, orders):
        for worker, order in orders:
            if isinstance(order, Replace):
                self.starting.add(worker)
            elif isinstance(order, GiveUp):
                self.gave_up = order
            else:
                self.processes[worker].orders.append(order)

    def lose(self, worker):
        """Kill its process. What it has said is heard first, as a pipe is read to its end."""
        process = self.processes[worker]
        if process is None:
            return
        self.losses += 1
        while process.said:
            self.hear(worker)
        self.processes[worker] = None
        for other in self.processes:
            if other is not None and worker in other.arriving:  # some of it still gets there
                left = other.arriving[worker]
                other.arriving[worker] = deque(list(left)[: self.rng.randrange(len(left) + 1)])
        self.carry_out(self.scheduler.lost(worker))

    def steps(self):
        """What can happen next."""
        steps = [lambda worker=worker: self.start(worker) for worker in self.starting]
        for worker, process in enumerate(self.processes):
            if process is None:
                continue
            if process.orders:
                steps.append(lambda worker=worker: self.obey(worker))
            if process.said:
                steps.append(lambda worker=worker: self.hear(worker))
            for thread in range(self.threads):
                if process.reads or process.sending.get(thread):
                    steps.append(lambda worker=worker, thread=thread: self.send(worker, thread))
            for sender, queue in process.arriving.items():
                if queue:
                    steps.append(lambda worker=worker, sender=sender: self.arrive(worker, sender))
            if process.saving is not None or self.rng.random() < 0.1:
                steps.append(lambda worker=worker: self.save(worker))
        return steps

    def start(self, worker):
        self.starting.remove(worker)
        self.processes[worker] = Process(since=self.scheduler.reads)
        self.carry_out(self.scheduler.joined(worker, self.losses, ""))

    def hear(self, worker):
        said, *arguments = self.processes[worker].said.popleft()
        self.carry_out(getattr(self.scheduler, said)(*arguments) or ())

    def obey(self, worker):
        process = self.processes[worker]
        order = process.orders.popleft()
        if isinstance(order, Read):
            process.reads.append(order)
        elif isinstance(order, Forget):
            process.absent.add(order.lost)
            process.arriving.pop(order.lost, None)
            self.forget(worker, order.lost, order.reads)
            process.reads = deque(
                Read(r.number, r.split, tuple(set(r.to) - {order.lost}), r.skip)
                for r in process.reads
            )
            for rest in process.sending.values():
                rest[:] = [(to, what) for to, what in rest if to != order.lost]
        elif isinstance(order, Recall):
            process.recalled[order.reader] = order.reads
            self.forget(worker, order.reader, order.reads)
            if order.reader == worker:
                process.reads.clear()
                for rest in process.sending.values():
                    del rest[self.rng.randrange(4) :]
        elif isinstance(order, Readmit):
            process.absent.discard(order.back)
            process.said.append(("readmitted", worker, order.back, order.incarnation))
        elif isinstance(order, Finish):
            self.files[worker] += process.rows + (process.saving or [])
            process.rows, process.saving = [], None
            process.said.append(("finished", worker))

    def forget(self, worker, sender, reads):
        process = self.processes[worker]
        partly = [(read, counts) for read, (by, counts) in process.current.items() if by == sender]
        for read, _ in partly:
            del process.current[read]
        process.said.append(("forgot", worker, sender, reads, partly))

    def send(self, worker, thread):
        """A message of a read; when it is over, the scheduler hears of it."""
        process = self.processes[worker]
        if not process.sending.get(thread):
            read = process.reads.popleft()
            split, skip = self.splits[read.split], Counter(read.skip)
            fresh = []
            for row in split:
                if skip[row[2]] > 0:
                    skip[row[2]] -= 1
                else:
                    fresh.append(row)
            process.sending[thread] = [
                *(
                    (row[2] % self.workers, (read.number, "row", row))
                    for row in fresh
                    if row[2] % self.workers in read.to
                ),
                *((to, (read.number, "end", len(split))) for to in read.to),
                (None, read.number),
            ]
        to, message = process.sending[thread].pop(0)
        if to is None:
            process.said.append(("read", worker, message))
        elif to not in process.absent and self.processes[to] is not None:
            self.processes[to].arriving.setdefault(worker, deque()).append(message)

    def arrive(self, worker, sender):
        process = self.processes[worker]
        number, what, value = process.arriving[sender].popleft()
        if number < process.recalled.get(sender, process.since):
            pass  # recalled, or sent to the previous incarnation
        elif what == "row":
            process.current.setdefault(number, (sender, Counter()))[1][value[2]] += 1
            process.rows.append(value)
        else:
            process.current.pop(number, None)
            process.said.append(("received", worker, {number: value}))

    def save(self, worker):
        """Begin to finish the files of what is there, or be done with it."""
        process = self.processes[worker]
        if process.saving is None:
            process.saving, process.rows = process.rows, []
            partly = [(number, Counter(counts)) for number, (_, counts) in process.current.items()]
            process.said.append(("saving", worker, partly))
        else:
            self.files[worker] += process.saving
            process.saving = None
            process.said.append(("saved", worker))

    def check(self):
        """Every row once, and where it belongs."""
        written = [row for rows in self.files for row in rows]
        assert Counter(written) == Counter(row for split in self.splits for row in split)
        for worker, rows in enumerate(self.files):
            assert all(row[2] % self.workers == worker for row in rows)
        assert sum(self.scheduler.rows.values()) == len(written)


@given(
    splits=st.integers(0, 12),
    workers=st.integers(1, 4),
    seed=st.integers(0, 1 << 32),
    losses=st.integers(0, 12),
    late=st.sets(st.integers(0, 3), max_size=3),
    threads=st.integers(1, 4),
)
def test_every_row_is_written_once_whatever_is_lost_and_when(
    splits, workers, seed, losses, late, threads
):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, "LOSSES_MAX", 100)
        model = Model(splits, workers, seed, late & set(range(workers)), threads)
        model.run(losses)
    model.check()


@pytest.mark.parametrize("losses", [0, 6])
def test_every_row_is_written_once_whatever_is_recalled_and_when(losses, monkeypatch):
    monkeypatch.setattr(module, "LOSSES_MAX", 100)
    for seed in range(200):
        model = Model(6, 1 + seed % 4, seed, threads=1 + seed % 3)
        model.run(losses, recalls=True)
        model.check()


def test_the_rest_of_a_recalled_split_is_read_once_for_all_by_an_idle_worker():
    scheduler = Scheduler(3, 3)
    scheduler.begin()
    assert scheduler.recall(0) == []  # nobody has time for it
    scheduler.read(2, 2)
    assert scheduler.recall(0) == [(by, Recall(0, 3)) for by in range(3)]
    orders = [order for by in range(3) for order in scheduler.forgot(by, 0, 3, [(0, {by: 7})])]
    assert orders == [(2, Read(3, 0, (0, 1, 2), {0: 7, 1: 7, 2: 7}))]
    assert scheduler.recall(2) == []  # the straggler is idle, but no help


def _takes_all_again(scheduler, by, lost, reads, partly):
    return Scheduler.forgot(scheduler, by, lost, reads, ())


def _drops_what_is_partly_saved(scheduler, by, partly):
    Scheduler.checkpoint_started(scheduler, by, ())


def _owes_nothing_again(scheduler, by, lost, reads, partly):
    for other, (reader, _, waiting) in list(scheduler._reads.items()):
        if reader == lost and by in waiting:
            scheduler._settle(other, by)
    return []


def _saves_at_once(scheduler, by, partly):
    Scheduler.checkpoint_started(scheduler, by, partly)
    Scheduler.checkpoint_completed(scheduler, by)


def _awaits_nobody(scheduler, back, life, address):
    orders = Scheduler.joined(scheduler, back, life, address)
    scheduler._workers[back].awaits.clear()
    return [*orders, *scheduler._let_in()]


def _takes_a_readmission_of_the_life_before(scheduler, by, back, life):
    return Scheduler.readmitted(scheduler, by, back, scheduler._workers[back].incarnation)


@pytest.mark.parametrize(
    ("method", "planted"),
    [
        ("forgot", _takes_all_again),
        ("forgot", _owes_nothing_again),
        ("saving", _drops_what_is_partly_saved),
        ("saving", _saves_at_once),
        ("joined", _awaits_nobody),
        ("readmitted", _takes_a_readmission_of_the_life_before),
    ],
)
def test_the_model_catches_bugs(method, planted, monkeypatch):
    monkeypatch.setattr(module, "LOSSES_MAX", 100)

    def fails(seed):
        model = Model(6, 3, seed, threads=2)
        setattr(model.scheduler, method, lambda *given: planted(model.scheduler, *given))
        try:
            model.run(6)
            model.check()
        except (AssertionError, KeyError):
            return True
        return False

    assert any(fails(seed) for seed in range(200))


class Poisoned(Model):
    """Whoever reads the second split dies of it."""

    def send(self, worker, thread):
        process = self.processes[worker]
        if not process.sending.get(thread) and process.reads[0].split == 1:
            self.lose(worker)
        else:
            super().send(worker, thread)


@pytest.mark.parametrize("threads", [1, 4])
@pytest.mark.parametrize("workers", [1, 2, 5])
def test_a_split_that_ends_every_reader_ends_the_run_and_is_named(workers, threads):
    for seed in range(20):
        model = Poisoned(4, workers, seed, threads=threads)
        model.run(0)
        assert model.gave_up == GiveUp(1)
        assert model.losses == LOSSES_MAX


def test_a_worker_that_is_lost_again_and_again_ends_the_run():
    scheduler = Scheduler(9, 1)
    scheduler.begin()
    for life in range(2, LOSSES_MAX + 1):
        ((_, order),) = scheduler.lost(0)
        assert isinstance(order, Replace)
        reads = [order.number for _, order in scheduler.joined(0, life, "")]
        scheduler.read(0, reads[0])  # it reads something else each time, but saves nothing
    assert scheduler.lost(0) == [(0, GiveUp(None))]
