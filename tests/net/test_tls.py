"""Streams inside TLS 1.3: whole, in order, never torn, and mutually authenticated."""

# Blocks nest here, and what raises is often a whole block.
# ruff: noqa: PT012

import datetime
import os
import random
import ssl
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from dataclasses import replace
from types import SimpleNamespace

import anyio
import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar.errors import StreamBrokenError, StreamClosedError, StreamError, StreamUntrustedError
from laminar.model import node_uri
from laminar.net import records
from laminar.net.certificates import Certificates
from laminar.net.records import KEY_BYTES, RecordEncryptor
from laminar.net.stream import receive_exactly
from laminar.net.tcp import TcpNetwork
from laminar.net.tls import RECORD_BYTES, TlsNetwork, TlsSettings, TlsStream, _pieces, certified
from laminar.testing.certificates import Authority
from tests.wiring import KIB, MIB, limited, silent_listener

EDGE_SIZES = [0, 1, 100, RECORD_BYTES - 1, RECORD_BYTES, RECORD_BYTES + 1, 256 * KIB, 256 * KIB + 1]


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("certificates")


@pytest.fixture(scope="module")
def authority(folder):
    return Authority(folder)


@pytest.fixture(scope="module", params=[True, False], ids=["large records", "TLS only"])
def client_tls(authority, request):
    return replace(authority.certify("a"), large_records=request.param)


@pytest.fixture(scope="module")
def server_tls(authority):
    return authority.certify("b")


class TamperingNetwork:
    """TCP whose received bytes pass through ``tamper``, in chunks of at most ``chunk``."""

    def __init__(self, tamper=lambda data: data, chunk=MIB) -> None:
        self.tamper = tamper
        self.chunk = chunk
        self.streams = []
        self._tcp = TcpNetwork()

    async def connect(self, addr):
        return self._wrap(await self._tcp.connect(addr))

    async def listen(self, addr):
        return await self._tcp.listen(addr)

    def _wrap(self, stream):
        self.streams.append(_TamperedStream(stream, self))
        return self.streams[-1]


class _TamperedStream:
    def __init__(self, stream, network) -> None:
        self._stream, self._network = stream, network
        self.send_vectored, self.send_eof = stream.send_vectored, stream.send_eof
        self.closed = False

    async def receive_into(self, buffer):
        count = await self._stream.receive_into(buffer[: self._network.chunk])
        buffer[:count] = self._network.tamper(bytes(buffer[:count]))
        return count

    def close(self):
        self.closed = True
        self._stream.close()


def over_tls(config, network=None):
    return TlsNetwork(network or TcpNetwork(), TlsSettings(Certificates(config)))


@asynccontextmanager
async def connected(client_tls, server_tls, network=None):
    """The end that connects, and the one that accepts, after the handshake."""
    with closing(await over_tls(server_tls).listen("127.0.0.1:0")) as listener:
        ends = []

        async def accept():
            ends.append(await listener.accept())
            await ends[0].handshake()

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(accept)
            near = await over_tls(client_tls, network).connect(listener.local_addr)
            await near.handshake()
    with closing(near), closing(ends[0]):
        yield near, ends[0]


async def refused(connect, accept_as):
    """How a connection fails, at the end that connects and at the one that accepts."""
    with closing(await accept_as.listen("127.0.0.1:0")) as listener:
        errors = []

        async def attempt(action):
            try:
                await action()
            except StreamError as error:
                errors.append(error)

        async def accept():
            with closing(await listener.accept()) as stream:
                await stream.handshake()
                await stream.receive_into(memoryview(bytearray(1)))

        async def dial():
            with closing(await connect(listener.local_addr)) as stream:
                await stream.send_vectored([b"x"])
                await stream.receive_into(memoryview(bytearray(1)))

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(attempt, accept)
            tasks.start_soon(attempt, dial)
        return errors


# -- bytes ------------------------------------------------------------------------------------


@given(st.lists(st.one_of(st.sampled_from(EDGE_SIZES), st.integers(0, 3 * RECORD_BYTES))))
def test_buffers_are_coalesced_into_few_pieces(sizes):
    buffers = [bytes([number % 256]) * size for number, size in enumerate(sizes)]
    pieces = list(_pieces(buffers))
    assert b"".join(pieces) == b"".join(buffers)
    assert len(pieces) <= 1 + 2 * sum(sizes) // RECORD_BYTES


@pytest.mark.parametrize("chunk", [1, 1000, MIB])
@limited
async def test_what_is_sent_arrives_in_order_whatever_the_sizes(client_tls, server_tls, chunk):
    rng = random.Random(chunk)
    sizes = EDGE_SIZES if chunk > 1 else [0, 1, 100, 5000]
    pieces = [rng.randbytes(size) for size in sizes]
    expected = b"".join(pieces)
    given = [pa.py_buffer(p) if n % 2 else memoryview(p) for n, p in enumerate(pieces)]
    async with connected(client_tls, server_tls, TamperingNetwork(chunk=chunk)) as (near, far):
        received = b""

        async def receive():
            nonlocal received
            buffer = memoryview(bytearray(40 * KIB))
            while len(received) < len(expected):
                count = await near.receive_into(buffer[: rng.randrange(1, len(buffer))])
                received += bytes(buffer[:count])

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(receive)
            await far.send_vectored(given)
        assert received == expected


@limited
async def test_both_directions_flow_at_once(client_tls, server_tls):
    """Far more than the kernel holds, so that each side must receive in order to send."""
    there, back = os.urandom(12 * MIB), os.urandom(12 * MIB)
    async with connected(client_tls, server_tls) as (near, far):
        arrived = {}

        async def receive(name, stream):
            arrived[name] = await receive_exactly(stream, 12 * MIB)

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(near.send_vectored, [there])
            tasks.start_soon(far.send_vectored, [back])
            tasks.start_soon(receive, "there", far)
            tasks.start_soon(receive, "back", near)
        assert arrived == {"there": there, "back": back}


@limited
async def test_plaintext_is_not_on_the_wire(client_tls, server_tls):
    seen = []
    async with connected(
        client_tls, server_tls, TamperingNetwork(lambda data: seen.append(data) or data)
    ) as (a, b):
        await b.send_vectored([b"a very secret secret" * 100])
        await receive_exactly(a, 2000)
    assert b"secret" not in b"".join(seen)


@limited
async def test_half_close_leaves_the_other_direction_open(client_tls, server_tls):
    async with connected(client_tls, server_tls) as (near, far):
        await far.send_vectored([b"not read yet" * 1000])
        assert await receive_exactly(near, 12) == b"not read yet"  # and more is buffered already
        await near.send_vectored([b"last words"])
        await near.send_eof()
        assert await receive_exactly(far, 10) == b"last words"
        assert await far.receive_into(memoryview(bytearray(1))) == 0
        assert await far.receive_into(memoryview(bytearray(1))) == 0
        await far.send_vectored([b"heard"])
        assert await receive_exactly(near, 12 * 999) == b"not read yet" * 999
        assert await receive_exactly(near, 5) == b"heard"
        await far.send_eof()
        assert await near.receive_into(memoryview(bytearray(1))) == 0


@limited
async def test_eof_without_close_notify_is_a_broken_stream(client_tls, server_tls):
    """It may be a truncation attack."""
    network = TamperingNetwork()
    async with connected(client_tls, server_tls, network) as (near, far):
        await near.send_vectored([b"hello"])
        assert await receive_exactly(far, 5) == b"hello"
        await network.streams[0].send_eof()
        with pytest.raises(StreamBrokenError, match=r"without (a TLS close_notify|its last enc)"):
            await far.receive_into(memoryview(bytearray(1)))


@limited
async def test_a_flipped_bit_is_noticed(client_tls, server_tls):
    network = TamperingNetwork()
    async with connected(client_tls, server_tls, network) as (near, far):
        await far.send_vectored([b"intact"])
        assert await receive_exactly(near, 6) == b"intact"
        network.tamper = lambda data: data[:-1] + bytes([data[-1] ^ 1])
        await far.send_vectored([b"hello"])
        with pytest.raises(StreamBrokenError, match=r"cannot decrypt a (TLS )?record"):
            await near.receive_into(memoryview(bytearray(5)))
        assert network.streams[0].closed


@limited
async def test_a_cancelled_send_leaves_no_torn_record(client_tls, server_tls):
    async with connected(client_tls, server_tls) as (near, far):
        with anyio.move_on_after(0.05) as scope:
            await near.send_vectored([bytes(64 * MIB)])  # the peer does not read
        assert scope.cancelled_caught
        with pytest.raises(StreamClosedError):
            await near.send_vectored([b"x"])
        buffer = memoryview(bytearray(MIB))
        with pytest.raises(StreamError):
            while await far.receive_into(buffer):
                assert not any(buffer[:16])


@limited
async def test_a_cancelled_receive_loses_nothing(client_tls, server_tls):
    async with connected(client_tls, server_tls) as (near, far):
        for number in range(20):
            with anyio.move_on_after(0):
                await far.receive_into(memoryview(bytearray(1)))
            await near.send_vectored([bytes([number])])
            assert await receive_exactly(far, 1) == bytes([number])


@limited
async def test_closing_ends_a_pending_receive(client_tls, server_tls):
    async with connected(client_tls, server_tls) as (near, _far):
        async with anyio.create_task_group() as tasks:

            async def receive():
                with pytest.raises(StreamClosedError):
                    await near.receive_into(memoryview(bytearray(1)))

            tasks.start_soon(receive)
            await anyio.lowlevel.checkpoint()
            near.close()
            near.close()
        with pytest.raises(StreamClosedError):
            await near.send_vectored([b"x"])


# -- the handshake ----------------------------------------------------------------------------


@limited
async def test_handshake_certifies_both_peers(client_tls, server_tls):
    async with connected(client_tls, server_tls) as (near, far):
        assert await certified(near) == {node_uri("laminar", "b")}
        assert await certified(far) == {node_uri("laminar", "a")}
        assert near._tls.version() == "TLSv1.3"
        assert not far._tls.session_reused


@pytest.mark.parametrize("server_offers", [True, False])
@limited
async def test_large_records_need_both_sides(client_tls, server_tls, server_offers):
    seen, server_tls = [], replace(server_tls, large_records=server_offers)
    network = TamperingNetwork(lambda data: seen.append(data) or data)
    async with connected(client_tls, server_tls, network) as (near, far):
        await far.send_vectored([b"x" * 1000])
        assert await receive_exactly(near, 1000) == b"x" * 1000
    wire = b"".join(seen)
    while wire[:3] in (b"\x14\3\3", b"\x16\3\3", b"\x17\3\3"):  # the types of TLS records
        wire = wire[5 + int.from_bytes(wire[3:5]) :]
    assert len(wire) == (1020 if server_offers and client_tls.large_records else 0)


@limited
async def test_each_connection_and_direction_has_a_secret_key(authority, server_tls, monkeypatch):
    keys, seen = [], []
    monkeypatch.setattr(
        records, "RecordEncryptor", lambda key: keys.append(key) or RecordEncryptor(key)
    )
    for _ in range(2):
        network = TamperingNetwork(lambda data: seen.append(data) or data)
        async with connected(authority.certify("a"), server_tls, network) as (near, far):
            await far.send_vectored([b"x"])
            assert await receive_exactly(near, 1) == b"x"
    assert [len(key) for key in set(keys)] == [KEY_BYTES] * 4
    assert not any(key in b"".join(seen) for key in keys)


@limited
async def test_records_that_arrive_together_with_their_key_are_read(authority, server_tls):
    """They are left in the buffer from which OpenSSL has read the key."""
    async with connected(authority.certify("a"), server_tls) as (near, far):
        await far.send_vectored([b"x" * 30_000])
        await far.send_eof()
        assert await receive_exactly(near, 30_000) == b"x" * 30_000
        assert await near.receive_into(memoryview(bytearray(1))) == 0


@limited
async def test_a_plain_stream_certifies_nothing():
    with (
        closing(await TcpNetwork().listen("127.0.0.1:0")) as listener,
        closing(await TcpNetwork().connect(listener.local_addr)) as stream,
    ):
        assert await certified(stream) is None


@limited
async def test_the_first_call_makes_the_handshake(client_tls, server_tls):
    """Whichever it is, and if both tasks of a driver begin at once."""
    with closing(await over_tls(server_tls).listen("127.0.0.1:0")) as listener:
        async with anyio.create_task_group() as tasks:

            async def serve():
                with closing(await listener.accept()) as stream:
                    async with anyio.create_task_group() as both:
                        both.start_soon(stream.send_vectored, [b"hello"])
                        assert await receive_exactly(stream, 5) == b"olleh"

            tasks.start_soon(serve)
            with closing(await over_tls(client_tls).connect(listener.local_addr)) as near:
                assert await receive_exactly(near, 5) == b"hello"
                await near.send_vectored([b"olleh"])


@limited
async def test_accept_does_not_wait_for_the_handshake(client_tls, server_tls):
    with (
        closing(await over_tls(server_tls).listen("127.0.0.1:0")) as listener,
        closing(await TcpNetwork().connect(listener.local_addr)),
        closing(await listener.accept()) as silent,
    ):
        with anyio.move_on_after(0.05) as scope:
            await silent.handshake()
        assert scope.cancelled_caught
        with pytest.raises(StreamClosedError):
            await silent.handshake()


@limited
async def test_the_caller_limits_the_time_for_the_handshake(client_tls):
    with silent_listener() as addr:
        stream = await over_tls(client_tls).connect(addr)
        with closing(stream), pytest.raises(TimeoutError), anyio.fail_after(0.05):
            await stream.handshake()


@limited
async def test_a_peer_that_speaks_no_tls_is_refused(client_tls, server_tls):
    async def hello(addr):
        stream = await TcpNetwork().connect(addr)
        await stream.send_vectored([b"LMNR\x01\x00\x01\x00" * 100])
        return stream

    errors = await refused(hello, over_tls(server_tls))
    (error,) = (error for error in errors if isinstance(error, StreamUntrustedError))
    assert error.reason == "tls"
    assert "the same keys, encryption and tls settings" in str(error)

    with closing(await TcpNetwork().listen("127.0.0.1:0")) as listener:
        async with anyio.create_task_group() as tasks:

            async def serve_http():
                with closing(await listener.accept()) as stream, suppress(StreamError):
                    await stream.send_vectored([b"HTTP/1.1 400 Bad Request\r\n\r\n"])
                    await stream.receive_into(memoryview(bytearray(KIB)))

            tasks.start_soon(serve_http)
            near = await over_tls(client_tls).connect(listener.local_addr)
            with (
                closing(near),
                pytest.raises(StreamUntrustedError, match="encryption and tls"),
            ):
                await near.handshake()


@limited
async def test_client_of_an_unknown_authority_is_refused(tmp_path, client_tls, server_tls):
    untrusted = Authority(tmp_path, name="stranger").certify("a")
    trusting = replace(untrusted, ca=client_tls.ca)
    errors = await refused(
        over_tls(trusting).connect,
        over_tls(server_tls),
    )
    theirs = [error for error in errors if isinstance(error, StreamUntrustedError)]
    assert [error.reason for error in theirs] == ["certificate"]
    assert "see TlsConfig.ca" in str(theirs[0])
    ours = [error for error in errors if isinstance(error, StreamBrokenError)]
    assert len(ours) == 1
    assert "refused this side's certificate" in str(ours[0])


@limited
async def test_server_of_an_unknown_authority_is_refused(tmp_path, client_tls):
    untrusted = Authority(tmp_path, name="stranger").certify("b")
    errors = await refused(
        over_tls(client_tls).connect,
        over_tls(untrusted),
    )
    assert {type(error) for error in errors} == {StreamUntrustedError}
    assert {error.reason for error in errors} == {"certificate"}


@limited
async def test_an_expired_certificate_is_refused(authority, server_tls):
    expired = authority.certify("a", file="expired", lifetime=datetime.timedelta(hours=-1))
    errors = await refused(
        over_tls(expired).connect,
        over_tls(server_tls),
    )
    assert any(
        isinstance(error, StreamUntrustedError) and "expired" in str(error) for error in errors
    )


@pytest.mark.parametrize("defect", ["no certificate", "an older TLS"])
@limited
async def test_peer_without_a_certificate_or_tls_1_3_is_refused(server_tls, client_tls, defect):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_verify_locations(server_tls.ca)
    if defect == "an older TLS":
        context.load_cert_chain(client_tls.certificate, client_tls.key)
        context.maximum_version = ssl.TLSVersion.TLSv1_2

    async def connect(addr):
        source = SimpleNamespace(names_nodes=True, context=lambda server_side: context)
        stream = TlsStream(await TcpNetwork().connect(addr), TlsSettings(source), server_side=False)
        await stream.handshake()
        return stream

    errors = await refused(connect, over_tls(server_tls))
    reasons = {error.reason for error in errors if isinstance(error, StreamUntrustedError)}
    assert reasons == {"certificate" if defect == "no certificate" else "tls"}


@limited
async def test_certificates_change_without_a_restart(tmp_path):
    authority = Authority(tmp_path)
    client_tls = authority.certify("a")
    certificates = Certificates(client_tls)
    network = TlsNetwork(TcpNetwork(), TlsSettings(certificates))
    listening = over_tls(authority.certify("b"))
    with closing(await listening.listen("127.0.0.1:0")) as listener, ExitStack() as stack:

        async def connect():
            accepted = []

            async def accept():
                accepted.append(stack.enter_context(closing(await listener.accept())))
                await accepted[0].handshake()

            async with anyio.create_task_group() as tasks:
                tasks.start_soon(accept)
                near = stack.enter_context(closing(await network.connect(listener.local_addr)))
                await near.handshake()
            return near, accepted[0]

        old, far = await connect()
        authority.certify("renamed", file="a")
        assert await certified((await connect())[1]) == {node_uri("laminar", "renamed")}
        assert certificates.statistics().reloads == 1
        assert await certified(far) == {node_uri("laminar", "a")}
        await old.send_vectored([b"still here"])
        assert await receive_exactly(far, 10) == b"still here"
