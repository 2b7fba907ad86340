"""A node's memory stays bounded under membership churn."""

import pytest

from fuzz.state import state_of
from laminar.cluster.gossip.message_builder import MessageBuilder
from laminar.cluster.gossip.versioned_map import VersionedMap
from laminar.cluster.gossip.view import View
from laminar.config import DatagramConfig, GossipConfig
from laminar.testing.datagrams import DatagramFaults
from laminar.testing.gossip import GossipWorld

pytestmark = pytest.mark.nightly

CONFIG = GossipConfig(
    interval_s=1.0, forget_s=6.0, forgotten_max=10, nodes_max=20, tombstone_s=8.0, tombstones_max=6
)
DATAGRAMS = DatagramConfig(senders_max=12, sender_idle_s=5.0)
FAULTS = DatagramFaults(loss=0.1, duplication=0.1, delay_s=(0.001, 0.3), corruption=0.05)
SEEDS = ("10.0.0.9:1", "10.0.0.9:2", "10.0.0.9:3")
WAVE_SIZE, WAVES = 15, 8
"""Transient nodes per wave, and waves. All limits are reached in the first wave."""


class ChurnCluster:
    """Three permanent nodes, and transient ones with unique ids and addresses."""

    def __init__(self, seed):
        self.world = GossipWorld(seed, CONFIG, FAULTS, DATAGRAMS)
        self.world.after = lambda node: node.core.take_events()
        self.permanent = [
            self.world.start(f"host-{number}", seeds=SEEDS, addr=addr)
            for number, addr in enumerate(SEEDS)
        ]
        self.transient_count = 0

    def run_wave(self):
        for _ in range(WAVE_SIZE):
            self.transient_count += 1
            transient = self.world.start(f"guest-{self.transient_count:04}", seeds=SEEDS)
            for number in range(3):
                transient.write(f"k{number}", "v" * 50, ttl_s=3.0 if number == 2 else None)
            node = self.permanent[self.transient_count % len(self.permanent)]
            node.write(f"of guest {self.transient_count}", "v" * 50)
            node.delete(f"of guest {self.transient_count - len(self.permanent)}")
            self.world.run(3.0)
            transient.delete("k0")
            if self.transient_count % 2:
                transient.leave()
            self.world.run(1.0)
            self.world.crash(transient)

    def state_bytes(self):
        """The total state size of the permanent nodes, in bytes."""
        return sum(len(state_of(node.core)) for node in self.permanent)


def check_bounded_memory():
    cluster, sizes = ChurnCluster(seed=1), []
    for _ in range(WAVES):
        cluster.run_wave()
        sizes.append(cluster.state_bytes())
    for node in cluster.permanent:
        assert node.running
        assert any(name.startswith("guest") for name in node.core.members())
        assert len(node.core.members()) <= CONFIG.nodes_max
    early, late = max(sizes[1:4]), max(sizes[-3:])
    assert late < 1.07 * early, sizes


def test_memory_is_bounded_under_churn():
    check_bounded_memory()


# -- planted leaks ------------------------------------------------------------------------------


def forgotten_nodes_are_never_evicted(monkeypatch):
    forget = View.forget

    def remember(view, slot, now):
        before = dict(view.forgotten)
        forget(view, slot, now)
        view.forgotten.update(before)

    monkeypatch.setattr(View, "forget", remember)


def recent_updates_never_expire(monkeypatch):
    begin_round = MessageBuilder.begin_round

    def keep(builder, round_):
        before = dict(builder._recent)
        begin_round(builder, round_)
        builder._recent.update(before)

    monkeypatch.setattr(MessageBuilder, "begin_round", keep)


def tombstones_are_never_dropped(monkeypatch):
    monkeypatch.setattr(VersionedMap, "collect", lambda *args: 0)


LEAKS = [
    tombstones_are_never_dropped,
    forgotten_nodes_are_never_evicted,
    recent_updates_never_expire,
]


@pytest.mark.parametrize("plant", LEAKS, ids=[leak.__name__ for leak in LEAKS])
def test_a_planted_leak_is_caught(monkeypatch, plant):
    plant(monkeypatch)
    with pytest.raises(AssertionError):
        check_bounded_memory()
