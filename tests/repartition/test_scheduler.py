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
    """One incarnation of a worker: its queued orders, its state and its outgoing reports."""

    orders: deque = field(default_factory=deque)
    outbox: deque = field(default_factory=deque)
    reads: deque = field(default_factory=deque)
    sending: dict = field(default_factory=dict)
    """By thread: the rest of its read, as (to, message)."""
    arriving: dict = field(default_factory=dict)
    """By sender: the messages in flight, in order."""
    current: dict = field(default_factory=dict)
    """By read in flight: its sender, and how much of it has arrived."""
    absent: set = field(default_factory=set)
    """The workers that it was ordered to forget."""
    since: int = 0
    """Earlier reads were for a previous incarnation."""
    recalled: dict = field(default_factory=dict)
    """By sender: earlier reads were recalled, and are dropped."""
    rows: list = field(default_factory=list)
    """Rows that are not yet in a finished file."""
    checkpointing: list | None = None


class Model:
    """Everything but the scheduler. The steps of all processes are interleaved at random."""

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
        """The rows in each worker's finished files."""
        self.losses = 0
        self.gave_up = None

    def run(self, losses, recalls=False):
        self.dispatch(self.scheduler.begin())
        for _ in range(STEPS_MAX):
            if self.scheduler.done or self.gave_up:
                return
            if self.losses < losses and self.rng.random() < 0.02:
                self.lose(self.rng.randrange(self.workers))
            elif recalls and self.rng.random() < 0.1:
                self.dispatch(self.scheduler.recall(self.rng.randrange(self.workers)))
            else:
                steps = self.steps()
                assert steps, "the run is deadlocked"
                self.rng.choice(steps)()
        raise AssertionError("the run does not terminate")

    def dispatch(self, orders):
        for worker, order in orders:
            if isinstance(order, Replace):
                self.starting.add(worker)
            elif isinstance(order, GiveUp):
                self.gave_up = order
            else:
                self.processes[worker].orders.append(order)

    def lose(self, worker):
        """Kill its process. Its pending reports are delivered first, as a pipe is read to EOF."""
        process = self.processes[worker]
        if process is None:
            return
        self.losses += 1
        while process.outbox:
            self.deliver_report(worker)
        self.processes[worker] = None
        for other in self.processes:
            if other is not None and worker in other.arriving:  # some messages still arrive
                left = other.arriving[worker]
                other.arriving[worker] = deque(list(left)[: self.rng.randrange(len(left) + 1)])
        self.dispatch(self.scheduler.lost(worker))

    def steps(self):
        """The enabled steps."""
        steps = [lambda worker=worker: self.start(worker) for worker in self.starting]
        for worker, process in enumerate(self.processes):
            if process is None:
                continue
            if process.orders:
                steps.append(lambda worker=worker: self.handle_order(worker))
            if process.outbox:
                steps.append(lambda worker=worker: self.deliver_report(worker))
            for thread in range(self.threads):
                if process.reads or process.sending.get(thread):
                    steps.append(lambda worker=worker, thread=thread: self.send(worker, thread))
            for sender, queue in process.arriving.items():
                if queue:
                    steps.append(lambda worker=worker, sender=sender: self.arrive(worker, sender))
            if process.checkpointing is not None or self.rng.random() < 0.1:
                steps.append(lambda worker=worker: self.checkpoint(worker))
        return steps

    def start(self, worker):
        self.starting.remove(worker)
        self.processes[worker] = Process(since=self.scheduler.reads)
        self.dispatch(self.scheduler.joined(worker, self.losses, ""))

    def deliver_report(self, worker):
        method, *arguments = self.processes[worker].outbox.popleft()
        self.dispatch(getattr(self.scheduler, method)(*arguments) or ())

    def handle_order(self, worker):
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
                rest[:] = [(to, payload) for to, payload in rest if to != order.lost]
        elif isinstance(order, Recall):
            process.recalled[order.reader] = order.reads
            self.forget(worker, order.reader, order.reads)
            if order.reader == worker:
                process.reads.clear()
                for rest in process.sending.values():
                    del rest[self.rng.randrange(4) :]
        elif isinstance(order, Readmit):
            process.absent.discard(order.back)
            process.outbox.append(("readmitted", worker, order.back, order.incarnation))
        elif isinstance(order, Finish):
            self.files[worker] += process.rows + (process.checkpointing or [])
            process.rows, process.checkpointing = [], None
            process.outbox.append(("finished", worker))

    def forget(self, worker, sender, reads):
        process = self.processes[worker]
        partly = [(read, counts) for read, (by, counts) in process.current.items() if by == sender]
        for read, _ in partly:
            del process.current[read]
        process.outbox.append(("forgot", worker, sender, reads, partly))

    def send(self, worker, thread):
        """Send the next message of a read; after the last, report the read to the scheduler."""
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
            process.outbox.append(("read", worker, message))
        elif to not in process.absent and self.processes[to] is not None:
            self.processes[to].arriving.setdefault(worker, deque()).append(message)

    def arrive(self, worker, sender):
        process = self.processes[worker]
        number, kind, value = process.arriving[sender].popleft()
        if number < process.recalled.get(sender, process.since):
            pass  # recalled, or sent to the previous incarnation
        elif kind == "row":
            process.current.setdefault(number, (sender, Counter()))[1][value[2]] += 1
            process.rows.append(value)
        else:
            process.current.pop(number, None)
            process.outbox.append(("received", worker, {number: value}))

    def checkpoint(self, worker):
        """Start a checkpoint of the buffered rows, or complete the one in progress."""
        process = self.processes[worker]
        if process.checkpointing is None:
            process.checkpointing, process.rows = process.rows, []
            partly = [(number, Counter(counts)) for number, (_, counts) in process.current.items()]
            process.outbox.append(("checkpoint_started", worker, partly))
        else:
            self.files[worker] += process.checkpointing
            process.checkpointing = None
            process.outbox.append(("checkpoint_completed", worker))

    def check(self):
        """Every row is written once, by the owner of its partition."""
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
def test_every_row_is_written_once_under_random_worker_losses(
    splits, workers, seed, losses, late, threads
):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, "LOSSES_MAX", 100)
        model = Model(splits, workers, seed, late & set(range(workers)), threads)
        model.run(losses)
    model.check()


@pytest.mark.slow
@pytest.mark.parametrize("losses", [0, 6])
def test_every_row_is_written_once_under_random_recalls(losses, monkeypatch):
    monkeypatch.setattr(module, "LOSSES_MAX", 100)
    for seed in range(200):
        model = Model(6, 1 + seed % 4, seed, threads=1 + seed % 3)
        model.run(losses, recalls=True)
        model.check()


def test_the_rest_of_a_recalled_split_is_read_once_for_all_by_an_idle_worker():
    scheduler = Scheduler(3, 3)
    scheduler.begin()
    assert scheduler.recall(0) == []  # no worker is idle
    scheduler.read(2, 2)
    assert scheduler.recall(0) == [(by, Recall(0, 3)) for by in range(3)]
    orders = [order for by in range(3) for order in scheduler.forgot(by, 0, 3, [(0, {by: 7})])]
    assert orders == [(2, Read(3, 0, (0, 1, 2), {0: 7, 1: 7, 2: 7}))]
    assert scheduler.recall(2) == []  # only the straggler is idle


def _rereads_received_rows(scheduler, by, lost, reads, partly):
    return Scheduler.forgot(scheduler, by, lost, reads, ())


def _ignores_partial_reads_at_checkpoint(scheduler, by, partly):
    Scheduler.checkpoint_started(scheduler, by, ())


def _skips_the_reread(scheduler, by, lost, reads, partly):
    for other, (reader, _, waiting) in list(scheduler._in_flight.items()):
        if reader == lost and by in waiting:
            scheduler._settle(other, by)
    return []


def _completes_checkpoint_early(scheduler, by, partly):
    Scheduler.checkpoint_started(scheduler, by, partly)
    Scheduler.checkpoint_completed(scheduler, by)


def _skips_readmission(scheduler, back, incarnation, address):
    orders = Scheduler.joined(scheduler, back, incarnation, address)
    scheduler._workers[back].awaits.clear()
    return [*orders, *scheduler._let_in()]


def _accepts_stale_readmission(scheduler, by, back, incarnation):
    return Scheduler.readmitted(scheduler, by, back, scheduler._workers[back].incarnation)


@pytest.mark.parametrize(
    ("method", "planted"),
    [
        ("forgot", _rereads_received_rows),
        ("forgot", _skips_the_reread),
        ("checkpoint_started", _ignores_partial_reads_at_checkpoint),
        ("checkpoint_started", _completes_checkpoint_early),
        ("joined", _skips_readmission),
        ("readmitted", _accepts_stale_readmission),
    ],
)
def test_the_model_catches_planted_bugs(method, planted, monkeypatch):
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
    """The second split crashes every worker that reads it."""

    def send(self, worker, thread):
        process = self.processes[worker]
        if not process.sending.get(thread) and process.reads[0].split == 1:
            self.lose(worker)
        else:
            super().send(worker, thread)


@pytest.mark.parametrize("threads", [1, 4])
@pytest.mark.parametrize("workers", [1, 2, 5])
def test_a_split_that_crashes_every_reader_fails_the_run_and_is_named(workers, threads):
    for seed in range(20):
        model = Poisoned(4, workers, seed, threads=threads)
        model.run(0)
        assert model.gave_up == GiveUp(1)
        assert model.losses == LOSSES_MAX


def test_a_repeatedly_lost_worker_fails_the_run():
    scheduler = Scheduler(9, 1)
    scheduler.begin()
    for incarnation in range(2, LOSSES_MAX + 1):
        ((_, order),) = scheduler.lost(0)
        assert isinstance(order, Replace)
        reads = [order.number for _, order in scheduler.joined(0, incarnation, "")]
        scheduler.read(0, reads[0])  # it reads something else each time, but checkpoints nothing
    assert scheduler.lost(0) == [(0, GiveUp(None))]
