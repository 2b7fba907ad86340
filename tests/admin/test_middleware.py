import pytest
from aiohttp import web
from aiohttp.test_utils import make_mocked_request

from laminar.admin.access import Access
from laminar.admin.middleware import guard, is_loopback_host


async def status_of(host, *, local, method="GET", remote="127.0.0.1"):
    """The response status of a request with this ``Host`` header."""
    access = Access(None, None)
    headers = {"Host": host, "Authorization": f"Bearer {access.token}"}
    request = make_mocked_request(method, "/", headers=headers).clone(remote=remote)

    async def handler(request):
        return web.Response(text="done")

    return (await guard(access, local=local)(request, handler)).status


@pytest.mark.parametrize(
    ("host", "local", "status"),
    [
        ("localhost", True, 200),
        ("a.example", True, 403),
        ("a.example:7947", False, 200),
    ],
)
async def test_loopback_server_requires_a_loopback_host_header(host, local, status):
    assert await status_of(host, local=local) == status


@pytest.mark.parametrize(
    ("host", "remote", "status"),
    [
        ("localhost", "127.0.0.1", 200),
        ("[::1]:7947", "::1", 200),
        ("localhost", "10.0.0.2", 403),
        ("a.example:7947", "127.0.0.1", 403),
    ],
)
async def test_writes_are_accepted_only_from_loopback(host, remote, status):
    for method in ("PUT", "DELETE"):
        assert await status_of(host, local=False, method=method, remote=remote) == status


@pytest.mark.parametrize(
    "host",
    ["localhost", "LocalHost:80", "localhost.", "127.0.0.1", "127.1.2.3:1", "[::1]", "[::1]:9"],
)
def test_loopback_hosts_are_recognised(host):
    assert is_loopback_host(host)


@pytest.mark.parametrize(
    "host",
    [
        "",
        ":80",
        "evil",
        "localhost.evil",
        "127.0.0.1.evil",
        "10.0.0.1",
        "0.0.0.0",
        "[::2]",
        "127.1",
    ],
)
def test_other_hosts_are_not_loopback(host):
    assert not is_loopback_host(host)
