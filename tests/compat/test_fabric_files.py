"""A node's files, the hash and the placement mean what they did in each release."""

import json
from base64 import b64decode
from dataclasses import replace

import pyarrow.parquet as pq
import pytest

from laminar import Node, NodeConfig, run_shuffle
from laminar.node.settings import read_config
from tests.compat import archives
from tests.compat.fabric_program import ROWS, assignments
from tests.compat.releases import RELEASES

pytestmark = pytest.mark.slow


@pytest.fixture(params=RELEASES)
def folder(request, tmp_path):
    return archives.unpack(request.param, "fabric", tmp_path)


async def test_a_node_restarts_from_its_toml_keys_and_incarnation(folder, monkeypatch):
    config = read_config(folder / "node.toml")
    incarnation = int((folder / "incarnation").read_text())
    key = b64decode((folder / "laminar.keys").read_text().splitlines()[-1])
    with monkeypatch.context() as patch:
        patch.setattr("time.time_ns", lambda: 1)  # only the file can make the incarnation higher
        restarted = Node(config)
    async with restarted as node:
        assert node.members()["a"].incarnation > incarnation
        shuffle = replace(config.shuffle, cluster="production", keys=(key,))
        async with Node(NodeConfig("b", seeds=(node.local_addr,), shuffle=shuffle)) as peer:
            assert list(await peer.ready(min_members=2)) == ["a", "b"]


def test_keys_keep_their_vnodes_and_vnodes_their_nodes(folder):
    assert assignments() == json.loads((folder / "assignments.json").read_text())


def test_a_shuffle_puts_each_row_into_the_same_partition(folder):
    def partitions(out):
        return [sorted(map(str, pq.read_table(it).to_pylist())) for it in sorted(out.glob("part*"))]

    run_shuffle(folder / "rows.parquet", by="text", out=folder / "now", partitions=4, workers=1)
    assert sum(map(len, partitions(folder / "out"))) == len(ROWS)
    assert partitions(folder / "now") == partitions(folder / "out")
