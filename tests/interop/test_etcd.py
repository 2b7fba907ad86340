"""Failover, client certificates and passwords against real etcd clusters."""

import random
import shutil
import signal
import subprocess
from dataclasses import replace

import anyio
import pytest

from laminar import Node, NodeConfig
from laminar.config import EtcdConfig, MetadataConfig
from laminar.errors import KvRefusedError, KvUnavailableError
from laminar.metadata.etcd_store import EtcdMetadata
from laminar.node.settings import read_config
from tests.node.voter_processes import wait_for
from tests.wiring import eventually, free_addr, limited

pytestmark = [
    pytest.mark.interop,
    pytest.mark.skipif(
        not all(map(shutil.which, ("etcd", "etcdctl", "openssl"))),
        reason="NOT TESTED: apt-get install etcd-server etcd-client openssl",
    ),
]

SERVER_TLS = (
    "--cert-file=server.pem --key-file=server.key --trusted-ca-file=ca.pem --client-cert-auth"
)
CLIENT_TLS = "--cacert=ca.pem --cert=client.pem --key=client.key"


class Cluster:
    def __init__(self, folder):
        self.folder, self.members = folder, {}

    def run(self, line, check=True):
        return subprocess.run(
            line.split(), cwd=self.folder, check=check, stdout=subprocess.PIPE, text=True
        )

    def ctl(self, line, check=True):
        return self.run(f"etcdctl --endpoints={','.join(self.members)} {line}", check)

    def start(self, size, tls=False):
        peers = {f"m{number}": f"http://{free_addr()}" for number in range(size)}
        for name, peer in peers.items():
            url = f"{'https' if tls else 'http'}://{free_addr()}"
            line = (
                f"etcd --name={name} --listen-client-urls={url} --advertise-client-urls={url} "
                f"--listen-peer-urls={peer} --initial-advertise-peer-urls={peer} "
                f"--initial-cluster={','.join(map('='.join, peers.items()))} "
                f"--logger=zap --log-level=error --bcrypt-cost=4 {SERVER_TLS * tls}"
            )
            self.members[url] = subprocess.Popen(line.split(), cwd=self.folder)
        wait_for(lambda: self.ctl(f"{CLIENT_TLS * tls} endpoint health", False).returncode == 0)
        return tuple(self.members)

    def certify(self):
        new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
        self.run(f"{new} -subj /CN=ca -keyout ca.key -out ca.pem -addext keyUsage=keyCertSign")
        for name, field in {"server": "O", "client": "O", "named": "CN"}.items():
            self.run(
                f"{new} -subj /{field}={name} -keyout {name}.key -out {name}.pem -CA ca.pem "
                "-CAkey ca.key -addext subjectAltName=IP:127.0.0.1 "
                "-addext basicConstraints=CA:false"
            )


@pytest.fixture
def etcd(tmp_path):
    cluster = Cluster(tmp_path)
    yield cluster
    for member in cluster.members.values():
        member.kill()
        member.wait()


def store_at(endpoints):
    config = EtcdConfig(endpoints, watch_idle_s=3600)
    return EtcdMetadata(config, MetadataConfig(), random.Random(1))


@limited
async def test_reads_watches_and_leadership_survive_a_frozen_member(etcd):
    etcd.start(3)
    rows = sorted(etcd.ctl("endpoint status").stdout.splitlines(), key=lambda row: "true" in row)
    endpoints = tuple(row.split(",")[0] for row in rows)  # followers first
    async with (
        Node(NodeConfig("a", etcd=EtcdConfig(endpoints))) as node,
        node.lead("reports") as token,
        store_at(endpoints) as idle,
        idle.watch("k") as updates,
    ):
        assert (await anext(updates)).complete
        with anyio.move_on_after(0.5):
            await anext(updates)
        await eventually(lambda: idle._client._streams)
        etcd.members[endpoints[0]].send_signal(signal.SIGSTOP)
        for _ in range(10):
            assert await node.kv.read_from("a", "shuffle:addr") == node.local_addr
        revision = await node.metadata.commit({"k": b"1"})
        assert (await anext(updates)).revision == revision
        await anyio.sleep(node.config.metadata.leader_lease_s)
        assert (await idle.get("leaders/reports")).revision == token


@limited
async def test_a_watch_fails_when_its_member_loses_the_leader(etcd):
    first, *others = etcd.start(3)

    async def watch(client):
        async with client.stream("watch", {"create_request": {"key": "aw=="}}, 3600) as messages:
            async for _ in messages:
                for other in others:
                    etcd.members[other].kill()

    async with store_at((first,)) as store:
        with pytest.raises(KvUnavailableError, match="no leader"):
            await watch(store._client)


@limited
async def test_client_certificate_and_password(etcd, tmp_path):
    etcd.certify()
    (url,) = etcd.start(1, tls=True)
    (tmp_path / "password").write_text("first\n")
    (tmp_path / "node.toml").write_text(
        f'node = "a"\n[etcd]\nendpoints = ["{url}"]\nca = "ca.pem"\ncertificate = "client.pem"\n'
        'key = "client.key"\nusername = "app"\npassword_file = "password"\n'
    )
    config = read_config(tmp_path / "node.toml")
    async with Node(config) as node, node.metadata.watch("k") as updates:
        assert (await anext(updates)).complete
        for line in (
            "user add root:root",
            "user add app:first",
            "role add app",
            "role grant-permission app --prefix readwrite /laminar",
            "user grant-role app app",
            "auth enable",
        ):
            etcd.ctl(f"{CLIENT_TLS} {line}")
        async with node.lead("reports"):
            await node.metadata.commit({"k": b"1"})
        assert (await anext(updates)).items["k"].value == b"1"

        (tmp_path / "password").write_text("second\n")  # deleting the user revokes its tokens
        for line in (
            "user delete app",
            "user add app:second",
            "user grant-role app app",
            "put /laminar-metadata/k 2",
        ):
            etcd.ctl(f"{CLIENT_TLS} --user=root:root {line}")
        assert (await anext(updates)).items["k"].value == b"2"
        await node.kv.write("k", "2")

    named = {"certificate": str(tmp_path / "named.pem"), "key": str(tmp_path / "named.key")}
    for changes, kind, message in (
        (
            {"password_file": None, "password": "wrong"},
            KvRefusedError,
            "invalid user ID or password",
        ),
        ({"password_file": None, "username": None}, KvRefusedError, "set etcd.username"),
        (named, KvRefusedError, "Common Name"),
        ({"certificate": None, "key": None}, KvUnavailableError, "set etcd.certificate"),
    ):
        with pytest.raises(kind, match=message):
            await Node(replace(config, etcd=replace(config.etcd, **changes))).__aenter__()
