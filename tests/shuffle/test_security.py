"""Nodes that authenticate each other, by key, by certificate or by both, over real sockets."""

# Blocks nest here, and what raises is often a whole block.
# ruff: noqa: PT012

import random
from contextlib import asynccontextmanager, closing
from dataclasses import replace

import anyio
import pytest

from laminar.errors import (
    ConfigError,
    HandshakeRefusedError,
    PeerUnreachableError,
    StreamClosedError,
    StreamError,
)
from laminar.net import records
from laminar.net.certificates import Certificates
from laminar.net.tcp import TcpNetwork
from laminar.net.tls import TlsNetwork, TlsSettings
from laminar.security.keyring import Keyring
from laminar.shuffle.receiver import ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender
from laminar.testing.certificates import Authority
from laminar.wire import control
from laminar.wire.frames import PREFACE, FrameDecoder, Kind, encode_frame, encode_preface
from laminar.wire.messages import Challenge, Data, End, Watermark, Welcome
from tests.wiring import (
    KIB,
    QUICK,
    Proxy,
    Raw,
    eventually,
    hello,
    limited,
    numbered,
    random_cuts,
    rows_of,
)

OLD, NEW = b"the old key that everybody has", b"the new key that some have already"
CLEAR = replace(QUICK, keys=(OLD,), encryption=False)
"""The handshake with a key, which a raw peer can read and write."""
SHORT_RECONNECT = replace(QUICK, reconnect_timeout_s=0.1)


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(params=["user", "key", "clear", "tls", "both"])
def secured(request, authority):
    """The settings of node ``a`` and of node ``b``."""
    keys = () if request.param in ("user", "tls") else (OLD,)
    tls = (None, None)
    if request.param in ("tls", "both"):
        tls = authority.certify("a"), authority.certify("b")
    encryption = request.param != "clear"
    return tuple(replace(QUICK, keys=keys, tls=files, encryption=encryption) for files in tls)


@asynccontextmanager
async def pair(mine, yours, **how):
    async with (
        ShuffleReceiver.bind("b", config=yours) as receiver,
        ShuffleSender("a", config=mine, **how) as sender,
    ):
        sender.register_peer("b", receiver.local_addr)
        yield sender, receiver


async def collected(receiver):
    rows = []
    while True:
        _, message = await receiver.recv()
        if isinstance(message, End):
            return rows
        rows += rows_of(message.batch)


# -- matching credentials ----------------------------------------------------------------------


@limited
async def test_authenticated_nodes_exchange_batches(secured):
    async with pair(*secured) as (sender, receiver):
        await sender.send_to("b", Data(numbered(0, 10, 10)))
        await sender.send_to("b", Data(numbered(10, 50_000, 10)))
        await sender.send_to("b", End())
        assert await collected(receiver) == list(range(50_010))
        assert receiver.statistics().drops == {}


@limited
@pytest.mark.slow
async def test_cut_connections_resume(secured):
    """In mid-record too: nothing is lost, repeated or reordered."""
    mine, yours = (replace(c, target_frame_bytes=16 * KIB, coalesce_bytes=1) for c in secured)
    async with ShuffleReceiver.bind("b", config=yours) as receiver:
        proxy = Proxy(receiver.local_addr, random_cuts(7, cuts=25, bytes_max=60 * KIB))
        async with proxy.running(), anyio.create_task_group() as tasks:

            async def send():
                async with ShuffleSender("a", config=mine) as sender:
                    sender.register_peer("b", proxy.addr)
                    for start in range(0, 2000, 10):
                        await sender.send_to("b", Data(numbered(start, 10, KIB)))
                    await sender.send_to("b", End())

            tasks.start_soon(send)
            assert await collected(receiver) == list(range(2000))
        assert proxy.cuts == 25


@pytest.mark.parametrize(
    ("mine", "yours"),
    [((OLD,), (OLD, NEW)), ((OLD, NEW), (NEW, OLD)), ((NEW, OLD), (OLD,)), ((NEW,), (NEW, OLD))],
)
@limited
async def test_key_rotation_needs_no_downtime(mine, yours):
    async with pair(replace(QUICK, keys=mine), replace(QUICK, keys=yours)) as (sender, receiver):
        await sender.send_to("b", End())
        assert (await receiver.recv())[1] == End()


@limited
async def test_shared_keyring_applies_to_the_next_connection():
    """A connection survives a key rotation; later connections need the new key."""
    mine, yours = Keyring([OLD]), Keyring([OLD])
    async with ShuffleReceiver.bind("b", config=QUICK, keyring=yours) as receiver:
        proxy = Proxy(receiver.local_addr)
        async with proxy.running(), ShuffleSender("a", config=QUICK, keyring=mine) as sender:
            sender.register_peer("b", proxy.addr)

            async def flush(cut):
                if cut:
                    proxy.cut()
                await sender.send_to("b", Watermark(1))
                await sender.flush()
                return sender.statistics().peers["b"].connections

            assert await flush(cut=False) == 1
            for keys in ((OLD, NEW), (NEW, OLD), (NEW,)):
                yours.replace(keys)  # the receiver is ahead of the sender for a while
                before = sender.statistics().peers["b"].connections
                if len(yours.keys) > 1:
                    assert await flush(cut=True) == before + 1
                mine.replace(keys)
                assert await flush(cut=True) > before
            assert await flush(cut=False) == sender.statistics().peers["b"].connections
            yours.replace([OLD])
            before = sender.statistics().peers["b"].connections
            assert await flush(cut=False) == before  # the open connection is unaffected
            assert receiver.statistics().drops == {}
            proxy.cut()
            await sender.send_to("b", Watermark(1))
            with pytest.raises(HandshakeRefusedError, match="no matching key"):
                await sender.flush()
            await eventually(lambda: receiver.statistics().drops == {"key": 1})


@limited
async def test_shared_keyring_overrides_the_configured_keys():
    config = replace(QUICK, keys=(OLD,))
    ring = Keyring([NEW])
    async with (
        ShuffleReceiver.bind("b", "0.0.0.0:0", config=config, keyring=ring) as receiver,
        ShuffleSender("a", config=replace(QUICK, keys=(NEW,))) as sender,
    ):
        assert not receiver.config.validates_values
        port = receiver.local_addr.rpartition(":")[2]
        sender.register_peer("b", f"127.0.0.1:{port}")
        await sender.send_to("b", End())
        assert (await receiver.recv())[1] == End()
    async with ShuffleReceiver.bind("b", "0.0.0.0:0", config=QUICK, keyring=ring) as receiver:
        assert not receiver.config.validates_values
    full = replace(QUICK, validate="full")
    assert ShuffleReceiver.bind("b", config=full, keyring=ring).config.validates_values


@limited
async def test_connections_survive_certificate_rotation(tmp_path):
    """All files are replaced, those of the authority too; the next connection uses them."""
    old = Authority(tmp_path)
    mine, yours = (replace(QUICK, tls=old.certify(node)) for node in "ab")
    async with ShuffleReceiver.bind("b", config=yours) as receiver:
        proxy = Proxy(receiver.local_addr)
        async with proxy.running(), ShuffleSender("a", config=mine) as sender:
            sender.register_peer("b", proxy.addr)
            await sender.send_to("b", Watermark(1))
            await sender.flush()
            new = Authority(tmp_path)
            new.certify("a")
            new.certify("b")
            await sender.send_to("b", Watermark(2))
            await sender.flush()
            assert receiver.statistics().certificates.reloads == 0
            proxy.cut()
            await sender.send_to("b", Watermark(3))
            await sender.flush()
            assert sender.statistics().peers["b"].connections == 2
            assert sender.statistics().certificates.reloads == 1
            assert receiver.statistics().certificates.reloads == 1
            assert len(receiver.drain_available()) == 3


def test_certificates_are_read_eagerly(tmp_path):
    tls = Authority(tmp_path).certify("a")
    broken = replace(QUICK, tls=replace(tls, ca=tmp_path / "nowhere.pem"))
    for make in (ShuffleSender, ShuffleReceiver.bind):
        with pytest.raises(ConfigError, match=r"nowhere\.pem"):
            make("a", config=broken)


@limited
async def test_nonces_come_from_the_injected_rng():
    """A seed decides the nonces, so that a simulated run can be repeated."""
    seen = []
    for _ in range(2):
        with closing(await TcpNetwork().listen("127.0.0.1:0")) as listener:
            config = replace(CLEAR, reconnect_timeout_s=0.1)
            sender = ShuffleSender("a", config=config, rng=random.Random(1), incarnation=1)
            with pytest.raises(PeerUnreachableError):
                async with sender:
                    sender.register_peer("b", listener.local_addr)
                    await sender.send_to("b", End())
                    stream = await listener.accept()
                    buffer = memoryview(bytearray(KIB))
                    seen.append(bytes(buffer[: await stream.receive_into(buffer)]))
                    listener.close()
                    stream.close()
                    await sender.flush()
    assert seen[0] == seen[1]


# -- mismatched credentials --------------------------------------------------------------------


OPEN = replace(QUICK, allow_unauthenticated=True)
KEYED = replace(QUICK, keys=(OLD,))
MISMATCHES = {
    "no key": (OPEN, CLEAR, "offers no key", "key"),
    "no key for a default receiver": (OPEN, QUICK, "allow_unauthenticated on both sides", "key"),
    "a key too many": (QUICK, OPEN, "this node has none", "key"),
    "another key": (replace(KEYED, keys=(NEW,)), KEYED, "no matching key", "key"),
    "another key in clear text": (replace(CLEAR, keys=(NEW,)), CLEAR, "no matching key", "key"),
    "the user's key": (QUICK, KEYED, "this node encrypts", "tls"),
    "no encryption": (CLEAR, KEYED, "this node encrypts", "tls"),
}


@pytest.mark.parametrize("name", MISMATCHES)
@limited
async def test_key_mismatch_is_reported(name):
    mine, yours, why, reason = MISMATCHES[name]
    async with pair(mine, yours) as (sender, receiver):
        await sender.send_to("b", Watermark(1))
        with pytest.raises(HandshakeRefusedError, match=why) as caught:
            await sender.flush()
        assert "the old key" not in str(caught.value)
        await eventually(lambda: receiver.statistics().drops == {reason: 1})
        assert receiver.statistics().peers == {}


async def unreachable(mine, yours, *, peer="b", bind="b", sender="a"):
    """The sender's error message, and the receiver's drop reasons."""
    async with ShuffleReceiver.bind(bind, config=yours) as receiver:
        with pytest.raises((PeerUnreachableError, HandshakeRefusedError)) as caught:
            async with ShuffleSender(sender, config=mine) as dialling:
                dialling.register_peer(peer, receiver.local_addr)
                await dialling.send_to(peer, Watermark(1))
                await dialling.flush()
        assert receiver.statistics().peers == {}
        return str(caught.value), set(receiver.statistics().drops)


@limited
async def test_tls_on_only_one_side_fails(authority):
    tls = replace(SHORT_RECONNECT, tls=authority.certify("a"))
    why, drops = await unreachable(tls, SHORT_RECONNECT)
    assert "the same keys, encryption and tls settings" in why
    assert drops == {"magic"}
    why, drops = await unreachable(SHORT_RECONNECT, tls)
    assert "this node encrypts" in why
    assert drops == {"tls"}


@limited
async def test_certificate_of_another_node_is_rejected(authority):
    mine = replace(SHORT_RECONNECT, tls=authority.certify("c"))
    yours = replace(SHORT_RECONNECT, tls=authority.certify("b"))
    why, drops = await unreachable(mine, yours)
    assert "the certificate of a lacks laminar://laminar/a" in why
    assert drops == {"certificate"}


@limited
async def test_sender_verifies_the_certificate_of_the_dialled_node(authority):
    """Another node has the address: it receives nothing, not even the Hello."""
    mine = replace(SHORT_RECONNECT, tls=authority.certify("a"))
    yours = replace(SHORT_RECONNECT, tls=authority.certify("b"))
    why, drops = await unreachable(mine, yours, bind="c", peer="c")
    assert "the certificate of c lacks laminar://laminar/c" in why
    assert drops == {"handshake"}


@limited
async def test_a_certificate_of_another_cluster_is_refused(tmp_path, authority):
    ours = Authority(tmp_path, cluster="prod")
    mine = replace(SHORT_RECONNECT, tls=ours.certify("a"))
    trusted = tmp_path / "both.pem"
    trusted.write_bytes(ours.path.read_bytes() + authority.path.read_bytes())
    mine = replace(mine, tls=replace(mine.tls, ca=str(trusted)))
    yours = replace(SHORT_RECONNECT, tls=replace(authority.certify("b"), ca=str(trusted)))
    why, drops = await unreachable(mine, yours)
    assert "the certificate of a lacks laminar://laminar/a" in why
    assert drops == {"certificate"}


@limited
async def test_certificate_from_an_untrusted_authority_is_rejected(tmp_path, authority):
    forged = replace(Authority(tmp_path).certify("a"), ca=authority.path)
    why, drops = await unreachable(
        replace(SHORT_RECONNECT, tls=forged), replace(SHORT_RECONNECT, tls=authority.certify("b"))
    )
    assert "refused this side's certificate" in why
    assert drops == {"certificate"}


# -- an impostor receiver ----------------------------------------------------------------------


WELCOME = control.encode(Welcome("b", 1, 1 << 20, 10, 1, {}))
CHALLENGE = control.encode(Challenge("b", bytes(32), bytes(8), bytes(32)))


@pytest.mark.parametrize(
    ("answer", "why"),
    [
        (encode_frame(Kind.WELCOME, WELCOME), "the receiver did not prove"),
        (encode_frame(Kind.CHALLENGE, CHALLENGE), "a key that was not offered"),
    ],
    ids=["no proof", "an unknown key"],
)
@limited
async def test_unauthenticated_receiver_gets_only_the_hello(answer, why):
    received = []

    async def impostor(listener):
        while True:
            try:
                stream = await listener.accept()
            except StreamClosedError:
                return
            with closing(stream):
                buffer = memoryview(bytearray(64 * KIB))
                try:
                    received.append(bytes(buffer[: await stream.receive_into(buffer)]))
                    await stream.send_vectored([encode_preface(), answer])
                    while count := await stream.receive_into(buffer):
                        received.append(bytes(buffer[:count]))
                except StreamError:
                    pass

    listener = await TcpNetwork().listen("127.0.0.1:0")
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(impostor, listener)
        with pytest.raises(PeerUnreachableError, match=why):
            async with ShuffleSender("a", config=replace(CLEAR, reconnect_timeout_s=0.1)) as sender:
                sender.register_peer("b", listener.local_addr)
                await sender.send_to("b", Data(numbered(0, 10)))
                await sender.flush()
        listener.close()
    for piece in received:
        decoder = FrameDecoder(lambda channel, length: None)
        decoder.buffer()[: len(piece) - PREFACE.size] = piece[PREFACE.size :]
        (frame,) = decoder.received(len(piece) - PREFACE.size)
        assert frame.kind == Kind.HELLO


# -- impostors and a live session --------------------------------------------------------------


@asynccontextmanager
async def live_session(mine, yours):
    """A session whose connection must survive what happens in the block."""
    async with pair(mine, yours) as (sender, receiver):
        await sender.send_to("b", Watermark(1))
        await sender.flush()
        yield receiver
        await sender.send_to("b", Watermark(2))
        await sender.flush()
        assert sender.statistics().peers["b"].connections == 1
        assert [message for _, message in receiver.drain_available()] == [
            Watermark(1),
            Watermark(2),
        ]


@pytest.mark.parametrize("keys", [(), (NEW,)], ids=["no key", "another key"])
@pytest.mark.parametrize("node", ["a", "b", "c"])
@limited
async def test_impostor_does_not_supersede_a_session(node, keys):
    """Not even with a newer incarnation or a later round of the node it impersonates."""
    config = CLEAR
    async with live_session(config, config) as receiver:
        impostor = await Raw.dial(receiver.local_addr)
        await impostor.send(encode_preface(), hello(node, incarnation=2**63, round=99, keys=keys))
        (close,) = await impostor.frames()
        assert close.kind == Kind.CLOSE
        await impostor.wait_closed()
        assert receiver.statistics().drops == {"identity" if node == "b" else "key": 1}


@pytest.mark.parametrize("proof", ["none", "zeros", "reflected"])
@limited
async def test_key_id_without_the_key_is_rejected(proof):
    config = CLEAR
    async with live_session(config, config) as receiver:
        impostor = await Raw.dial(receiver.local_addr)
        await impostor.send(encode_preface(), hello("a", incarnation=2**63, keys=(OLD,)))
        (frame,) = await impostor.frames()
        challenge = control.decode_challenge(frame.body_bytes())
        body = {
            "none": encode_frame(Kind.OPEN, control.encode_channel_name("x")),
            "zeros": encode_frame(Kind.PROOF, b"\x81\xa5proof\xc4\x20" + bytes(32)),
            "reflected": encode_frame(Kind.PROOF, b"\x81\xa5proof\xc4\x20" + challenge.proof),
        }
        await impostor.send(body[proof])
        await impostor.wait_closed()
        assert receiver.statistics().drops == {"order" if proof == "none" else "key": 1}


class Recorder:
    """A TCP network that records everything sent."""

    def __init__(self) -> None:
        self.sent = []
        self._tcp = TcpNetwork()

    async def connect(self, addr):
        stream = await self._tcp.connect(addr)
        send = stream.send_vectored

        async def send_vectored(buffers):
            self.sent.append(b"".join(bytes(buffer) for buffer in buffers))
            await send(buffers)

        stream.send_vectored = send_vectored
        return stream

    async def listen(self, addr):
        return await self._tcp.listen(addr)


@limited
async def test_replayed_handshake_is_rejected():
    config = CLEAR
    recorder = Recorder()
    async with pair(config, config, network=recorder) as (sender, receiver):
        await sender.send_to("b", Watermark(1))
        await sender.flush()
        greeting, proof, *_ = recorder.sent
        replayed = await Raw.dial(receiver.local_addr)
        await replayed.send(greeting)
        await replayed.frames()
        await replayed.send(proof)
        await replayed.wait_closed()
        assert receiver.statistics().drops == {"key": 1}
        await sender.send_to("b", Watermark(2))
        await sender.flush()
        assert sender.statistics().peers["b"].connections == 1


@limited
async def test_impostor_with_another_certificate_does_not_supersede_a_session(authority):
    mine, yours = (replace(QUICK, tls=authority.certify(node)) for node in "ab")
    async with live_session(mine, yours) as receiver:
        network = TlsNetwork(TcpNetwork(), TlsSettings(Certificates(authority.certify("evil"))))
        with closing(await network.connect(receiver.local_addr)) as stream:
            await stream.send_vectored([encode_preface(), hello("a", incarnation=2**63)])
            buffer = memoryview(bytearray(KIB))
            with pytest.raises(StreamError):
                while await stream.receive_into(buffer):
                    pass
        with closing(await network.connect(receiver.local_addr)) as stream:
            await stream.send_vectored([encode_preface(), hello("evil")])  # its own name is fine
            await eventually(lambda: "evil" in receiver.statistics().peers)
        assert receiver.statistics().drops == {"certificate": 1}


# -- binding to public addresses ---------------------------------------------------------------


@pytest.mark.parametrize("addr", ["0.0.0.0:0", "[::]:0"])
@limited
async def test_unauthenticated_wildcard_bind_is_rejected(addr):
    with pytest.raises(
        ConfigError, match=r"ShuffleConfig.keys or tls, or set allow_unauthenticated"
    ):
        async with ShuffleReceiver.bind("b", addr):
            pass


class PublicNetwork:
    """A network where names resolve to an address that others can reach."""

    closed = False
    local_addr = "192.0.2.7:4000"

    async def listen(self, addr):
        return self

    async def accept(self):
        await anyio.sleep_forever()

    def close(self):
        self.closed = True


@limited
async def test_host_name_is_checked_by_its_resolved_address():
    network = PublicNetwork()
    with pytest.raises(ConfigError, match=r"node7\.example:4000 allows other machines"):
        async with ShuffleReceiver.bind("b", "node7.example:4000", network=network):
            pass
    assert network.closed
    async with ShuffleReceiver.bind("b", "localhost:0"):
        pass


@limited
async def test_wildcard_bind_is_allowed_with_authentication_or_opt_in(authority):
    for how in (
        {"keys": (OLD,)},
        {"tls": authority.certify("b")},
        {"allow_unauthenticated": True},
    ):
        async with ShuffleReceiver.bind("b", "0.0.0.0:0", config=replace(QUICK, **how)):
            pass


@limited
async def test_large_frames_are_decrypted_into_place_with_one_call_each(authority, monkeypatch):
    sizes, decrypt = [], records.RecordDecryptor._decrypt
    monkeypatch.setattr(records, "SMALL_BYTES", 1 << 20)  # as on a connection that has carried much
    monkeypatch.setattr(
        records.RecordDecryptor,
        "_decrypt",
        lambda self, target: sizes.append((len(target), target.obj)) or decrypt(self, target),
    )
    configs = {name: replace(QUICK, tls=authority.certify(name)) for name in "ab"}
    batches = [numbered(50_000 * number, 50_000) for number in range(10)]
    async with (
        ShuffleReceiver.bind("b", config=configs["b"]) as receiver,
        ShuffleSender("a", config=configs["a"]) as sender,
    ):
        sender.register_peer("b", receiver.local_addr)
        for batch in batches:
            await sender.send_to("b", Data(batch))
        received = [(await receiver.recv())[1].batch for _ in batches]
    assert received == batches
    bodies = [body for size, body in sizes if size > 100_000]
    for batch, body in zip(received, bodies, strict=True):
        assert body.address < batch["row"].buffers()[1].address < body.address + body.size
