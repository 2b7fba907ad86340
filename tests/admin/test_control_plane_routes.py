"""Authorization of writes, and what a node reports without a quorum."""

import json
import re
from argparse import Namespace

import pytest

from laminar import Node
from laminar.admin.client import AdminClient
from laminar.cli.commands import status
from laminar.config import AdminConfig, MetadataConfig
from laminar.errors import AdminRefusedError, ConfigError, MetadataUnavailableError
from tests.admin.clients import admin_of, get_error, get_json, served_node
from tests.metadata.test_client import running
from tests.node.clusters import config_of


async def test_every_write_route_requires_the_current_token(tmp_path):
    file = tmp_path / "token"
    file.write_text("\ufeffsecret\r\n")
    config = AdminConfig(token_file=str(file))
    async with running(tmp_path, "a") as (node,), admin_of(node, config) as (admin, client):
        writes = [
            it for it in admin._runner.app.router.routes() if it.method not in ("GET", "HEAD")
        ]
        assert len(writes) >= 4
        for route in writes:
            path = re.sub(r"{\w+}", "a", route.resource.canonical)
            for value in ("", "secret", "Bearer", "Bearer wröng", "Basic secret"):
                async with client.request(
                    route.method, path, headers={"Authorization": value}
                ) as reply:
                    assert (reply.status, reply.headers["WWW-Authenticate"]) == (401, "Bearer")
        assert await get_json(client, "/metadata") == {}
        async with AdminClient(admin.local_addr, token="secret") as authorized:
            await authorized.change("PUT", "/metadata/k", b"1")
            file.write_text("rotated")
            with pytest.raises(AdminRefusedError, match="token is missing or wrong"):
                await authorized.change("DELETE", "/metadata/k")
        assert (await node.metadata.get("k")).value == b"1"


@pytest.mark.parametrize(
    "content", [None, b"\n", b"a\nb", "a".encode("utf-16"), b"a" * 5000], ids=range(5)
)
async def test_an_unusable_token_file_fails_the_start(tmp_path, content):
    if content is not None:
        (tmp_path / "token").write_bytes(content)
    with pytest.raises(ConfigError, match="admin token file"):
        await served_node(AdminConfig(token_file=str(tmp_path / "token"))).__aenter__()


async def test_a_foreign_origin_is_refused():
    async with Node(config_of("a")) as node, admin_of(node) as (admin, client):
        await get_json(client, "/members", headers={"Origin": f"http://{admin.local_addr}"})
        for origin in ("https://a.example", "null", "http://127.0.0.1:1"):
            assert "Origin" in await get_error(client, "/members", 403, headers={"Origin": origin})
            async with client.put("/metadata/k", headers={"Origin": origin}) as reply:
                assert reply.status == 403


@pytest.mark.parametrize("voters", ["a", "abc"])
async def test_health_metric_and_status_report_the_quorum(tmp_path, capsys, voters):
    quorum = voters == "a"
    limits = MetadataConfig(request_timeout_s=30 if quorum else 0.05)
    config = config_of("a", voters=tuple(voters), replica_folder=tmp_path, metadata=limits)
    async with (
        Node(config) as node,
        admin_of(node) as (admin, client),
        AdminClient(admin.local_addr) as cli,
    ):
        if quorum:
            await status._show(Namespace(json=True), cli)
        else:
            with pytest.raises(MetadataUnavailableError, match=r"no quorum.*metadata recover"):
                await status._show(Namespace(json=True), cli)
        shown = json.loads(capsys.readouterr().out)
        assert (shown["quorum"], shown["voters"]) == (quorum, list(voters))
        assert (await get_json(client, "/healthz"))["quorum"] is quorum
        assert b"\nlaminar_consensus_has_quorum %d.0" % quorum in await cli.download("/metrics")
