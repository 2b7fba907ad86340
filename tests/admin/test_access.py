"""Only the server's user and the holders of its keys get more than health and metrics."""

import logging
import re
from base64 import b64encode
from contextlib import asynccontextmanager
from dataclasses import replace

import aiohttp
import anyio
import pytest
from aiohttp import web
from anyio.from_thread import start_blocking_portal

from laminar.admin import access as access_module
from laminar.admin import client as client_module
from laminar.admin.access import Access
from laminar.admin.client import AdminClient
from laminar.admin.server import Admin, HttpServer
from laminar.cli.main import main
from laminar.config import AdminConfig, ShuffleConfig
from laminar.errors import AdminRefusedError, ConfigError, ProtocolError, StoreError
from laminar.net.address import parse_addr
from laminar.node.node import Node
from laminar.security import keyring_file
from laminar.security.keyring import Keyring
from laminar.security.user_key import UserKeyring
from tests.admin.clients import bearer, config_of, get_error, get_json, token_in
from tests.admin.fake_run import Run, served
from tests.metadata.test_client import running
from tests.wiring import free_addr, limited

OLD, NEW, OTHER = (bytes([number]) * 32 for number in range(1, 4))


def keyed(*keys):
    return replace(config_of("a"), shuffle=ShuffleConfig(keys=keys), admin="127.0.0.1:0")


def anonymous(addr):
    return aiohttp.ClientSession(f"http://{addr}")


async def is_admitted(addr, **credentials):
    async with AdminClient(addr, **credentials) as client:
        try:
            await client.download("/")
        except AdminRefusedError as error:
            if error.status != 401:
                raise
            return False
    return True


async def open_routes(server):
    """The routes that give a request without a valid token anything but 401."""
    found = set()
    async with anonymous(server.local_addr) as client:
        for route in server._runner.app.router.routes():
            path = re.sub(r"{\w+}", "a", route.resource.canonical)
            for query in ("", "?watch", "?token=", "?token=wröng", "?path=/healthz"):
                async with client.request(route.method, path + query) as response:
                    if response.status != 401:
                        found.add(path)
    return found


@pytest.fixture
def become_another_user(monkeypatch):
    return lambda: monkeypatch.setattr(client_module, "user_keyring", lambda: UserKeyring([OTHER]))


@asynccontextmanager
async def impostor(answer, addr=None):
    """A server without a key; yields its address, and all that it has received."""
    received, addr = [], addr or free_addr()

    async def handle(request):
        received.append(f"{request.rel_url} {dict(request.headers)} {await request.text()}")
        return await answer(request)

    runner = web.ServerRunner(web.Server(handle, access_log=None))
    await runner.setup()
    try:
        await web.TCPSite(runner, *parse_addr(addr)).start()
        yield addr, received
    finally:
        await runner.cleanup()


@limited
async def test_only_health_and_metrics_are_open(tmp_path):
    async with running(tmp_path, "a") as (node,), Admin(node, "127.0.0.1:0") as admin:
        assert await open_routes(admin) == {"/healthz", "/readyz", "/metrics"}
        assert await node.metadata.scan("") == {}
    async with served(Run()) as (_, dashboard):
        assert await open_routes(dashboard) == set()


@limited
async def test_a_new_route_needs_the_token():
    async def answer(_):
        return web.json_response("rows")

    def table(_):
        return [web.get("/metrics/rows", answer), web.put("/healthz", answer)]

    async with (
        HttpServer("127.0.0.1:0", table, "rows", AdminConfig()) as server,
        anonymous(server.local_addr) as client,
    ):
        assert await open_routes(server) == set()
        assert await get_json(client, "/metrics/rows", headers=bearer(server.url)) == "rows"


@limited
async def test_responses_without_a_token_show_no_key_value_or_path(tmp_path):
    async def responses():
        texts = []
        for path in ("/healthz", "/readyz?min_members=2", "/metrics", "/kv"):
            async with client.get(path, headers={"Authorization": "Bearer wrong"}) as response:
                texts.append(f"{response.headers} {await response.text()}")
        return " ".join(texts)

    file = tmp_path / "planted"
    file.write_text("planted")
    async with (
        running(tmp_path, "a") as (node,),
        Admin(node, "127.0.0.1:0", config=AdminConfig(token_file=str(file))) as admin,
        anonymous(admin.local_addr) as client,
    ):
        await node.kv.write("planted", "planted")
        await node.metadata.commit({"planted": b"planted"})
        shown = await responses()
        file.unlink()
        node._error = StoreError(f"cannot write {tmp_path}")
        shown += await responses()
        reason = await get_error(client, "/healthz", 503, headers=bearer(admin.url))
        node._error = None
    assert reason == f"cannot write {tmp_path}"
    assert "restore that file" in shown
    for secret in ("planted", str(tmp_path), token_in(admin.url)):
        assert secret not in shown


@limited
async def test_a_node_admits_its_user_and_every_key_of_its_ring(become_another_user):
    async with Node(keyed(OLD, NEW)) as node:
        addr, link = node.admin_addr, node.admin_url
        assert await is_admitted(addr)
        assert await is_admitted(addr, keyring=Keyring([OTHER]))
        become_another_user()
        assert not await is_admitted(addr, keyring=Keyring([OTHER]))
        assert not await is_admitted(addr)
        for keys in ([OLD], [NEW], [OTHER, NEW]):
            assert await is_admitted(addr, keyring=Keyring(keys))
        for token in (OLD.hex(), b64encode(OLD).decode()):
            assert token not in link
            assert not await is_admitted(addr, token=token)
        async with AdminClient(addr, keyring=Keyring([OLD, NEW])) as client:
            assert await client.token() == token_in(link)
            node.keyring.replace([NEW])
            assert await client.token() == token_in(node.admin_url)
        assert not await is_admitted(addr, token=token_in(link))


@limited
@pytest.mark.parametrize("is_open_to_peers", [False, True])
async def test_a_node_without_keys_admits_only_its_user(become_another_user, is_open_to_peers):
    shuffle = ShuffleConfig(allow_unauthenticated=is_open_to_peers)
    async with Node(replace(keyed(), shuffle=shuffle)) as node:
        assert await is_admitted(node.admin_addr)
        assert await is_admitted(node.admin_addr, keyring=Keyring([OLD]))  # of another cluster
        become_another_user()
        assert not await is_admitted(node.admin_addr)


@limited
@pytest.mark.parametrize("host", ["localhost", "0.0.0.0", "127.0.0.1"])
async def test_a_client_may_use_any_name_of_the_server(host):
    config = replace(keyed(OLD), admin="0.0.0.0:0", admin_server=AdminConfig(allow_remote=True))
    async with Node(config) as node:
        assert await is_admitted(f"{host}:{parse_addr(node.admin_addr)[1]}")


def test_the_key_of_the_user_is_not_offered_to_other_machines():
    keys, addr = access_module.user_keyring().keys, "10.0.0.1:7947"
    for keyring in (None, UserKeyring(keys), Keyring([OLD])):
        access = Access(keyring, None)
        assert access.accepts(access.challenge(addr, is_local=True).token(keys, addr))
        assert access.challenge(addr, is_local=False).token(keys, addr) is None
    assert access.accepts(access.challenge(addr, is_local=False).token([OLD], addr))


def test_a_server_with_keys_needs_no_private_folder(monkeypatch):
    def fail():
        raise ConfigError("no private folder")

    monkeypatch.setattr(access_module, "user_keyring", fail)
    access = Access(Keyring([OLD]), None)
    assert access.accepts(access.token)
    with pytest.raises(ConfigError, match="no private folder"):
        Access(None, None)


@limited
async def test_a_link_opens_only_its_own_server():
    config = replace(config_of("a"), admin=free_addr())
    async with Node(config) as node, served(Run()) as (_, first), served(Run()) as (_, second):
        links = {node.admin_addr: node.admin_url}
        links |= {first.local_addr: first.url, second.local_addr: second.url}
        for addr, own_link in links.items():
            for link in links.values():
                assert await is_admitted(addr, token=token_in(link)) == (link == own_link)
    async with Node(config):
        assert not await is_admitted(config.admin, token=token_in(links[config.admin]))


@limited
@pytest.mark.parametrize("keyring", [None, Keyring([OLD])], ids=["user", "configured"])
async def test_a_server_that_relays_to_the_node_gets_no_token_and_no_value(keyring):
    async def relay(request):
        async with anonymous(node.admin_addr) as client, client.get(request.path) as response:
            return web.Response(body=await response.read(), status=response.status)

    async with (
        Node(keyed(OLD)) as node,
        impostor(relay) as (addr, received),
        AdminClient(addr, keyring=keyring) as client,
    ):
        with pytest.raises(AdminRefusedError, match=r"--keys.*forwarded port"):
            await client.get("/members")
        with pytest.raises(AdminRefusedError):
            await client.change("PUT", "/metadata/k", b"planted")
    assert len(received) == 2
    assert not re.search("Bearer|token|planted", " ".join(received))


@limited
async def test_a_server_that_asks_for_no_token_gets_no_value():
    async def agree(_):
        return web.json_response({})

    async with impostor(agree) as (addr, received), AdminClient(addr) as client:
        with pytest.raises(ProtocolError, match="asks for no token"):
            await client.change("PUT", "/metadata/k", b"planted")
    assert "planted" not in " ".join(received)


@limited
async def test_a_replayed_challenge_gives_no_token_for_a_later_server():
    async def replay(_):
        return web.json_response(challenge, status=401)

    config = replace(keyed(OLD), admin=free_addr())
    async with Node(config), anonymous(config.admin) as client:
        challenge = await get_json(client, "/", 401)
    async with impostor(replay, config.admin) as (addr, received):
        assert not await is_admitted(addr)
    token = re.search(r"Bearer (\w+)", received[-1])[1]
    async with Node(config):
        assert not await is_admitted(addr, token=token)


@limited
async def test_no_log_repr_or_error_has_the_token(caplog):
    caplog.set_level(logging.DEBUG)
    async with (
        Node(keyed(OLD)) as node,
        AdminClient(node.admin_addr) as client,
        anonymous(node.admin_addr) as browser,
    ):
        token = await client.token()
        shown = [
            repr(each) for each in (node, node.config, node._admin, node._admin._access, client)
        ]
        for path in ("/statistics?", "/nowhere?", "/kv?suffix&", "/kv/b/k?"):
            async with browser.get(f"{path}token={token}") as response:
                assert response.status != 401
                shown.append(await response.text())
        async with await anyio.connect_tcp(*parse_addr(node.admin_addr)) as stream:
            await stream.send(f"GET /?token={token} NONSENSE\r\n\r\n".encode())
            await stream.receive()
    assert token not in " ".join([*shown, caplog.text])


def test_commands_take_the_keys_as_a_node_does(tmp_path, monkeypatch, capsys, become_another_user):
    def run(line, **variables):
        with monkeypatch.context() as patch:
            for name, value in variables.items():
                patch.setenv(name, value)
            code = main(line.split())
        return code, "".join(capsys.readouterr())

    monkeypatch.chdir(tmp_path)
    keyring_file.save("keys", Keyring([OLD]))
    (tmp_path / "a.toml").write_text('node = "a"\nkeys_file = "keys"\n')
    with (
        start_blocking_portal() as portal,
        portal.wrap_async_context_manager(Node(keyed(OLD))) as node,
    ):
        become_another_user()
        monkeypatch.setenv("LAMINAR_ADMIN", node.admin_addr)
        for line in ("members", "status", "top", "kv scan", "voters list", "metadata set k v"):
            code, text = run(line)
            assert code == 1
            assert "pass the node's keys with --keys, --config or LAMINAR_KEYS_FILE" in text
        (tmp_path / "token").write_text((run("keys token --keys keys"))[1])
        line, expected = "kv get a shuffle:addr", (0, f"{node.local_addr}\n")
        for flags in ("--keys keys", "--config a.toml", "--token-file token"):
            assert run(f"{line} {flags}") == expected
        assert run(line, LAMINAR_KEYS_FILE="keys") == expected
        assert run(line, LAMINAR_SHUFFLE_KEYS=b64encode(OLD).decode()) == expected
        assert run(line, LAMINAR_ADMIN=node.admin_url) == expected
        link = node.admin_url
    code, text = run(f"members --admin {link}")
    assert (code, token_in(link) in text) == (1, False)
