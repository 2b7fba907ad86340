"""Attempts, limits and errors of the HTTP client, without an etcd."""

import json
import random
import ssl
from contextlib import suppress
from itertools import count

import anyio
import httpx2
import pytest
from anyio.abc import SocketAttribute
from anyio.streams.tls import TLSStream

from laminar.cluster.etcd.client import EtcdClient
from laminar.cluster.etcd.messages import Response
from laminar.config import EtcdConfig
from laminar.errors import ConfigError, KvRefusedError, KvUnavailableError, ProtocolError
from laminar.testing.certificates import Authority
from laminar.testing.simulation import simulate
from tests.cluster.etcd.response_body import Body
from tests.wiring import TEST_LIMIT_S, limited

CONFIG = EtcdConfig(
    endpoints=("http://one:1", "http://two:2"),
    request_timeout_s=0.5,
    backoff_initial_s=0.001,
    backoff_max_s=0.002,
    response_bytes_max=100,
)


def client(*responses, requests=None):
    """A client with scripted responses; an exception is raised, and the last one repeats."""
    turn = count()

    def handle(request):
        if requests is not None:
            requests.append(request)
        scripted = responses[min(next(turn), len(responses) - 1)]
        if isinstance(scripted, Exception):
            raise scripted
        return scripted()

    return EtcdClient(CONFIG, lambda: httpx2.MockTransport(handle), random.Random(1))


def response(status, *chunks, then=None):
    """A factory of responses, called for every request."""
    return lambda: httpx2.Response(status, stream=Body(*chunks, then=then))


def good(**fields):
    return response(200, json.dumps(fields).encode())


@limited
async def test_the_request_is_json_to_the_gateway():
    requests = []
    async with client(good(more=True), requests=requests) as etcd:
        assert await etcd.call("kv/range", {"key": "eA=="}) == Response(more=True)
    (request,) = requests
    assert (request.method, str(request.url)) == ("POST", "http://one:1/v3/kv/range")
    assert json.loads(request.content) == {"key": "eA=="}


@limited
@pytest.mark.parametrize(
    "failure",
    [
        httpx2.ConnectError("refused"),
        httpx2.ReadTimeout("late"),
        response(200, b"{", then=httpx2.ReadError("reset")),
        response(503, b"a proxy's page"),
        response(503, b'{"error":"no leader","code":14}'),
        response(500, b"{}"),
        response(429, b'{"error":"too many requests","code":8}'),
    ],
)
async def test_transient_failure_is_retried_on_the_next_member(failure):
    requests = []
    async with client(failure, failure, good(more=True), requests=requests) as etcd:
        assert await etcd.call("kv/range", {}) == Response(more=True)
        assert etcd.counters.attempts_failed == 2
    assert [request.url.host for request in requests] == ["one", "two", "one"]


@limited
async def test_permanent_refusal_is_not_retried():
    refused = response(404, b'{"error":"no lease","code":5}')
    async with client(refused) as etcd:
        with pytest.raises(KvRefusedError, match="no lease") as failure:
            await etcd.call("kv/put", {})
    assert failure.value.code == 5


@limited
@pytest.mark.parametrize(
    "invalid",
    [
        response(200, b"no JSON"),
        response(404, b"not an etcd"),
        response(200, b"x" * 101),
        response(200, *[b"x" * 30] * 4),
    ],
)
async def test_invalid_response_is_a_protocol_error(invalid):
    async with client(invalid) as etcd:
        with pytest.raises(ProtocolError, match="etcd"):
            await etcd.call("kv/range", {})


@limited
async def test_timeout_reports_the_last_failure():
    async with client(httpx2.ConnectError("refused")) as etcd:
        with pytest.raises(KvUnavailableError, match=r"within 0.5 s.*ConnectError: refused"):
            await etcd.call("kv/range", {})


async def messages(*chunks, then=None):
    found = []
    async with (
        client(response(200, *chunks, then=then)) as etcd,
        etcd.stream("watch", {}, 1.0) as stream,
    ):
        async for message in stream:
            found.append(message.lease)
    return found


@limited
async def test_a_stream_is_cut_into_lines_wherever_it_is_split():
    text = b'{"ID":1}\n\n{"ID":2}\n{"ID":3}\n'
    for size in range(1, len(text) + 1):
        chunks = [text[start : start + size] for start in range(0, len(text), size)]
        assert await messages(*chunks) == [1, 2, 3]
    assert await messages(text + b'{"ID":4') == [1, 2, 3]


@limited
async def test_idle_stream_ends():
    assert await messages(b'{"ID":1}\n', then=httpx2.ReadTimeout("silence")) == [1]


@limited
async def test_a_stream_that_breaks_or_never_ends_its_line_raises():
    with pytest.raises(KvUnavailableError, match="http://one:1: ReadError: reset"):
        await messages(b'{"ID":1}\n', then=httpx2.ReadError("reset"))
    with pytest.raises(ProtocolError, match="exceeds 100 bytes"):
        await messages(*[b"x" * 40] * 4)
    with pytest.raises(ProtocolError, match="exceeds 100 bytes"):
        await messages(b"x" * 101 + b"\n")
    with pytest.raises(KvUnavailableError, match="leader"):
        await messages(b'{"error":{"grpc_code":14,"message":"no leader"}}\n')
    with pytest.raises(KvUnavailableError, match="leader"):
        await messages(b'{"ID":1}\n{"error":{"grpc_code":14,"message":"no leader"}}')
    with pytest.raises(KvRefusedError, match="forbidden"):
        await messages(b'{"error":{"grpc_code":7,"message":"forbidden"}}\n')


@limited
async def test_stream_can_be_closed_early():
    whole = response(200, b'{"ID":1}\n{"ID":2}\n', b'{"ID":3}\n')
    async with client(whole) as etcd, etcd.stream("watch", {}, 1.0) as stream:
        assert await anext(stream) == Response(lease=1)


@limited
async def test_untrusted_https_certificate_is_refused(tmp_path):
    """The server's certificate is not signed by a trusted authority."""
    files = Authority(tmp_path).certify("etcd")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(files.certificate, files.key)
    async with await anyio.create_tcp_listener(local_host="127.0.0.1") as listener:

        async def serve(stream):
            async with stream:
                with suppress(anyio.BrokenResourceError, ssl.SSLError):
                    await TLSStream.wrap(stream, ssl_context=tls)

        port = listener.extra(SocketAttribute.local_port)
        config = EtcdConfig(
            endpoints=(f"https://127.0.0.1:{port}",), request_timeout_s=TEST_LIMIT_S
        )
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(listener.serve, serve)
            async with EtcdClient(config, None, random.Random(1)) as etcd:
                with pytest.raises(KvUnavailableError, match="CERTIFICATE_VERIFY_FAILED"):
                    async with etcd.stream("watch", {}, TEST_LIMIT_S):
                        pass
            tasks.cancel_scope.cancel()


def test_concurrent_calls_skip_a_frozen_member_once():
    requests = []

    async def handle(request):
        requests.append(request.url.host)
        if request.url.host == "one":
            await anyio.sleep_forever()
        return good()()

    async def scenario(simulation):
        etcd = EtcdClient(CONFIG, lambda: httpx2.MockTransport(handle), simulation.rng)
        async with etcd, anyio.create_task_group() as tasks:
            for _ in range(2):
                tasks.start_soon(etcd.call, "kv/range", {})

    simulate(1, scenario)
    assert requests == ["one", "one", "two", "two"]


@pytest.mark.parametrize(
    "settings",
    [
        {"username": "u"},
        {"password": "p"},
        {"key": "k"},
        {"ca": "c"},
        {"username": "u", "password": "p", "password_file": "f"},
    ],
)
def test_incomplete_credentials_are_refused(settings):
    with pytest.raises(ConfigError, match=f"etcd.{next(iter(settings))}"):
        EtcdConfig(**settings)
