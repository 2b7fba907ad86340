"""A cluster that starts in a converged state."""

from laminar.cluster.gossip.member import MemberState
from laminar.cluster.gossip.messages import Delta
from laminar.cluster.gossip.phi_accrual import Liveness
from laminar.cluster.gossip.slot import Slot
from laminar.cluster.gossip.versioned_map import VersionedMap


def converged_nodes(world, size):
    """Nodes that know one another as if they had gossiped for long."""
    nodes = [world.start(f"node-{number}") for number in range(size)]
    for node in nodes:
        node.core.take_events()
    for node in nodes:
        view = node.core._view
        view.expected_s = world.config.interval_s * 10
        for other in nodes:
            if other is not node:
                own = other.core._own
                slot = Slot(own.node, own.incarnation, 0, Liveness(node.now, view.expected_s))
                copy_keys(own.keys, slot.keys, own.node)
                slot.state = MemberState.ALIVE
                view.slots[own.node] = slot
                view.rotation.add(own.node, world.rng)
                view.turns.add(own.node, world.rng)
        view.heartbeats.changed()
        view.take_updates()
    return nodes


def copy_keys(keys: VersionedMap, to: VersionedMap, node):
    items = keys.since(0, 0.0)
    to.apply(Delta(node, 0, 0, keys.max_version, 0, items), 0.0)
