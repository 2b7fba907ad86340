"""The etcd client recognises by an error's text that it needs a new token, or none."""

from random import Random

import pytest

from laminar.cluster.etcd.client import EtcdClient
from laminar.cluster.etcd.messages import text
from laminar.config import EtcdConfig
from tests import etcd_server

pytestmark = etcd_server.missing


@pytest.fixture(params=["simple", "jwt,sign-method=HS256,priv-key={key}"], ids=["simple", "jwt"])
def etcd(request, tmp_path):
    key = tmp_path / "key"
    key.write_text("secret")
    server = etcd_server.EtcdServer(tmp_path, "--auth-token", request.param.format(key=key))
    yield server
    server.kill()


@pytest.mark.slow
async def test_a_client_outlasts_enabling_authentication_and_losing_its_token(etcd):
    config = EtcdConfig(endpoints=(etcd.endpoint,), username="root", password="secret")
    user = {"name": "root", "password": "secret"}
    key = {"key": text(b"key")}
    async with EtcdClient(config, None, Random(0)) as client:
        await client.call("auth/user/add", user)  # "authentication is not enabled"
        await client.call("auth/user/grant", {"user": "root", "role": "root"})
        await client.call("auth/enable", {})
        await client.call("kv/put", key)  # "user name is empty"
        await client.call("auth/user/changepw", user)
        # "invalid auth token", or for a JWT "revision of auth store is old"
        response = await client.call("kv/range", key)
    assert [entry.key for entry in response.kvs] == [b"key"]
