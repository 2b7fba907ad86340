"""Probing receivers: replies, failures, and no effect on sessions."""

import random
import socket

import anyio
import anyio.to_thread
import pytest

from laminar.config import ShuffleConfig
from laminar.errors import ConfigError, ProtocolError, StreamError
from laminar.model import NodeId
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.wire.credentials import Credentials
from laminar.wire.frames import CONTROL_BODY_BYTES_MAX
from laminar.wire.messages import Data
from laminar.wire.probe import Prober
from tests.wiring import QUICK, free_addr, limited, numbered, silent_listener

KEY, OTHER = bytes(32), bytes(range(32))


def prober(node="doctor", cluster="laminar", timeout_s=5.0, **settings):
    return Prober(NodeId(node), cluster, Credentials(ShuffleConfig(**settings), None), timeout_s)


def receiver(**settings):
    return ShuffleReceiver.bind("b", "127.0.0.1:0", config=ShuffleConfig(**settings))


async def refusal(addr, **settings):
    """Why a probe failed."""
    with pytest.raises((ProtocolError, StreamError, ConfigError)) as raised:
        await prober(**settings).probe(addr)
    return raised.value


@limited
@pytest.mark.parametrize("size", [0, 3, 3 * CONTROL_BODY_BYTES_MAX])
@pytest.mark.parametrize("keys", [(), (OTHER, KEY)])
async def test_probe_returns_the_receivers_status(size, keys):
    async with receiver(keys=keys) as b:
        status = random.Random(size).randbytes(size)
        b.acceptor.status = lambda: status
        assert await prober(keys=keys[1:]).probe(b.local_addr) == ("b", status)
        assert await prober("b", keys=keys[1:]).probe(b.local_addr) == ("b", status)
        assert (b.statistics().peers, b.statistics().drops) == ({}, {})


@limited
@pytest.mark.parametrize(
    ("own", "theirs", "reason", "message"),
    [
        ({"cluster": "other"}, {}, "cluster", "this node's cluster is not 'other'"),
        ({"keys": (KEY,)}, {"keys": (OTHER,)}, "key", "has no matching key"),
        ({"keys": (KEY,), "encryption": False}, {}, "key", "offers no matching key"),
        ({}, {"keys": (OTHER,)}, "tls", "this node encrypts"),
        ({"allow_unauthenticated": True}, {}, "key", "offers no key, but this node requires one"),
        ({}, {"allow_unauthenticated": True}, "key", "doctor requires a key, but this node has no"),
    ],
)
async def test_refusal_keeps_its_reason_and_detail(own, theirs, reason, message):
    async with receiver(**theirs) as b:
        error = await refusal(b.local_addr, **own)
    assert error.reason == reason
    assert message in error.detail


@limited
async def test_refused_connection_is_reported():
    assert "cannot connect" in str(await refusal(free_addr()))


@limited
async def test_silent_listener_times_out():
    with silent_listener() as addr:
        assert (await refusal(addr, timeout_s=0.05)).reason == "timeout"


@limited
@pytest.mark.parametrize(
    ("reply", "reason"), [(b"HTTP/1.1 400 Bad Request\r\n\r\n", "magic"), (b"", "hangup")]
)
async def test_foreign_server_is_reported(reply, reason):
    with socket.create_server(("127.0.0.1", 0)) as server:

        def answer():
            stream, _ = server.accept()
            with stream:
                stream.recv(4096)
                stream.sendall(reply)

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(anyio.to_thread.run_sync, answer)
            error = await refusal(f"127.0.0.1:{server.getsockname()[1]}")
    assert error.reason == reason


@limited
async def test_no_session_of_the_same_node_is_disturbed():
    async with (
        ShuffleReceiver.bind("b", "127.0.0.1:0", config=QUICK) as b,
        ShuffleSender("a", config=QUICK) as a,
    ):
        a.register_peer("b", b.local_addr)
        await a.send_to("b", Data(numbered(0, 1)))
        await b.recv()
        assert (await prober("a").probe(b.local_addr))[0] == "b"
        await a.send_to("b", Data(numbered(1, 1)))
        await b.recv()
        assert a.statistics().peers["b"].connections == 1
