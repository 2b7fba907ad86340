"""Checks every node's view against the real history of the others."""

from collections import defaultdict

from laminar.cluster.gossip.member import Member, MemberState
from laminar.cluster.gossip.slot import RESERVED_PREFIX
from laminar.cluster.kv import KvEvent


class History:
    """All changes that one process made to its slot."""

    def __init__(self):
        self.changes = []
        """Version, key and value of each change that may have been gossiped."""
        self.heartbeat = 0

    def record(self, slot, now):
        self.heartbeat = slot.heartbeat
        known = self.changes[-1][0] if self.changes else 0
        if slot.keys.max_version > known:
            items = slot.keys.since(known, now)
            self.changes += [(item.version, item.key, item.value) for item in items]

    def state_at(self, version):
        """What the slot held then, and which keys were changed later."""
        state, later = {}, set()
        for changed, key, value in self.changes:
            if changed <= version:
                state[key] = value
            else:
                later.add(key)
        return {key: value for key, value in state.items() if value is not None}, later


class InvariantChecker:
    """Observes a world, and raises ``AssertionError`` on a violated invariant."""

    def __init__(self, world, expiring=()):
        self.world = world
        self.histories = {}
        self.reported = defaultdict(dict)
        self.members = defaultdict(dict)
        self._by_core = {}
        self._expiring = set(expiring)
        """Keys with a time to live, which may vanish by themselves."""
        world.after = self.after

    def after(self, node):
        core = node.core
        if core not in self._by_core:
            self._by_core[core] = History()
        history = self._by_core[core]
        history.record(core._own, node.now)
        key = (core.node, core.incarnation)
        assert self.histories.setdefault(key, history) is history, (
            f"two processes have the incarnation of {key}"
        )
        for event in core.take_events():
            if isinstance(event, KvEvent):
                cells = self.reported[core]
                assert cells.get((event.node, event.key)) != event.value, (
                    f"duplicate event: {event}"
                )
                cells[event.node, event.key] = event.value
            else:
                assert self.members[core].get(event.node) != event, f"duplicate event: {event}"
                self.members[core][event.node] = event

    def check(self):
        """What must hold at any time."""
        for node in self.world.nodes.values():
            if node.running:
                self.after(node)
                self._check_view(node)
                self._check_events(node)
                self._check_memory(node)

    def _check_view(self, node):
        for slot in node.core._view.others():
            history = self.histories.get((slot.node, slot.incarnation))
            assert history is not None, (
                f"{node.node} has an incarnation that never existed: {slot.digest}"
            )
            assert slot.heartbeat <= history.heartbeat, f"{slot.node} never reached this heartbeat"
            if not slot.keys.complete:
                continue
            state, later = history.state_at(slot.keys.max_version)
            held = dict(slot.keys.items(node.now))
            ever = {(key, value) for _, key, value in history.changes}
            # Of what was changed later, a copy may have an older value than it has seen.
            wrong = {
                (key, value)
                for key, value in held.items() - state.items()
                if key not in later or (key, value) not in ever
            }
            assert not wrong, f"{node.node} reads what {slot.node} deleted or never had: {wrong}"
            lost = state.keys() - held.keys() - later - self._expiring
            assert not lost, f"{node.node} has lost keys of {slot.node}: {lost}"

    def _check_events(self, node):
        reported = {
            cell: value
            for cell, value in self.reported[node.core].items()
            if value is not None and cell[1] not in self._expiring
        }
        held = {
            (name, key): value
            for name, keys in node.core.scan("", node.now).items()
            for key, value in keys.items()
            if key not in self._expiring
        }
        reported = {
            cell: value
            for cell, value in reported.items()
            if not cell[1].startswith(RESERVED_PREFIX)
        }
        assert reported == held, f"{node.node} has events for {reported} and reads {held}"
        for name, member in node.core.members().items():
            # The address is an ordinary key, and is reported as one.
            last = self.members[node.core][name]
            assert (last.incarnation, last.state) == (member.incarnation, member.state)

    def _check_memory(self, node):
        view, config = node.core._view, self.world.config
        assert len(view.slots) <= config.nodes_max
        assert len(view.forgotten) <= config.forgotten_max
        assert len(view.rotation) == len(view.turns) == len(view.slots) - 1
        assert set(node.core._detector.pings) <= view.slots.keys()
        assert len(node.core._broadcasts) <= 2 * len(view.slots)
        assert len(view._expiring) <= len(view.slots)
        assert len(node.core._builder._recent) <= config.nodes_max
        for slot in view.slots.values():
            assert slot.keys.size_bytes <= 2 * config.slot_bytes_max
            assert slot.keys.tombstones <= config.tombstones_max + 1

    def check_equal(self):
        """All running nodes see each other as alive, and read the keys that each owner has."""
        running = [node for node in self.world.nodes.values() if node.running]
        truth = {}
        for node in running:
            own = node.core.scan("", node.now).get(node.node)
            if own:
                truth[node.node] = own
        for node in running:
            members = node.core.members()
            for other in running:
                member = members.get(other.node)
                assert member is not None, f"{node.node} does not know {other.node}"
                assert member == Member(
                    other.node, other.core.incarnation, MemberState.ALIVE, other.core._own.addr
                ), f"{node.node} sees {member}, which is {other.core.incarnation}"
            names = {other.node for other in running}
            seen = {
                name: keys for name, keys in node.core.scan("", node.now).items() if name in names
            }
            assert seen == truth, f"{node.node} reads {seen} instead of {truth}"

    def check_gone(self):
        """No running node still lists a stopped one."""
        running = {node.node for node in self.world.nodes.values() if node.running}
        for node in self.world.nodes.values():
            if node.running:
                stale = {
                    name: member.state
                    for name, member in node.core.members().items()
                    if name not in running
                }
                assert not stale, f"{node.node} still sees {stale}"
