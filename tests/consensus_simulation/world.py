"""Simulated nodes with a metadata store, on a faulty network and faulty disks.

The production code runs, except that :class:`SimulatedNode` replaces its driver.
"""

from collections import Counter
from contextlib import suppress
from heapq import heappop, heappush
from math import inf
from random import Random

import msgspec

from laminar.config import ConsensusConfig
from laminar.consensus.lifecycle import Lifecycle
from laminar.consensus.replica_storage import ReplicaStorage
from laminar.errors import (
    Backpressure,
    ConfigError,
    CorruptObjectError,
    NotLeaderError,
    ProtocolError,
)
from laminar.metadata.commands import encode_command
from laminar.metadata.state import MetadataState
from tests.consensus_simulation.disk import CrashError, SimulatedDisk
from tests.consensus_simulation.ledger import Ledger, Violation

CONFIG = ConsensusConfig(
    heartbeat_s=0.2,
    message_bytes_max=300,
    in_flight_max=3,
    compact_bytes=800,
    entries_kept_max=4,
)
KEY = "k"
"""The key that all clients read and write."""

PADDING = bytes(500)
"""Makes a snapshot travel in parts."""


class Link:
    """The faults on the link from one node to another."""

    def __init__(self):
        self.cut = False
        self.loss = self.repeats = 0.0
        self.delay_s = 0.002
        self.jitter_s = 0.0


class World:
    def __init__(self, seed, names, voters):
        self.rng = Random(seed)
        self.now = 0.0
        self.fired = Counter()
        """How often each fault fired."""
        self.ledger = Ledger()
        self.trace = []
        self.voters = self.bootstrap_voters = voters
        """The configured voters, and those that blank nodes still bootstrap with."""
        self.links = {(a, b): Link() for a in names for b in names if a != b}
        self._events, self._order = [], 0
        self.nodes = {name: SimulatedNode(self, name) for name in names}

    def at(self, delay_s, action, *arguments):
        """Call ``action`` in ``delay_s``."""
        self._order += 1
        heappush(self._events, (self.now + delay_s, self._order, action, arguments))

    def run_until(self, end):
        """Run the scheduled events up to the time ``end``."""
        while self._events and self._events[0][0] <= end:
            self.now, _, action, arguments = heappop(self._events)
            action(*arguments)
        self.now = end

    def record(self, *details):
        """Append an event to the trace."""
        self.trace.append((self.now, *details))

    def transmit(self, sender, recipient, data):
        link = self.links[sender, recipient]
        if link.cut:
            self.fired["partition"] += 1
            return
        if link.loss and self.rng.random() < link.loss:
            self.fired["loss"] += 1
            return
        copies = 1
        if link.repeats and self.rng.random() < link.repeats:
            self.fired["repeat"] += 1
            copies = 2
        for _ in range(copies):
            delay_s = link.delay_s
            if link.jitter_s:
                delay_s += self.rng.random() * link.jitter_s
                self.fired["delay"] += 1
            self.at(delay_s, self.nodes[recipient].receive, sender, data)

    def configure(self, voters):
        """Change the configuration of all nodes that belong to the cluster."""
        self.voters = voters
        for node in self.nodes.values():
            if node.replica is not None:
                node.lifecycle.voters = voters

    def leader(self):
        """The node that leads in the newest term."""
        leaders = [node for node in self.nodes.values() if node.leads]
        return max(leaders, key=lambda node: node.replica.term, default=None)


class SimulatedNode:
    """Drives the replica of one node, as the production driver does."""

    def __init__(self, world, name):
        self.name, self._world, self._rng = name, world, world.rng
        self.disk = SimulatedDisk(self._rng, f"{name}'s disk")
        self.refused = None
        """The error that prevents it from starting."""
        self.id = None
        """The id of its latest replica."""
        self.clock_offset, self.clock_rate = 0.0, 1.0
        self.write_delay_s = 0.002
        self.paused_until = -inf
        self.lifecycle = None
        self._incarnation = 0

    def _clear(self):
        self.lifecycle = self._storage = None
        self._incarnation += 1
        self._writes, self._writing = [], False
        self._wake_at = inf
        self._term_led = 0
        self.applied, self.machine = 0, MetadataState(0)
        self._waiting, self._reads = {}, {}

    # -- lifecycle ---------------------------------------------------------------------------------

    @property
    def replica(self):
        return None if self.lifecycle is None else self.lifecycle.replica

    @property
    def is_running(self):
        return self.lifecycle is not None

    @property
    def leads(self):
        return self.replica is not None and self.replica.leadership is not None

    @property
    def local_now(self):
        """The time on the node's own clock."""
        return self._world.now * self.clock_rate + self.clock_offset

    def start(self):
        if self.is_running:
            return
        self._clear()
        self.refused = None
        rng = self._rng
        try:
            self._storage = ReplicaStorage(self.disk, self.name, f"{rng.getrandbits(32):08x}")
        except CorruptObjectError as error:
            self.refused = error
            self._world.record(self.name, "refuses", str(error))
            return
        except CrashError:
            self.disk.lose_power()
            self._world.at(0.1, self.start)
            return
        self.disk.crash_in = None
        self.id = self._storage.replica
        self._world.record("start", self.id)
        self.lifecycle = Lifecycle(
            self._storage.replica,
            self._world.bootstrap_voters,
            f"{rng.getrandbits(32):08x}",
            CONFIG,
            rng,
            self.local_now,
        )
        if self._storage.saved is not None:
            self.lifecycle.start(self._storage.cluster, self._storage.saved, self.local_now)
            self.lifecycle.voters = self._world.voters
        self._step()

    def hand_over(self):
        with suppress(NotLeaderError):  # a transfer is already in progress
            self.replica.hand_over()
            self._step()

    def crash(self, *, power=False):
        """Crash, possibly during a write; ``power`` also loses the disk's cache."""
        if not self.is_running:
            return
        if self._writes and self._rng.random() < 0.7:
            self.disk.crash_in = self._rng.randrange(5)
            try:
                self._storage.save(self._writes)
            except CrashError:
                self._world.fired["torn write"] += 1
        self.disk.crash_in = None
        power = power and not self.disk.fragile
        if power:
            self.disk.lose_power()
        self._world.record(self.name, "loses power" if power else "is killed")
        self._clear()

    def replace_disk(self):
        """Restart with a blank disk."""
        self.disk = SimulatedDisk(self._rng, f"{self.name}'s next disk")
        self.start()

    # -- the driver --------------------------------------------------------------------------------

    def receive(self, sender, data):
        if self._delayed(self.receive, sender, data):
            return
        try:
            self.lifecycle.receive(sender, data, self.local_now)
        except ProtocolError as error:
            if error.reason == "consensus":
                raise Violation("honest peers", str(error)) from error
        self._step()

    def _delayed(self, action, *arguments):
        """Whether the node is down, or is paused and ``action`` is deferred."""
        if self.is_running and self.paused_until > self._world.now:
            self._world.fired["pause"] += 1
            backlog_s = self._rng.random() * 0.01
            self._world.at(self.paused_until - self._world.now + backlog_s, action, *arguments)
            return True
        return not self.is_running

    def wake(self):
        """Recompute the timer after a clock change."""
        self._wake_at = inf
        self._wake(self._incarnation)

    def _wake(self, incarnation):
        if incarnation != self._incarnation or self._delayed(self._wake, incarnation):
            return
        self._wake_at = inf
        self.lifecycle.tick(self.local_now)
        self._step()

    def _step(self):
        """Execute the pending actions, and set the timer."""
        lifecycle = self.lifecycle
        if lifecycle.join_reply is not None:
            reply = lifecycle.join_reply
            saved = self._storage.join(reply.cluster, reply.membership)
            lifecycle.start(reply.cluster, saved, self.local_now)
            lifecycle.voters = self._world.voters
        if lifecycle.replica is not None:
            self._take(lifecycle.replica)
        for node, data in lifecycle.take_messages():
            self._world.transmit(self.name, node, data)
        delay_s = max(0.0, lifecycle.wake_at - self.local_now) / self.clock_rate
        if self._world.now + delay_s < self._wake_at - 1e-9:
            self._wake_at = self._world.now + delay_s
            self._world.at(delay_s + 1e-9, self._wake, self._incarnation)

    def _take(self, replica):
        ledger = self._world.ledger
        output = replica.take(self.local_now)
        if replica.leadership is not None and replica.term != self._term_led:
            self._term_led = replica.term
            self._world.record(self.name, "leads in term", replica.term)
            ledger.check_leader(replica)
        self.lifecycle.send(output.messages)
        if output.write is not None:
            ledger.check_entries(replica, output.write.entries)
            self._writes.append(output.write)
            self._begin_write()
        if output.restore is not None:
            state, _ = msgspec.msgpack.decode(output.restore.state)
            self.machine.load(state)
            self.applied = output.restore.index
        for entry in output.committed:
            ledger.check_applied(replica, entry)
            self._apply(entry)
        for number in output.lost_reads:
            self._reads.pop(number)[0](None)
        for number, index in output.reads:
            self._reads[number] = self._reads[number][0], index
        self._answer_reads()
        if replica.compactable and self.applied > replica.log.snapshot.index:
            replica.compact(self.applied, msgspec.msgpack.encode((self.machine.save(), PADDING)))
            self._take(replica)

    def _begin_write(self):
        if not self._writing:
            self._writing = True
            delay_s = self.write_delay_s * (0.5 + self._rng.random())
            self._world.at(delay_s, self._write, self._incarnation)

    def _write(self, incarnation):
        if incarnation != self._incarnation or self._delayed(self._write, incarnation):
            return
        writes, self._writes, self._writing = self._writes, [], False
        self._storage.save(writes)
        self.lifecycle.replica.written(writes[-1].number, self.local_now)
        self._step()

    # -- the store ---------------------------------------------------------------------------------

    def _apply(self, entry):
        self.applied = entry.index
        result = self.machine.apply(entry.command) if entry.command else None
        term, done = self._waiting.pop(entry.index, (0, None))
        if done is not None:
            done(result if term == entry.term else None)

    def _answer_reads(self):
        for number, (done, index) in list(self._reads.items()):
            if index is not None and index <= self.applied:
                del self._reads[number]
                item = self.machine.get(KEY)
                done(int(item.value) if item is not None else 0)

    def propose(self, command, done):
        """Call ``done`` with the result of ``command``, or with ``None`` if it is lost.

        ``done`` is never called if the outcome stays unknown. Returns ``False`` if the node rejects
        the command.
        """
        if not self.is_running or self.replica is None or self.paused_until > self._world.now:
            return False
        try:
            entry = self.replica.propose(encode_command(command))
        except (NotLeaderError, Backpressure):
            return False
        self._waiting[entry.index] = entry.term, done
        self._step()
        return True

    def read(self, done):
        """Call ``done`` with the value, or with ``None`` if the read must be retried."""
        if self.replica is None or self.paused_until > self._world.now:
            return False
        try:
            self._reads[self.replica.read()] = done, None
        except NotLeaderError:
            return False
        self._step()
        return True

    def change_membership(self, membership):
        """Whether the leader accepts it."""
        try:
            self.replica.change_membership(membership)
        except (NotLeaderError, Backpressure, ConfigError):
            return False
        self._step()
        return True
