"""A seeded run of a cluster: inject faults, heal them, then check that it recovers."""

from dataclasses import dataclass
from math import inf

from laminar.consensus.membership import ReplicaSet, node_of
from laminar.metadata.commands import Begin, Done, Transaction
from tests.consensus_simulation.ledger import Violation
from tests.consensus_simulation.linearizability import Operation
from tests.consensus_simulation.world import KEY, World

NAMES = ("a", "b", "c", "d", "e")
CHAOS_S = 10.0
SETTLE_S = 15.0
"""The time without faults within which all replicas must converge."""
ATTEMPTS = 8

FAULTS = {
    "abrupt reconfiguration",
    "clock jump",
    "damage",
    "delay",
    "disk replaced",
    "hand-over",
    "kill",
    "loss",
    "misdirected write",
    "misread",
    "partition",
    "pause",
    "power loss",
    "repeat",
    "resize",
    "slow disk",
    "torn write",
    "wiped disk",
}
"""The names of all faults."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a run."""

    fired: dict[str, int]
    """How often each fault fired."""
    operations: int
    trace: list[tuple[object, ...]]


class Plan:
    """One run: :meth:`run` raises :class:`Violation` at the first violated invariant."""

    def __init__(self, seed):
        voters = NAMES[: (3, 3, 3, 3, 5, 2, 1)[seed % 7]]
        self.world = World(seed, NAMES, voters)
        self.rng = self.world.rng
        self.desired = set(voters)
        """Which nodes are to vote."""
        self.lossy = None
        """The node that may have lost its data; the cluster tolerates one at a time."""
        self.loss_pending = False
        """Whether that loss has yet to take effect."""
        self.values = 0
        self.session = None
        """The session that all writes use."""
        self.faults_stopped = False
        injectors = [
            self.cut,
            self.isolate,
            self.crash,
            self.stop,
            self.pause,
            self.shift_clock,
            self.slow_disk,
            self.damage,
            self.misread,
            self.misdirect,
            self.wipe,
            self.resize,
            self.reconfigure_abruptly,
        ]
        self.injectors = self.rng.sample(injectors, self.rng.randint(2, 6))

    def run(self):
        world, rng = self.world, self.rng
        for node in world.nodes.values():
            world.at(rng.random() * 0.5, node.start)
        for link in world.links.values():
            link.loss = rng.choice([0.0, 0.0, 0.02, 0.2])
            link.repeats = rng.choice([0.0, 0.1])
            link.jitter_s = rng.choice([0.0, 0.01, 0.2])
        if rng.random() < 0.5:
            straggler = rng.choice(NAMES)
            for (_, recipient), link in world.links.items():
                if recipient == straggler:
                    link.loss = 0.7
        world.at(2.0, self.inject_fault)
        world.at(1.0, self.manage)
        for _ in range(3):
            world.at(rng.random(), self.operate)
        world.run_until(CHAOS_S)
        self.settle()
        world.ledger.check_history()
        return Outcome(world.fired, len(world.ledger.operations), world.trace)

    def settle(self):
        """Heal all faults, and check that the cluster converges."""
        world, self.faults_stopped = self.world, True
        for link in world.links.values():
            link.__init__()
        for node in world.nodes.values():
            node.paused_until = world.now
            node.write_delay_s = 0.002
        healed = world.now
        while (problem := self.find_problem(healed)) is not None:
            if world.now > healed + SETTLE_S:
                raise Violation("liveness", problem)
            world.run_until(world.now + 0.5)

    def find_problem(self, healed):
        """Why the cluster has not converged since the time ``healed``, or ``None``."""
        leader = self.world.leader()
        if leader is None:
            return "no leader"
        log = leader.replica.log
        if not self.is_settled(log) or leader.replica.commit < log.membership_index:
            return f"{log.membership} is there, and {sorted(self.desired)} should vote"
        for name in self.desired:
            if self.world.nodes[name].applied < max(self.world.ledger.committed, default=0) - 3:
                return f"{name} is at {self.world.nodes[name].applied}"
        done = (each for each in self.world.ledger.operations if each.ended < inf)
        if max((each.began for each in done), default=0) < healed:
            return "no operation has completed since healing"
        return None

    # -- clients -----------------------------------------------------------------------------------

    def operate(self):
        """Start a read or a write."""
        self.world.at(self.rng.random() * 0.6, self.operate)
        if self.rng.random() < 0.5:
            self.values += 1
            operation = Operation(True, self.values, self.world.now)
            self.world.ledger.operations.append(operation)
            self.attempt(operation, ATTEMPTS)
        else:
            self.attempt(Operation(False, 0, self.world.now), ATTEMPTS)

    def attempt(self, operation, attempts, node=None):
        """Submit to ``node``, a leader or any node; retry later on failure."""
        leaders = [node for node in self.world.nodes.values() if node.leads]
        node = node or self.rng.choice(leaders or list(self.world.nodes.values()))

        def retry(delay_s=0.1):
            if attempts and operation.ended == inf:
                self.world.at(delay_s, self.attempt, operation, attempts - 1)

        submit = self.write if operation.writes else self.read
        if not submit(operation, node, retry):
            retry()

    def read(self, operation, node, retry):
        def done(value):
            if value is None:
                retry()
            else:
                operation.value, operation.ended = value, self.world.now
                self.world.ledger.operations.append(operation)

        return node.read(done)

    def write(self, operation, node, retry):
        """Retry while the outcome is unknown; the session applies the write once."""

        def done(result):
            if result is None:
                retry()
            elif not isinstance(result, Done):
                raise Violation("transactions", f"{operation} was not done: {result}")
            elif operation.ended == inf:
                operation.ended = self.world.now

        if self.session is None:
            node.propose(Begin(1), self.session_started)
            return False
        changes = {KEY: b"%d" % operation.value}
        transaction = Transaction(self.session, operation.value, 0, changes, {}, 0, 1000)
        accepted = node.propose(transaction, done)
        if accepted:
            self.world.at(0.7, retry)
        return accepted

    def session_started(self, result):
        if result is not None and self.session is None:  # earlier writes use the first one
            self.session = result.number

    # -- an operator -------------------------------------------------------------------------------

    def manage(self):
        """Restart failed nodes, and change the voters to the desired ones step by step."""
        world = self.world
        world.at(0.25, self.manage)
        for node in world.nodes.values():
            if node.refused is not None:
                self.restart_or_replace_disk(node)
            elif self.faults_stopped:
                node.start()
        leader = world.leader()
        if leader is None or leader.paused_until > world.now:
            return
        membership = leader.replica.log.membership
        step = self.next_step(membership)
        if step is not None:
            leader.change_membership(step)
        elif self.is_settled(leader.replica.log):
            world.bootstrap_voters = world.voters
            if not self.loss_pending:
                self.lossy = None

    def restart_or_replace_disk(self, node):
        """A second attempt distinguishes a transient read error from a damaged disk."""
        node.start()
        if node.refused is not None:
            self.world.fired["disk replaced"] += 1
            node.replace_disk()

    def next_step(self, membership):
        """The next membership on the way to the desired voters.

        The leader itself replaces voters whose disks were replaced.
        """
        ids = {name: node.id for name, node in self.world.nodes.items() if node.id is not None}
        for replica in membership.replicas:
            name = node_of(replica)
            rest = membership.without(replica)
            if name not in self.desired and rest.voters:
                return rest
        voting = set(map(node_of, membership.voters))
        missing = [ids[name] for name in sorted((self.desired - voting) & ids.keys())]
        for replica in missing:
            if replica not in membership.learners:
                return membership.with_learner(replica)
        return membership.with_voter(missing[0]) if missing else None

    def is_settled(self, log):
        """Whether the desired nodes are the voters, with their current disks."""
        wanted = {self.world.nodes[name].id for name in self.desired}
        return set(log.membership.voters) == wanted and self.next_step(log.membership) is None

    # -- faults ------------------------------------------------------------------------------------

    def inject_fault(self):
        """Inject one fault, and schedule the next."""
        if self.faults_stopped:
            return
        self.world.at(self.rng.random() * 1.5, self.inject_fault)
        leader = self.world.leader()
        node = self.rng.choice([self.world.nodes[name] for name in NAMES])
        if leader is not None and self.rng.random() < 0.6:
            node = leader
        injector = self.rng.choice(self.injectors)
        injector(node)

    def cut(self, node):
        """One direction between two nodes."""
        other = self.rng.choice([name for name in NAMES if name != node.name])
        self._cut([self.world.links[self.rng.choice([(node.name, other), (other, node.name)])]])

    def isolate(self, node):
        """Cut a node's outbound links, inbound links, or both."""
        outbound, inbound = self.rng.choice([(True, False), (False, True), (True, True)])
        self._cut(
            link
            for (sender, recipient), link in self.world.links.items()
            if (outbound and sender == node.name) or (inbound and recipient == node.name)
        )

    def _cut(self, links, duration_s=None):
        duration_s = duration_s or self.rng.uniform(0.2, 4)
        for link in links:
            link.cut = True
            self.world.at(duration_s, setattr, link, "cut", False)

    def crash(self, node):
        if node.is_running:
            power = self.rng.random() < 0.5
            self.world.fired["power loss" if power else "kill"] += 1
            node.crash(power=power)
            if self.rng.random() < 0.2:
                node.disk.crash_in = self.rng.randrange(4)
        self.world.at(self.rng.choice([0.05, 0.5, 3.0]), node.start)

    def stop(self, node):
        """Stop gracefully: transfer leadership first."""
        if node.leads:
            self.world.fired["hand-over"] += 1
            node.hand_over()
        self.world.at(0.1, node.crash)
        self.world.at(self.rng.choice([0.5, 3.0]), node.start)

    def pause(self, node):
        """Pause the node, and send it a read as soon as it resumes."""
        duration_s = self.rng.uniform(0.3, 4)
        node.paused_until = self.world.now + duration_s
        operation = Operation(False, 0, self.world.now + duration_s)
        self.world.at(duration_s, self.attempt, operation, 0, node)

    def shift_clock(self, node):
        if node.is_running:
            self.world.fired["clock jump"] += 1
            node.clock_offset += self.rng.uniform(-0.5, 3)
            node.clock_rate = self.rng.uniform(0.9, 1.1)
            node.wake()

    def slow_disk(self, node):
        self.world.fired["slow disk"] += 1
        node.write_delay_s = self.rng.choice([0.002, 0.1, 0.7])

    def misread(self, node):
        """Restart the node with one corrupted read."""
        if node.is_running:
            self.world.fired["misread"] += 1
            node.crash(power=False)
            node.disk.misreads = True
        self.world.at(0.1, node.start)

    def damage(self, node):
        """Corrupt the node's disk while a second node lags, and crash a third."""
        if self.may_lose(node):
            self.loss_pending = True
            behind, *others = self.rng.sample(sorted(self.desired - {node.name}), 2)
            links = self.world.links.items()
            self._cut([link for (_, to), link in links if to == behind], 1.0)
            self.world.at(0.9, self._damage, node, others)

    def _damage(self, node, others):
        self.world.fired["damage"] += 1
        self.loss_pending = False
        node.crash(power=True)
        node.disk.damage()
        node.start()
        for name in others:
            self.world.nodes[name].crash(power=False)
            self.world.at(3.0, self.world.nodes[name].start)

    def misdirect(self, node):
        """Misdirect a write, then lose the cache that has the right content."""
        if self.may_lose(node):
            node.disk.misdirects = self.loss_pending = True
            self.world.at(1.0, self._after_misdirect, node)

    def _after_misdirect(self, node):
        if node.is_running and not node.disk.misdirects and not node.disk.fragile:
            self.world.fired["misdirected write"] += 1
            self.loss_pending = False
            node.crash(power=True)
            node.start()
        else:
            self.world.at(1.0, self._after_misdirect, node)

    def wipe(self, node):
        """Restart the node with a blank disk."""
        if self.may_lose(node):
            self.world.fired["wiped disk"] += 1
            node.crash(power=True)
            node.replace_disk()

    def may_lose(self, node):
        """Whether the cluster tolerates the loss of the data of ``node``."""
        leader = self.world.leader()
        if leader is None or self.lossy is not None or node.name not in self.desired:
            return False
        if len(self.desired) < 3 or not node.is_running:
            return False
        log = leader.replica.log
        if leader.replica.commit < log.membership_index or not self.is_settled(log):
            return False
        self.world.bootstrap_voters = self.world.voters
        self.lossy = node.name
        return True

    def resize(self, _):
        """Choose a new set of desired voters."""
        if self.lossy is None:
            self.world.fired["resize"] += 1
            self.desired = set(self.rng.sample(NAMES, self.rng.choice([1, 3, 3, 4, 5])))
            self.world.configure(sorted(self.desired))

    def reconfigure_abruptly(self, _):
        """Make all nodes desired voters; soon after, request all or one voter in one step."""
        if self.lossy is None:
            self.desired = set(NAMES)
            self.world.configure(NAMES)
            self.world.at(self.rng.uniform(0.5, 1.5), self._change_voters_at_once)

    def _change_voters_at_once(self):
        """Request the change, then partition the other old voters from the rest."""
        leader = self.world.leader()
        if self.lossy is None and leader is not None and leader.paused_until <= self.world.now:
            self.world.fired["abrupt reconfiguration"] += 1
            membership = leader.replica.log.membership
            replicas = {node_of(replica): replica for replica in membership.replicas}
            voters = self.rng.choice([sorted(replicas.values()), [leader.id]])
            leader.change_membership(ReplicaSet(tuple(voters), version=membership.version))
            old = {*map(node_of, membership.voters)} - {leader.name}
            links = self.world.links.items()
            self._cut([link for (a, b), link in links if (a in old) != (b in old)], 3.0)


def run_seed(seed):
    """Run ``seed``. Raises :class:`Violation`, with the end of the trace as a note."""
    plan = Plan(seed)
    try:
        return plan.run()
    except Violation as violation:
        lines = [
            f"{at:9.4f} {' '.join(map(str, details))}" for at, *details in plan.world.trace[-40:]
        ]
        violation.add_note("\n".join((f"seed {seed}", *lines)))
        raise
