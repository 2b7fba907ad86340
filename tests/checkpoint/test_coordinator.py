"""The coordinator under random faults: lost messages, crashes and competing coordinators."""

import random
from collections import Counter
from dataclasses import dataclass, field

import pytest

from laminar.checkpoint.coordinator import Coordinator
from laminar.checkpoint.history import read_history
from laminar.checkpoint.log import StoreLog
from laminar.checkpoint.messages import Failure, Orders, Report
from laminar.checkpoint.records import Checkpoint, Finished, Generation
from laminar.config import JobConfig
from laminar.errors import AlreadyExistsError, NotFoundError
from laminar.state.snapshot import ChunkRef, NodeSnapshot
from laminar.testing.faulty_store import FaultyStore
from tests.simulation.test_planted_bugs import plant

CONFIG = JobConfig(
    checkpoint_every_s=1.0,
    unaligned_after_s=0.3,
    start_timeout_s=5.0,
    epochs_in_vain_max=10**6,
    checkpoints_kept_max=2,
)
NAMES = ("a", "b", "c")
ROWS = 30
EVENT_KINDS = ("fenced", "restart", "lost", "successor", "overtaken")


class Log(StoreLog):
    """An in-memory log that checks the invariants of its records."""

    def __init__(self):
        super().__init__(FaultyStore(random.Random(0)), "job")
        self.records = {}
        self.ids = set()
        self.begun = {}
        """The epoch of each checkpoint that was triggered."""
        self.overtaken = set()
        """Checkpoints that were switched to unaligned."""

    def append(self, number, record):
        super().append(number, record)
        assert number not in self.records, "a record was written again"
        if isinstance(record, Checkpoint):
            self.check(record)
        elif isinstance(record, Finished):
            assert self.records[record.restores].last
            end = self.records[record.restores]
            assert {end.positions[name] for name in end.nodes} == {ROWS}
        self.records[number] = record

    def check(self, record):
        epoch = max(each for each, found in self.records.items() if isinstance(found, Generation))
        generation = self.records[epoch]
        assert record.epoch == epoch, "a checkpoint of a superseded epoch"
        assert set(record.nodes) == set(generation.nodes)
        assert record.id not in self.ids
        assert record.id > generation.ids_after
        self.ids.add(record.id)
        if generation.restores is not None:
            before = self.records[generation.restores].positions
            assert all(record.positions[name] >= before[name] for name in before)


@dataclass
class FakeNode:
    """Reads one row at a time, and follows the coordinator's orders."""

    name: str
    log: Log
    incarnation: int = 0
    number: int = 0
    follows: str = "boss"
    epoch: int = 0
    position: int = 0
    orders: Orders = field(default_factory=lambda: Orders(epoch=0))
    saved: dict = field(default_factory=dict)
    drained: bool = False
    done: bool = False
    failure: Failure | None = None

    def restart(self):
        self.incarnation += 1
        self.epoch = self.position = 0
        self.orders = Orders(epoch=0)
        self.saved, self.failure = {}, None
        self.drained = self.done = False

    def apply_orders(self, orders):
        if orders.epoch > self.epoch and self.name in orders.nodes:
            generation = self.log.read(orders.epoch)  # recorded before it is announced
            assert isinstance(generation, Generation)
            restored = generation.restores and self.log.read(generation.restores)
            self.epoch = orders.epoch
            self.position = restored.positions.get(self.name, 0) if restored else 0
            self.saved, self.failure = {}, None
            self.drained = self.done = False
        if orders.epoch == self.epoch:
            self.orders = orders
            for id_ in orders.begun:
                assert self.log.begun.setdefault(id_, self.epoch) == self.epoch, "an id used twice"
            if orders.overtakes in orders.begun:
                assert orders.overtakes == orders.begun[0], "a barrier overtakes an older one"
                assert not orders.last or orders.begun[1:], "rows follow the last barrier"
                self.log.overtaken.add(orders.overtakes)
            if orders.committed:
                assert orders.committed in self.log.ids, "commit announced before it was recorded"

    def work(self, rng):
        """Make some progress; checkpoints are saved in order."""
        if self.position < ROWS:
            self.position += rng.random() < 0.7
        self.drained = self.position == ROWS and self.epoch > 0
        for id_ in self.orders.begun:
            if id_ not in self.saved and rng.random() < 0.7:
                self.saved[id_] = NodeSnapshot({self.name: self.position})
            elif id_ not in self.saved:
                break
        if self.orders.last and self.orders.committed and not self.orders.begun:
            self.done = True

    def report(self):
        self.number += 1
        saved = {id_: self.saved[id_] for id_ in self.orders.begun if id_ in self.saved}
        return Report(
            incarnation=f"{self.name}{self.incarnation}",
            number=self.number,
            follows=self.follows,
            epoch=self.epoch,
            ready=self.epoch > 0,
            drained=self.drained,
            saved=saved,
            done=self.done,
            failure=self.failure,
        )


class World:
    """One job, its nodes, and all processes that act as its coordinator."""

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.log = Log()
        self.nodes = [FakeNode(name, self.log) for name in NAMES]
        self.coordinators = []
        self.now = 0.0
        self.incarnations = 0
        self.event_counts = Counter()
        self.faults_stopped = False

    def start_coordinator(self):
        """Start another coordinator without stopping the others."""
        self.incarnations += 1
        history = read_history(self.log)
        incarnation = f"boss{self.incarnations}"
        self.coordinators.append(
            Coordinator("job", "boss", incarnation, history, NAMES, 1, CONFIG, self.now)
        )

    def step(self, seconds=None):
        self.now += seconds or self.rng.choice((0.01, 0.2))
        for node in self.nodes:
            node.work(self.rng)
        for core in list(self.coordinators):
            core.tick(self.now)
            self.write(core)
            for node in self.nodes:
                if self.faults_stopped or self.rng.random() < 0.7:
                    core.reported(node.name, node.report(), self.now)
                self.write(core)
                if self.faults_stopped or self.rng.random() < 0.7:
                    node.apply_orders(core.orders)
        if not self.faults_stopped:
            self.inject_fault()

    def write(self, core):
        if core.append is None or (not self.faults_stopped and self.rng.random() < 0.3):
            return
        try:
            self.log.append(*core.append)
            core.recorded(self.now)
        except AlreadyExistsError:
            self.event_counts["fenced"] += 1
            self.coordinators.remove(core)
            core.append = None
            core.fail("replaced")

    def inject_fault(self):
        node, core = self.rng.choice(self.nodes), self.rng.choice(self.coordinators or [None])
        drawn = self.rng.random()
        if drawn < 0.02:
            node.restart()
            self.event_counts["restart"] += 1
        elif drawn < 0.04 and core is not None:
            core.disconnected(node.name, self.now)
        elif drawn < 0.05 and core is not None:
            core.lost(node.name, "it died", self.now)
            self.event_counts["lost"] += 1
        elif drawn < 0.06:
            node.failure = Failure("PeerLostError: somebody", fatal=False)
        elif drawn < 0.07:
            self.start_coordinator()
            self.event_counts["successor"] += 1

    def run(self):
        self.start_coordinator()
        for _ in range(self.rng.choice((20, 100, 400))):
            self.step()
        self.faults_stopped = True
        self.coordinators.clear()
        self.start_coordinator()
        for _ in range(2000):
            if isinstance(self.log.records.get(max(self.log.records, default=0)), Finished):
                return
            self.step()
            if not self.coordinators:
                self.start_coordinator()
        pytest.fail("the job does not end")


def run_seeds(seeds):
    event_counts = Counter()
    for seed in seeds:
        world = World(seed)
        try:
            world.run()
        except BaseException as error:
            error.add_note(f"seed {seed}")
            raise
        event_counts += world.event_counts
        event_counts["overtaken"] += len(world.log.overtaken)
    return event_counts


@pytest.mark.slow
def test_log_invariants_hold_and_the_job_finishes_under_faults():
    event_counts = run_seeds(range(200))
    assert min(event_counts[kind] for kind in EVENT_KINDS) > 50


@pytest.mark.nightly
@pytest.mark.parametrize("first", range(200, 5200, 250))
def test_log_invariants_hold_in_thousands_of_runs(first):
    run_seeds(range(first, first + 250))


def test_a_checkpoint_becomes_unaligned_on_time_without_reports():
    """Slow operators send no reports."""
    world = World(0)
    world.faults_stopped = True
    world.start_coordinator()
    for _ in range(4):
        world.step(0.01)  # all get ready before the first checkpoint is due
    (core,) = world.coordinators
    assert core.orders.begun == ()
    now = CONFIG.checkpoint_every_s
    core.tick(now)
    assert core.orders.begun
    assert core.wake_at == now + CONFIG.unaligned_after_s
    core.tick(core.wake_at)
    assert core.orders.overtakes == core.orders.begun[0]


@pytest.mark.parametrize(("changed_mib", "in_flight"), [(1, 4), (400, 2), (5000, 1)])
def test_checkpoints_behind_a_slow_store_are_bounded_by_count_and_bytes(changed_mib, in_flight):
    core = Coordinator("job", "boss", "", read_history(Log()), ["a"], 1, CONFIG, 0.0)
    base, delta = ChunkRef("base", 1 << 40, 0, 1), ChunkRef("delta", changed_mib << 20, 0, 1)
    for second, chunks in enumerate([[], [], [base], [base, delta]]):
        saved = dict.fromkeys(core.orders.begun, NodeSnapshot(state={"sums": chunks}))
        report = Report(number=second, follows="boss", epoch=1, ready=True, saved=saved)
        core.reported("a", report, second)
        core.recorded(second)
    for second in range(4, 20):
        core.tick(second)
    assert len(core.orders.begun) == in_flight


def test_a_new_node_does_not_end_the_epoch_while_it_is_disconnected():
    """The next epoch would lack it too, so epochs would restart as fast as records are written."""
    core = Coordinator("job", "boss", "", read_history(Log()), ["a"], 1, CONFIG, 0.0)
    for node in "ab":
        core.reported(node, Report(follows="boss", epoch=1, ready=True), 0.0)
    core.recorded(0.0)
    core.disconnected("b", 0.0)
    core.set_nodes(["a", "b"], 0.0)
    assert not core.orders.begun
    core.reported("b", Report(number=1, follows="boss"), 0.0)
    assert core.orders.begun


BUGS = {
    "ids of failed checkpoints are reused": (
        Coordinator._used,
        "max(self._ids_after, begun)",
        "self._ids_after",
    ),
    "a replaced coordinator is not fenced": (
        StoreLog.append,
        "self._store.create(",
        "self._store.delete(self.name(number)) or self._store.create(",
    ),
    "an epoch is announced before it is recorded": (
        Coordinator._write,
        "self.append =",
        "type(record) is Generation and self._begin(record, 0.0); self.append =",
    ),
    "a checkpoint is committed before every node has saved its part": (
        Coordinator._decide,
        "all(id_ in report.saved for report in reports)",
        "any(id_ in report.saved for report in reports)",
    ),
}


@pytest.mark.parametrize("place", BUGS.values(), ids=BUGS.keys())
def test_a_planted_bug_is_found(monkeypatch, place):
    plant(monkeypatch, *place)
    with pytest.raises((AssertionError, KeyError, NotFoundError, pytest.fail.Exception)):
        run_seeds(range(50))
