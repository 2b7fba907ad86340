"""The settings of the node that each shard runs."""

import os

import pytest

from laminar import EtcdConfig, NodeConfig
from laminar.sharding.shard import Shard

AT = "127.0.0.1:7946"


def configs(config, count=2):
    return [
        Shard(number, count, config, AT, print, None, 1.0).node_config() for number in range(count)
    ]


def test_shard_0_is_the_node_and_the_others_find_it():
    config = NodeConfig("a", AT, seeds=("b:1",), admin="127.0.0.1:1", state_file="state")
    first, second = configs(config)
    assert first == config
    assert (second.node, second.advertise) == ("a/1", f"1@{AT}")
    assert second.seeds == (AT, "b:1")
    assert (second.admin, second.state_file) == (None, os.path.abspath("state.1"))


def test_only_shard_0_has_a_replica_and_all_know_the_voters():
    first, second = configs(NodeConfig("a", voters=("a", "b", "c"), replica_folder="replica"))
    assert (first.voters, first.replica_folder) == (("a", "b", "c"), os.path.abspath("replica"))
    assert (second.voters, second.replica_folder) == (("a", "b", "c"), None)


def test_other_shards_use_the_advertised_address():
    _, second = configs(NodeConfig("a", "0.0.0.0:7946", advertise="a.example:7000"))
    assert (second.advertise, second.seeds) == ("1@a.example:7000", ("a.example:7000",))


def test_in_a_fixed_list_shards_know_each_other():
    first, second = configs(NodeConfig("a", peers={"b": "b:1", "b/1": "1@b:1"}))
    assert first.peers == {"b": "b:1", "b/1": "1@b:1", "a/1": f"1@{AT}"}
    assert second.peers == {"b": "b:1", "b/1": "1@b:1", "a": AT}


def test_with_etcd_shards_need_no_seed():
    _, second = configs(NodeConfig("a", etcd=EtcdConfig()))
    assert second.seeds == ()


@pytest.mark.parametrize("addr", ["x@127.0.0.1:1", "65536@127.0.0.1:1", "-1@127.0.0.1:1"])
def test_an_address_names_a_shard_by_its_number(addr):
    with pytest.raises(ValueError, match="expected a shard number"):
        NodeConfig("a", seeds=(addr,))
