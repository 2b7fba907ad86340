"""A bad handshake ends its connection, is counted, and affects no other peer."""

from contextlib import suppress

import anyio
import msgpack
import pytest

from laminar.errors import StreamError
from laminar.security.keyring import key_id
from laminar.wire import control
from laminar.wire.frames import HEADER, PREFACE, VERSION_MAX, Kind, encode_frame, encode_preface
from laminar.wire.messages import Close
from tests.shuffle.hostile import data_header, receiver_with_healthy_peer, shorten_handshake_timeout
from tests.wiring import Raw, eventually, hello, limited, opening

BAD_HANDSHAKES = {
    "wrong magic": ("magic", PREFACE.pack(b"HTTP", 1, 1)),
    "another protocol": ("magic", b"GET / HTTP/1.1\r\n\r\n"),
    "garbage": ("magic", bytes(range(256)) * 64),
    "a later version": ("version", PREFACE.pack(b"LMNR", VERSION_MAX + 1, VERSION_MAX + 9)),
    "an inverted version range": ("version", PREFACE.pack(b"LMNR", 2, 1)),
    "another cluster": ("cluster", encode_preface() + hello(cluster="prod")),
    "the receiver's own id": ("identity", encode_preface() + hello("b")),
    "round 0": ("control", encode_preface() + hello(round=0)),
    "data before hello": ("order", encode_preface() + encode_frame(Kind.OPEN, b"")),
    "welcome instead of hello": ("order", encode_preface() + encode_frame(Kind.WELCOME, b"")),
    "more than hello": ("order", encode_preface() + hello() + opening("x")),
    "a large hello": ("size", encode_preface() + data_header(5000, kind=Kind.HELLO)),
    "a data frame before hello": ("size", encode_preface() + data_header(5000)),
    "an unknown kind": ("kind", encode_preface() + data_header(0, kind=200)),
    "a hello that is not a map": ("control", encode_preface() + encode_frame(Kind.HELLO, b"\xc1")),
    "a hello without a node": (
        "control",
        encode_preface() + encode_frame(Kind.HELLO, msgpack.packb({"cluster": "laminar"})),
    ),
    "a hello of wrong types": (
        "control",
        encode_preface()
        + encode_frame(
            Kind.HELLO,
            msgpack.packb({"cluster": "laminar", "node": 5, "incarnation": True, "round": -1}),
        ),
    ),
    "a hello of nested arrays": (
        "control", encode_preface() + encode_frame(Kind.HELLO, b"\x91" * 4000)
    ),
    "half a preface": ("timeout", encode_preface()[:5]),
    "silence": ("timeout", b""),
    "half a hello": ("timeout", encode_preface() + hello()[:-1]),
}  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("name", BAD_HANDSHAKES)
@limited
async def test_invalid_handshake_is_rejected(name):
    reason, sent = BAD_HANDSHAKES[name]
    async with receiver_with_healthy_peer() as receiver:
        if reason == "timeout":
            shorten_handshake_timeout(receiver)
        client = await Raw.dial(receiver.local_addr)
        await client.send(sent)
        await client.wait_closed()
        assert receiver.statistics().drops == {reason: 1}
        assert receiver.statistics().peers.keys() == {"a"}
        assert receiver.drain_available() == []


KEY, OTHER_KEY = b"0123456789abcdef", b"fedcba9876543210"

KEYLESS = {
    "no key": ("key", encode_preface() + hello()),
    "another key": ("key", encode_preface() + hello(keys=(OTHER_KEY,))),
    "the id of a connected peer": ("key", encode_preface() + hello("a", incarnation=2**63)),
    "the receiver's own id": ("identity", encode_preface() + hello("b", keys=(KEY,))),
    "another cluster": ("cluster", encode_preface() + hello(cluster="prod", keys=(KEY,))),
    "data behind the hello": ("order", encode_preface() + hello(keys=(KEY,)) + opening("x")),
    "a proof before the challenge": (
        "order", encode_preface() + encode_frame(Kind.PROOF, bytes(32))
    ),
    "half a key id": (
        "control",
        encode_preface()
        + encode_frame(Kind.HELLO, hello(keys=(KEY,))[HEADER.size :].replace(
            b"\xc4\x08" + key_id(KEY), b"\xc4\x04" + key_id(KEY)[:4]
        )),
    ),
    "a key, and then silence": ("timeout", encode_preface() + hello(keys=(KEY,))),
}  # fmt: skip


@pytest.mark.parametrize("name", KEYLESS)
@limited
async def test_client_without_the_key_is_rejected(name):
    reason, sent = KEYLESS[name]
    async with receiver_with_healthy_peer(keys=(KEY,), encryption=False) as receiver:
        if reason == "timeout":
            shorten_handshake_timeout(receiver)
        client = await Raw.dial(receiver.local_addr)
        await client.send(sent)
        await client.wait_closed()
        assert receiver.statistics().drops == {reason: 1}
        assert receiver.statistics().peers.keys() == {"a"}


@limited
async def test_key_offered_to_a_keyless_receiver_is_rejected():
    async with receiver_with_healthy_peer(allow_unauthenticated=True) as receiver:
        client = await Raw.dial(receiver.local_addr)
        await client.send(encode_preface(), hello(keys=(KEY,)))
        (close,) = await client.frames()
        assert "this node has none" in control.decode_close(close.body_bytes()).reason
        await client.wait_closed()
        assert receiver.statistics().drops == {"key": 1}


@pytest.mark.parametrize("keys", [(), (KEY,)], ids=["default", "keyed"])
@limited
async def test_slow_handshake_does_not_extend_the_timeout(keys):
    """Each byte is progress, but the timeout covers the whole handshake."""
    async with receiver_with_healthy_peer(keys=keys, encryption=False) as receiver:
        shorten_handshake_timeout(receiver)
        client = await Raw.dial(receiver.local_addr)
        with suppress(StreamError):
            for byte in encode_preface() + hello(keys=keys)[:-1]:
                await client.send(bytes([byte]))
                await anyio.sleep(0.01)  # the slowness under test
        await client.wait_closed()
        assert receiver.statistics().drops == {"timeout": 1}


@limited
async def test_connections_above_the_limit_are_closed_immediately():
    async with receiver_with_healthy_peer(connections_max=2) as receiver:
        second = await Raw.connect(receiver.local_addr, "second", channel=None)
        third = await Raw.dial(receiver.local_addr)
        await third.wait_closed()
        assert receiver.statistics().drops == {"connections": 1}
        await second.send(encode_frame(Kind.CLOSE, control.encode_close(Close("bye"))))
        await second.wait_closed()
        await Raw.connect(receiver.local_addr, "third", channel=None)
        assert receiver.statistics().drops == {"connections": 1}


@limited
async def test_connections_above_the_rate_limit_are_closed_immediately():
    async with receiver_with_healthy_peer(handshakes_per_s=5.0) as receiver:
        for _ in range(20):
            client = await Raw.dial(receiver.local_addr)
            client.stream.close()
        await eventually(lambda: sum(receiver.statistics().drops.values()) == 20)
        drops = receiver.statistics().drops
        assert drops["handshake"] + drops["rate"] == 20
        assert 4 <= drops["handshake"] <= 14  # one of the first five is the healthy peer


@limited
async def test_disconnect_during_the_handshake_is_counted():
    async with receiver_with_healthy_peer() as receiver:
        for sent in (b"", encode_preface()[:3], encode_preface() + hello()[:20]):
            client = await Raw.dial(receiver.local_addr)
            await client.send(sent)
            await client.stream.send_eof()
            await client.wait_closed()
        assert receiver.statistics().drops == {"handshake": 3}


@limited
async def test_rejected_hello_does_not_affect_the_peer_it_names():
    async with receiver_with_healthy_peer(allow_unauthenticated=True) as receiver:
        for how in ({"round": 0, "incarnation": 2**63}, {"incarnation": 1}, {"cluster": "prod"}):
            evil = await Raw.dial(receiver.local_addr)
            await evil.send(encode_preface(), hello("a", **how))
            await evil.wait_closed()
        assert receiver.statistics().drops == {"control": 1, "incarnation": 1, "cluster": 1}
        peer = receiver.statistics().peers["a"]
        assert (peer.alive, peer.connections, peer.channels["honest"].frames) == (True, 1, 1)


@limited
async def test_rejected_peer_receives_the_reason():
    async with receiver_with_healthy_peer() as receiver:
        client = await Raw.dial(receiver.local_addr)
        await client.send(encode_preface(), hello(cluster="prod"))
        (close,) = await client.frames()
        assert close.kind == Kind.CLOSE
        assert "cluster is not 'prod'" in control.decode_close(close.body_bytes()).reason
        client.stream.close()
        evil = await Raw.connect(receiver.local_addr)
        await evil.send(data_header(1, sequence=2) + b"x")
        (close,) = await evil.frames()
        assert "frame 2 follows frame 0" in control.decode_close(close.body_bytes()).reason
