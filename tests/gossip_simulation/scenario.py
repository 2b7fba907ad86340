"""A seeded scenario: random faults, then a fault-free period, then convergence checks."""

from functools import partial
from random import Random

from laminar.config import DatagramConfig, GossipConfig
from laminar.testing.datagrams import FAULTS, DatagramFaults
from laminar.testing.gossip import GossipWorld
from tests.gossip_simulation.invariants import InvariantChecker

CONFIG = GossipConfig(
    interval_s=1.0,
    fanout_max=2,
    tombstone_s=8.0,
    tombstones_max=6,
    forget_s=20.0,
)
DATAGRAMS = DatagramConfig(datagram_bytes_max=840)
"""So small that a slot does not fit one."""

CHAOS_S = 50
SETTLE_S = 25
"""After that many rounds without faults all views are equal."""
DUPLICATE_ID_S = 40
"""After that many more rounds only one is left of two nodes with one id."""
FORGET_S = 60
"""After that many more, all stopped nodes are forgotten."""

STALE_S = 15
"""For this long, stale gossip about a stopped node may look like a live duplicate."""

NAMES = ("n0", "n1", "n2", "n3", "n4")
KEYS = ("shuffle:addr", "k0", "k1", "k2", "k3")
EXPIRING_KEY = "mortal"
SEEDS = ("10.0.0.1:1", "10.0.0.1:2")
"""Where the first two always are, unless seeds have names."""

DNS_LAG_S = 3.0
"""Maximum time for which a name resolves to its node's previous address."""


FAULT_KINDS = (
    *FAULTS,
    "crash",
    "restart",
    "old_clock",
    "pause",
    "sleep",
    "evidence",
    "lookup",
    "moved",
    "leave",
    "duplicate_id",
    "id_taken",
)
"""All kinds of faults, of datagrams and of nodes."""


class Scenario:
    """One run: ``run`` raises ``AssertionError`` at the first violated invariant."""

    def __init__(self, seed):
        self.rng = rng = Random(seed)
        self.world = GossipWorld(rng.randrange(2**32), CONFIG, self._faults(), DATAGRAMS)
        self.checker = InvariantChecker(self.world, [EXPIRING_KEY])
        self.names = NAMES[: rng.randint(3, len(NAMES))]
        self.running = {}
        self.left = set()
        self.named = rng.choice(["none", "seeds", "all"])
        """Which nodes have a DNS name, and a new address in each incarnation."""
        self.sleeps = rng.random() < 0.5
        """Not always: a node started after a sleep has a newer incarnation whatever its clock."""
        self.restarts = 0
        self.moves = 0
        self.addrs = {}
        """Where each was last started, if that has a name."""
        self.old_clocks = 0
        self.duplicates = 0
        self.taken = set()
        """Those that stopped because another live node has their id."""
        self.alive = {}
        """When each was last seen alive."""
        for name in self.names:
            self._start(name)

    def run(self):
        for _ in range(CHAOS_S):
            for _ in range(self.rng.randint(0, 3)):
                self._act()
            self.world.run(1.0)
            self._check_duplicates()
            self.checker.check()
        self._heal()
        self._settle()
        self.checker.check()
        self.checker.check_equal()
        if len(self.running) < len(self.names):
            self.world.run(FORGET_S)
            self.checker.check()
            self.checker.check_equal()
            self.checker.check_gone()

    @property
    def injected(self):
        """How often each of ``FAULT_KINDS`` was injected."""
        node_faults = {
            "restart": self.restarts,
            "moved": self.moves,
            "old_clock": self.old_clocks,
            "leave": len(self.left),
            "duplicate_id": self.duplicates,
            "id_taken": len(self.taken),
        }
        return self.world.weather.struck + self.world.struck + type(self.world.struck)(node_faults)

    # -- actions --------------------------------------------------------------------------------

    def _act(self):
        actions = (
            [self._write] * 8
            + [self._delete] * 4
            + [self._write_expiring, self._change_faults, self._pause, self._crash, self._restart]
            + [self._sleep, self._connect]
            + [
                self._cut,
                self._cut_one_way,
                self._heal_partitions,
                self._leave,
                self._start_duplicate,
            ]
        )
        self.rng.choice(actions)()

    def _write(self):
        if self.running:
            value = self.rng.choice("xyz") * self.rng.randint(1, 200)
            self._any().write(self.rng.choice(KEYS), value)

    def _delete(self):
        if self.running:
            self._any().delete(self.rng.choice(KEYS))

    def _write_expiring(self):
        if self.running:
            self._any().write(EXPIRING_KEY, self.rng.choice("xyz"), self.rng.uniform(0.5, 20))

    def _change_faults(self):
        self.world.weather.faults = self._faults()
        self.world.lookups_lost = self.rng.choice([0.0, 0.5, 1.0])

    def _pause(self):
        if self.running:
            self._any().pause(self.rng.choice([2, 5, 20, 60]))

    def _sleep(self):
        if self.sleeps:
            self.world.sleep(2 * CONFIG.incarnation_ahead_s)

    def _connect(self):
        """A busy data connection, or an idle one, which gives little evidence."""
        if len(self.running) > 1:
            names = self.rng.sample(sorted(self.running), 2)
            self.world.connect(*(self.running[name] for name in names), self.rng.choice([1.0, 6.0]))

    def _crash(self):
        if len(self.running) > 1:
            self._end(self._any())

    def _leave(self):
        if len(self.running) > 2:
            node = self._any()
            node.leave()
            self.left.add(node.core)
            del self.running[node.node]
            self.world.at(self.world.now + 5, lambda: self._end(node))

    def _restart(self):
        gone = [name for name in self.names if name not in self.running]
        if gone:
            self._start(self.rng.choice(gone))
        else:
            node = self._any()
            self._end(node)
            self._start(node.node)

    def _start_duplicate(self):
        """Start a second node with the id of a running one, and no better clock."""
        if self.running:
            name = self._any().node
            self._start(name, f"10.0.2.1:{len(self.checker.histories)}")
            self.duplicates += 1

    def _cut(self):
        one, other = self._sides()
        self.world.weather.cut(one, other)
        self.world.weather.cut(other, one)

    def _cut_one_way(self):
        self.world.weather.cut(*self._sides())

    def _heal_partitions(self):
        self.world.weather.heal()

    def _heal(self):
        self.world.weather.heal()
        self.world.weather.faults = DatagramFaults()
        self.world.lookups_lost = 0.0
        for name in self.names[:2]:
            if name not in self.running or (
                self.named == "none" and self.running[name].addr not in SEEDS
            ):
                self._start(name)
        for node in list(self.world.nodes.values()):
            self.world.wake(node)

    def _settle(self):
        """Without faults, until all must agree."""
        has_duplicates = any(len(nodes) > 1 for nodes in self._running_by_id().values())
        for _ in range(SETTLE_S + DUPLICATE_ID_S * has_duplicates):
            for name in self.running.keys() & self.names[:2]:  # of the others DNS may stay wrong
                self.world.names[_dns_name(name)] = self.running[name].addr
            self.world.run(1.0)
            self._check_duplicates()
        for name, nodes in self._running_by_id().items():
            assert len(nodes) == 1, f"there are still {len(nodes)} live nodes with the id {name}"

    # -- duplicate ids --------------------------------------------------------------------------

    def _running_by_id(self):
        """The running nodes, by id."""
        nodes = {}
        for node in self.world.nodes.values():
            if node.running:
                nodes.setdefault(node.node, []).append(node)
        return nodes

    def _check_duplicates(self):
        """A node stops only if it had a duplicate that started later."""
        alive, now = self._running_by_id(), self.world.now
        for nodes in alive.values():
            self.alive.update({node.core: now for node in nodes})
        for addr, node in list(self.world.nodes.items()):
            if node.core.error is None:
                continue
            name, core = node.node, node.core
            others = [
                other.incarnation
                for other, when in self.alive.items()
                if other is not core and other.node == name and when > now - STALE_S
            ]
            assert others, f"{name} stopped, and there is no other one"
            assert core.incarnation < max(others), f"{name} at {addr} stopped, and is the later one"
            self.taken.add(core)
            del self.world.nodes[addr]
            if self.running.get(name) is node:
                del self.running[name]
                if name in alive:
                    self.running[name] = alive[name][0]

    # -- helpers --------------------------------------------------------------------------------

    def _faults(self):
        rng = self.rng
        return DatagramFaults(
            delay_s=(0.001, rng.choice([0.002, 0.1, 1.5])),
            loss=rng.choice([0.0, 0.1, 0.4]),
            duplication=rng.choice([0.0, 0.3]),
            corruption=rng.choice([0.0, 0.0, 0.2]),
            mtu_bytes=rng.choice([1500, 1500, 500]),
        )

    def _any(self):
        return self.running[self.rng.choice(sorted(self.running))]

    def _sides(self):
        addrs = sorted(self.world.nodes)
        self.rng.shuffle(addrs)
        middle = self.rng.randint(1, max(1, len(addrs) - 1))
        return addrs[:middle], addrs[middle:]

    def _start(self, name, addr=None):
        index = self.names.index(name)
        is_duplicate = addr is not None
        if addr is None and index < len(SEEDS) and self.named == "none":
            addr = SEEDS[index]
        if addr in self.world.nodes:
            self._end(self.world.nodes[addr])
        before = max((key[1] for key in self.checker.histories if key[0] == name), default=0)
        offset = 0.0
        if before:
            self.restarts += name not in self.running
            offset = self.rng.choice([0.0, -3600.0]) + self.rng.random()
        addr = addr or f"10.0.1.{index}:{len(self.checker.histories)}"
        if is_duplicate or self.named == "none":
            node = self.world.start(name, seeds=self._seeds(), addr=addr, wall_offset_s=offset)
        else:
            self._move(name, addr)
            advertise = _dns_name(name) if self.named == "all" else None
            node = self.world.start(
                name, seeds=self._seeds(), addr=addr, advertise=advertise, wall_offset_s=offset
            )
        self.old_clocks += name not in self.running and node.core.incarnation < before
        self.running[name] = node

    def _seeds(self):
        return SEEDS if self.named == "none" else tuple(map(_dns_name, self.names[:2]))

    def _move(self, name, addr):
        """DNS is updated late, except for a new node."""
        known, self.addrs[name] = name in self.addrs, addr
        self.moves += known
        lag = self.rng.uniform(0, DNS_LAG_S) if known else 0.0
        self.world.at(self.world.now + lag, partial(self._publish, name))

    def _publish(self, name):
        self.world.names[_dns_name(name)] = self.addrs[name]

    def _end(self, node):
        if node.running:
            self.world.crash(node)
        if self.running.get(node.node) is node:
            del self.running[node.node]


def _dns_name(name):
    return f"{name}.example:1"
