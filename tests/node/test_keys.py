"""Online key rotation through the keys file, for data and gossip at once."""

import pytest

from laminar.cluster.memory import InMemoryKv
from laminar.config import ShuffleConfig
from laminar.errors import HandshakeRefusedError, KvUnavailableError
from laminar.node import keys
from laminar.node.keys import KEYS_KEY, NodeKeys
from laminar.node.node import Node
from laminar.security import keyring_file
from laminar.security.keyring import Keyring
from laminar.shuffle.sender import ShuffleSender
from laminar.wire.messages import Data
from tests.node.clusters import config_of
from tests.wiring import eventually, limited, numbered

OLD, NEW = b"o" * 32, b"n" * 32


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr(keys, "POLL_INTERVAL_S", 0.01)


def ids(*ring):
    return " ".join(identity.hex() for identity in Keyring(ring).ids)


@limited
async def test_a_key_is_replaced_in_three_steps_without_a_refusal(tmp_path):
    def distribute(*ring):
        for name in "abc":
            keyring_file.save(tmp_path / name, Keyring(ring))

    def node(name, *seeds):
        return Node(config_of(name, *seeds, keys_file=str(tmp_path / name)))

    async def send_rows(source, target):
        await source.sender.send_to(target.id, Data(numbered(0, 3)))
        assert (await target.receiver.recv())[0] == source.id

    distribute(OLD)
    async with node("a") as a, node("b", a.local_addr) as b:
        await a.ready(2)
        await send_rows(a, b)
        for ring in ((OLD, NEW), (NEW, OLD), (NEW,)):
            distribute(*ring)
            for viewer in (a, b):  # that is how an operator knows that the next step may come
                async with viewer.kv.watch(KEYS_KEY) as changes:
                    published = {}
                    while published != dict.fromkeys("ab", ids(*ring)):
                        event = await anext(changes)
                        published[event.node] = event.value
            await send_rows(a, b)  # on the existing connection
        await send_rows(b, a)  # on a new one
        async with node("c", a.local_addr) as c:
            assert await c.ready(3) == ["a", "b", "c"]
            await send_rows(c, b)
        for each in (a, b):
            statistics = each.statistics()
            assert (statistics.keys.reloads, statistics.keys.failures) == (3, 0)
            assert statistics.discovery.seal.refused == {}
            assert statistics.receiver.drops == {}
        async with ShuffleSender("d", config=ShuffleConfig(keys=(OLD,))) as outdated:
            outdated.register_peer("b", b.local_addr)
            await outdated.send_to("b", Data(numbered(0, 3)))
            with pytest.raises(HandshakeRefusedError):
                await outdated.flush()


@limited
async def test_a_broken_file_leaves_the_keys_in_force(tmp_path):
    path = tmp_path / "keys"
    keyring_file.save(path, Keyring([OLD]))
    async with Node(config_of("a", keys_file=str(path))) as node:
        path.write_text("nonsense")
        await eventually(lambda: node.statistics().keys.failures)
        assert "line 1" in node.statistics().keys.last_failure
        async with ShuffleSender("b", config=ShuffleConfig(keys=(OLD,))) as sender:
            sender.register_peer("a", node.local_addr)
            await sender.send_to("a", Data(numbered(0, 3)))
            assert (await node.receiver.recv())[0] == "b"


@limited
async def test_key_ids_are_published_once_the_kv_recovers(caplog):
    class Flaky(InMemoryKv):
        failures = 3

        async def write(self, key, value):
            if self.failures:
                self.failures -= 1
                raise KvUnavailableError("etcd is away")
            await super().write(key, value)

    kv = Flaky("a")
    await NodeKeys(config_of("a", shuffle=ShuffleConfig(keys=(OLD,)))).follow(kv)
    assert await kv.read_from("a", KEYS_KEY) == ids(OLD)
    assert len(caplog.messages) == 1  # not one for each attempt
