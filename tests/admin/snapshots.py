"""Statistics snapshots with distinct values."""

from laminar.admin.statistics import DiscoveryStatistics, JobStatistics, NodeStatistics
from laminar.bus.statistics import BusPeerStatistics, BusStatistics
from laminar.cluster.etcd import EtcdStatistics
from laminar.cluster.gossip.member import Member, MemberState
from laminar.cluster.gossip.statistics import GossipStatistics
from laminar.consensus.statistics import ConsensusStatistics
from laminar.security.datagram_seal import SealStatistics
from laminar.shuffle.statistics import (
    ChannelStatistics,
    LinkStatistics,
    OutboundChannelStatistics,
    PeerStatistics,
    ReceiverStatistics,
    RetainedStatistics,
    SenderStatistics,
    StoreStatistics,
)
from laminar.support.gil_statistics import GilStatistics
from laminar.support.reloading import ReloadStatistics

SENT = OutboundChannelStatistics(
    frames=1,
    batches=2,
    bytes=3,
    window_used_bytes=4,
    window_used_frames=5,
    credit_bytes=6,
    blocked_s=7.5,
)
RECEIVED = ChannelStatistics(
    frames=11,
    batches=12,
    bytes=13,
    window_used_bytes=14,
    window_used_frames=15,
    credit_bytes=16,
)
LINK = LinkStatistics(
    alive=True,
    silent_s=20.5,
    connections=22,
    trouble="a cable was cut",
    frames_sent=23,
    bytes_sent=24,
    channels={"orders": SENT},
    bytes_unencoded=25,
)
PEER = PeerStatistics(
    alive=False, silent_s=None, connections=31, duplicates=32, channels={"orders": RECEIVED}
)
CONNECTED = PeerStatistics(alive=True, silent_s=33.5, connections=34, duplicates=35, channels={})
GOSSIP = GossipStatistics(
    rounds=41,
    members={MemberState.ALIVE: 2},
    datagrams_sent=42,
    bytes_sent=43,
    datagrams_received=44,
    bytes_received=45,
    unanswered=52,
    suspicions=46,
    refutations=53,
    deaths=47,
    renewals=48,
    lateness_s=49.5,
    health_score=50,
    drops={"key": 51},
)
FULL = NodeStatistics(
    node="a",
    cluster="prod",
    version="1.2.3",
    addr="127.0.0.1:7946",
    uptime_s=60.5,
    members={
        "a": Member("a", 1, MemberState.ALIVE, "127.0.0.1:7946"),
        "b": Member("b", 2, MemberState.ALIVE, None),
        "c": Member("c", 3, MemberState.DEAD, None),
    },
    sender=SenderStatistics({"b": LINK}, ReloadStatistics(61, 62, None), 201),
    receiver=ReceiverStatistics(
        {"b": PEER, "c": CONNECTED}, {"version": 71}, 72, ReloadStatistics(73, 74, ""), 202
    ),
    retained=RetainedStatistics(
        211, 212, 213, 214, 215, 216, StoreStatistics(291, 292, 293, 294), 209
    ),
    gil=GilStatistics(221, 222, 223),
    bus=BusStatistics({"b": BusPeerStatistics(1, 76, 77, 78)}, {"backpressure": 79}),
    keys=ReloadStatistics(91, 92, None),
    discovery=DiscoveryStatistics(GOSSIP, SealStatistics(81, 82, 83, {}, {}), {"send": 84}),
    etcd=EtcdStatistics(
        up=True,
        keys=90,
        watches=91,
        attempts_failed=92,
        renewals_failed=93,
        leases_lost=94,
        watch_restarts=95,
        rereads=96,
        strange_keys=97,
    ),
    consensus=ConsensusStatistics(
        replica="a@1",
        cluster="c",
        role="leader",
        term=121,
        leader="a",
        voters=("a", "b"),
        learners=(),
        commit_index=122,
        last_index=123,
        log_bytes=124,
        lag={"b": 125},
        down=(),
        refused={},
    ),
    jobs={
        "sums": JobStatistics(
            rows_read=101,
            rows_written=102,
            rows_late=103,
            workers=104,
            restarts=105,
            lag_s=106.5,
            checkpoint=107,
            checkpoint_s=108.5,
            checkpoint_bytes=109,
            checkpoint_at=110.5,
            epochs=111,
            dead_letters=126,
        )
    },
)
EMPTY = NodeStatistics(
    node="a",
    cluster="prod",
    version="1.2.3",
    addr="127.0.0.1:7946",
    uptime_s=0.5,
    members={},
    sender=SenderStatistics({}),
    receiver=ReceiverStatistics({}, {}, 0),
    bus=BusStatistics({}, {}),
    keys=None,
    discovery=None,
)
