"""Invariant: a configured key encrypts every connection, each with a bounded use of its cipher."""

import os
from dataclasses import replace

import pytest

from laminar import ShuffleConfig
from laminar.net.tcp import TcpStream
from laminar.node.settings import read_config
from laminar.wire.messages import Data
from tests.node.clusters import cluster
from tests.wiring import KIB, eventually, limited, numbered

KEYED = ShuffleConfig(keys=(bytes(range(32)),))
SECRET = b"AdaQuillfeather"


@pytest.fixture
def sent(monkeypatch):
    """All bytes that this process sends over TCP."""
    data, send = bytearray(), TcpStream.send_vectored

    async def recorded(self, buffers):
        data.extend(b"".join(map(bytes, buffers)))
        await send(self, buffers)

    monkeypatch.setattr(TcpStream, "send_vectored", recorded)
    return data


@pytest.mark.parametrize(
    ("config", "copies"),
    [
        (KEYED, 0),
        (replace(KEYED, encryption="tls-only"), 0),
        (replace(KEYED, encryption=False), 2),
        (ShuffleConfig(), 2),
    ],
)
@limited
async def test_rows_and_control_messages_are_encrypted_by_a_configured_key(sent, config, copies):
    async with cluster("a", "b", shuffle=config) as (a, b):
        messages, rows = b.bus.subscribe("topic"), numbered(0, 1).append_column("name", [[SECRET]])
        await eventually(lambda: a.bus.is_connected("b"))
        a.bus.try_send("b", "topic", SECRET)
        await a.sender.send_to("b", Data(rows))
        assert await anext(messages) == ("a", SECRET)
        assert (await b.receiver.recv())[1].batch == rows
        assert not b.receiver.config.validates_values
    assert sent.count(SECRET) == copies


@pytest.mark.parametrize("encryption", [True, "tls-only"])
@pytest.mark.parametrize("sender", ["a", "b"])
@limited
async def test_a_bus_connection_is_replaced_at_its_byte_limit(encryption, sender):
    config = replace(KEYED, connection_bytes_max=64 * KIB, encryption=encryption)
    async with cluster("a", "b", shuffle=config) as nodes:
        near, far = nodes if sender == "a" else reversed(nodes)
        messages, payload = far.bus.subscribe("topic"), os.urandom(40 * KIB)
        await eventually(lambda: near.bus.is_connected(far.id))
        async with near.bus.watch_peers() as events:
            first = (await anext(events)).generation
            for _ in range(2):
                near.bus.try_send(far.id, "topic", payload)
                assert await anext(messages) == (near.id, payload)
            while not ((event := await anext(events)).connected and event.generation > first):
                pass
        near.bus.try_send(far.id, "topic", b"later")
        assert await anext(messages) == (near.id, b"later")


@pytest.mark.parametrize(("text", "value"), [("false", False), ("tls-only", "tls-only")])
def test_the_environment_sets_the_encryption(text, value):
    environment = {"LAMINAR_NODE": "a", "LAMINAR_SHUFFLE_ENCRYPTION": text}
    assert read_config(environ=environment).shuffle.encryption == value
