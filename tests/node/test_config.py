"""The settings of a node."""

import pytest

from laminar.config import EtcdConfig, GossipConfig, KubernetesConfig, ShuffleConfig
from laminar.errors import ConfigError
from laminar.node.config import NodeConfig


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"node": "a b"}, "printable"),
        ({"listen": "somewhere"}, "address"),
        ({"listen": "0.0.0.0:7946"}, "advertise"),
        ({"advertise": "nowhere"}, "address"),
        ({"seeds": ("b",)}, "address"),
        ({"peers": {"b": "c"}}, "address"),
        ({"peers": {"b c": "h:1"}}, "printable"),
        ({"seeds": ("h:1",), "etcd": EtcdConfig()}, "seeds and etcd"),
        (
            {"voters": ("b",), "etcd": EtcdConfig()},
            "only one metadata backend is allowed.* `voters` and `etcd`",
        ),
        ({"voters": ("b",), "kubernetes": KubernetesConfig()}, "`voters` and `kubernetes`"),
        ({"etcd": EtcdConfig(), "kubernetes": KubernetesConfig()}, "`etcd` and `kubernetes`"),
        ({"shuffle": ShuffleConfig(keepalive_interval_s=4.5)}, r"must be at least .* \(9\.0\)"),
        ({"keys_file": "k", "shuffle": ShuffleConfig(keys=(bytes(16),))}, "not both"),
    ],
)
def test_invalid_config_is_refused(settings, message):
    with pytest.raises(ConfigError, match=message):
        NodeConfig(**{"node": "a"} | settings)


def test_wildcard_listen_is_allowed_with_advertise():
    assert NodeConfig("a", "0.0.0.0:7946", advertise="h:7946").advertise == "h:7946"


def test_keepalive_interval_is_limited_only_by_gossip_evidence():
    slow = ShuffleConfig(keepalive_interval_s=10.0)
    assert NodeConfig("a", peers={"b": "h:1"}, shuffle=slow).shuffle is slow
    assert NodeConfig("a", etcd=EtcdConfig(), shuffle=slow).shuffle is slow
    long_evidence = GossipConfig(direct_evidence_s=20.0)
    assert NodeConfig("a", shuffle=slow, gossip=long_evidence).gossip is long_evidence
