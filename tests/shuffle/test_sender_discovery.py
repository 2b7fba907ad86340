"""Peer discovery by the sender, and how connection failures are reported."""

# Blocks nest here, and what raises is often a whole block.
# ruff: noqa: PT012

from dataclasses import replace

import pytest

from laminar.cluster.kv import SHUFFLE_ADDR_KEY
from laminar.cluster.memory import InMemoryKv
from laminar.errors import (
    HandshakeRefusedError,
    KvRefusedError,
    KvUnavailableError,
    PeerLostError,
    PeerRestartedError,
    PeerUnreachableError,
    UnknownPeerError,
)
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.wire.messages import Data, End, Watermark
from tests.shuffle.endpoints import SHORT_RECONNECT
from tests.wiring import QUICK, Proxy, eventually, free_addr, limited, numbered, silent_listener


@limited
async def test_unknown_peer_is_an_error():
    async with ShuffleSender("a", kv=InMemoryKv("a"), config=QUICK) as sender:
        with pytest.raises(UnknownPeerError, match="register_peer"):
            await sender.send_to("b", End())
        with pytest.raises(UnknownPeerError):
            sender.try_send("b", End())
        with pytest.raises(UnknownPeerError):
            await sender.open_channel("b", "orders")
        await sender.flush()
        assert sender.statistics().peers == {}


@limited
async def test_kv_discovers_peers_and_overrides_registered_addresses():
    kvs = InMemoryKv.cluster(["a", "b"])
    async with ShuffleReceiver.bind("b", kv=kvs["b"], config=QUICK) as receiver:
        async with ShuffleSender("a", kv=kvs["a"], config=QUICK) as sender:
            await sender.send_to("b", Watermark(1))
            assert await receiver.recv() == ("a", Watermark(1))
        async with ShuffleSender("a", kv=kvs["a"], config=QUICK) as sender:
            sender.register_peer("b", free_addr())
            await sender.send_to("b", Watermark(2))
            await sender.flush()


class BrokenKv(InMemoryKv):
    """Raises ``error``, if set, instead of returning an address."""

    error: Exception | None = None
    reads = 0

    async def read_from(self, node, key):
        self.reads += 1
        if self.error is not None:
            raise self.error
        return await super().read_from(node, key)


@limited
async def test_session_survives_kv_errors_during_a_reconnect():
    kvs = BrokenKv.cluster(["a", "b"])
    async with ShuffleReceiver.bind("b", kv=kvs["b"], config=QUICK) as receiver:
        proxy = Proxy(receiver.local_addr)
        async with proxy.running(), ShuffleSender("a", kv=kvs["a"], config=QUICK) as sender:
            await kvs["b"].write(SHUFFLE_ADDR_KEY, proxy.addr)
            await sender.send_to("b", Watermark(1))
            await sender.flush()
            for error in (KvUnavailableError("out"), KvRefusedError(7, "no"), OSError("a bug")):
                kvs["a"].error = error
                reads = kvs["a"].reads
                proxy.cut()
                await sender.send_to("b", Watermark(2))
                await eventually(lambda: kvs["a"].reads > reads + 2)  # noqa: B023
                kvs["a"].error = None
                await sender.flush()
            assert [m.timestamp for _, m in receiver.drain_available()] == [1, 2, 2, 2]


@limited
async def test_internal_error_affects_only_one_peer(monkeypatch, caplog):
    """It is raised to the users of that peer, and logged."""
    async with (
        ShuffleReceiver.bind("b", config=QUICK) as b,
        ShuffleReceiver.bind("c", config=QUICK) as c,
        ShuffleSender("a", config=QUICK) as sender,
    ):
        for receiver in (b, c):
            sender.register_peer(receiver.local_id, receiver.local_addr)
            await sender.send_to(receiver.local_id, Watermark(1))
        await sender.flush()
        with monkeypatch.context() as patch:
            patch.setattr(sender._links["c"].session, "take", lambda _: 1 / 0)
            await sender.send_to("c", Watermark(2))
            with pytest.raises(PeerLostError, match="division by zero"):
                await sender.flush()
        assert "Traceback" in caplog.text
        for peer in "bc":
            await sender.send_to(peer, Watermark(3))
        assert [(await b.recv())[1].timestamp for _ in range(2)] == [1, 3]
        assert await c.recv() == ("a", Watermark(1))
        with pytest.raises(PeerLostError):
            await c.recv()
        assert await c.recv() == ("a", Watermark(3))


@pytest.mark.parametrize("addr", ["nowhere", "worker\N{EN DASH}3:4000"])
@limited
async def test_invalid_address_in_the_kv_affects_only_its_peer(addr):
    kvs = InMemoryKv.cluster(["a", "b", "c"])
    await kvs["c"].write(SHUFFLE_ADDR_KEY, addr)
    async with ShuffleReceiver.bind("b", kv=kvs["b"], config=QUICK) as receiver:
        async with ShuffleSender("a", kv=kvs["a"], config=SHORT_RECONNECT) as sender:
            with pytest.raises(PeerUnreachableError, match=addr):
                await sender.send_to("c", Watermark(1))
                await sender.flush()
            await sender.send_to("b", Watermark(2))
            await sender.flush()
        assert await receiver.recv() == ("a", Watermark(2))


@limited
async def test_unreachable_peer_is_reported_once_and_redialled():
    addr = free_addr()
    async with ShuffleSender("a", config=SHORT_RECONNECT) as sender:
        sender.register_peer("b", addr)
        await sender.send_to("b", Watermark(1))
        with pytest.raises(
            PeerUnreachableError, match=r"peer b is unreachable after 0\.1 s"
        ) as caught:
            await sender.flush()
        assert caught.value.peer == "b"
        assert not sender.is_alive("b")
        async with ShuffleReceiver.bind("b", addr, config=QUICK) as receiver:
            await sender.send_to("b", Watermark(2))
            await sender.flush()
            assert sender.is_alive("b")
            assert receiver.drain_available() == [("a", Watermark(2))]


@limited
async def test_unobserved_failure_is_raised_by_the_next_call():
    async with ShuffleSender("a", config=SHORT_RECONNECT) as sender:
        sender.register_peer("b", free_addr())
        sender.try_send("b", Watermark(1))
        await sender.wait_dead("b")
        with pytest.raises(PeerUnreachableError):
            await sender.send_to("b", Watermark(2))
        await sender.send_to("b", Watermark(3))  # reported once
        with pytest.raises(PeerUnreachableError):
            await sender.flush()


@limited
async def test_loss_is_reported_once_to_each_affected_channel_only():
    """Several operators share one sender, and each needs its own report."""
    async with ShuffleSender("a", config=QUICK) as sender:
        async with (
            ShuffleReceiver.bind("b", config=QUICK) as receiver,
            Proxy(receiver.local_addr).running() as proxy,  # exits first, so no Close arrives
        ):
            sender.register_peer("b", proxy.addr)
            idle = receiver.channel("idle")
            for channel in ("red", "blue", "idle"):
                await sender.send_to("b", Watermark(1, channel))
            await sender.flush()
            await idle.recv()
            await eventually(lambda: not sender._links["b"].session.channels["idle"].used)
        async with ShuffleReceiver.bind("b", config=QUICK) as receiver:
            sender.register_peer("b", receiver.local_addr)
            await sender.wait_dead("b")
            # The fast path is immediately open to unaffected channels.
            assert sender._links["b"].session.offer(Watermark(2, "idle"))
            for channel in ("red", "blue"):
                with pytest.raises(PeerRestartedError):
                    await sender.send_to("b", Watermark(2, channel))
            for channel in ("red", "blue", "idle", "new"):
                sender.try_send("b", Watermark(3, channel))
            await sender.flush()
            got = {message for _, message in receiver.drain_available()}
            expected = {Watermark(3, channel) for channel in ("red", "blue", "idle", "new")}
            assert got == {Watermark(2, "idle"), *expected}


@limited
async def test_unresponsive_peer_times_out_as_unreachable():
    config = replace(SHORT_RECONNECT, dial_timeout_s=0.2, busy_timeout_s=0.3)
    with silent_listener() as addr:
        async with ShuffleSender("a", config=config) as sender:
            sender.register_peer("b", addr)
            await sender.send_to("b", Watermark(1))
            with pytest.raises(PeerUnreachableError):
                await sender.flush()


@limited
async def test_refused_handshake_reports_the_reason():
    async with ShuffleReceiver.bind("b", config=replace(QUICK, cluster="other")) as receiver:
        async with ShuffleSender("a", config=QUICK) as sender:
            sender.register_peer("b", receiver.local_addr)
            await sender.send_to("b", Watermark(1))
            with pytest.raises(HandshakeRefusedError, match="cluster is not 'laminar'"):
                await sender.flush()
        assert receiver.statistics().drops == {"cluster": 1}


@limited
async def test_other_node_at_the_address_is_not_mistaken_for_the_peer():
    async with ShuffleReceiver.bind("c", config=QUICK) as receiver:
        async with ShuffleSender("a", config=SHORT_RECONNECT) as sender:
            sender.register_peer("b", receiver.local_addr)
            await sender.send_to("b", Watermark(1))
            with pytest.raises(PeerUnreachableError, match="expected peer b, found c"):
                await sender.flush()
        assert receiver.drain_available() == []


@limited
async def test_undialable_peer_is_listed_until_it_accepts():
    addr = free_addr()
    async with ShuffleSender("a", config=QUICK) as sender:
        for peer in ("b", "idle"):
            sender.register_peer(peer, addr)
        assert sender.dialled_in_vain() == []
        await sender.send_to("b", Data(numbered(0, 1)))
        await eventually(lambda: sender.dialled_in_vain() == ["b"])
        async with ShuffleReceiver.bind("b", addr, config=QUICK) as receiver:
            await receiver.recv()
            assert sender.dialled_in_vain() == []
