"""Manifests and the ConfigMap store on a real API server. No kubelet runs the pods."""

import json
import random
import shutil
import subprocess
from contextlib import asynccontextmanager
from uuid import uuid4

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from laminar.cli.main import main
from laminar.config import KubernetesConfig, MetadataConfig
from laminar.errors import LaminarError
from laminar.metadata.client import MetadataClient
from laminar.metadata.kubernetes_calls import KubernetesCalls
from laminar.testing.metadata import check_metadata
from tests import etcd_server
from tests.hosting.clusters.test_kubernetes import EXAMPLE
from tests.interop.servers import requires, running
from tests.wiring import free_addr

pytestmark = [
    pytest.mark.interop,
    requires("kube-apiserver", "kubernetes-server"),
    requires("kubectl", "kubernetes-client"),
    etcd_server.missing,
]

SHUFFLE = ["shuffle", "s3://b/in", "--by=größe 🙂", "--out=s3://b/out", "--workers=2"]


class Api:
    def __init__(self, folder):
        self.folder, self.url, self.namespace = folder, f"https://{free_addr()}", "default"

    def kubectl(self, *arguments, manifest=None, check=True):
        command = ["kubectl", "--kubeconfig=/dev/null", f"--server={self.url}", "--token=secret"]
        command += [f"--certificate-authority={self.folder}/apiserver.crt", "--warnings-as-errors"]
        command += [f"--cache-dir={self.folder}/cache", f"--namespace={self.namespace}", *arguments]
        done = subprocess.run(command, input=manifest, capture_output=True, text=True, check=False)
        assert done.returncode == 0 or not check, done.stderr
        return done

    def apply(self, manifest, check=True):
        return self.kubectl("apply", "-f", "-", manifest=manifest, check=check)

    def get(self, name):
        return json.loads(self.kubectl("get", name, "-o", "json").stdout)

    def pod(self):
        return self.get("job/laminar")["spec"]["template"]["spec"]

    def key(self):
        return self.get(f"secret/{self.pod()['volumes'][0]['secret']['secretName']}")["data"]

    def store(self, name):
        config = KubernetesConfig(name, self.namespace, self.url, str(self.folder))
        limits = MetadataConfig()
        return MetadataClient(KubernetesCalls(config, limits, random.Random(1)), limits)


@pytest.fixture(scope="module")
def etcd(tmp_path_factory):
    server = etcd_server.EtcdServer(tmp_path_factory.mktemp("etcd"))
    yield server
    server.kill()


@pytest.fixture(scope="module")
def server(etcd):
    folder, api = etcd.folder, Api(etcd.folder)
    key = ec.generate_private_key(ec.SECP256R1()).private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.TraditionalOpenSSL,
        serialization.NoEncryption(),
    )
    (folder / "signing.key").write_bytes(key)
    (folder / "tokens.csv").write_text("secret,admin,1,system:masters\n")
    (folder / "token").write_text("secret")
    command = [
        "kube-apiserver",
        f"--etcd-servers={etcd.endpoint}",
        "--bind-address=127.0.0.1",
        "--advertise-address=127.0.0.1",
        "--endpoint-reconciler-type=none",
        f"--secure-port={api.url.rpartition(':')[2]}",
        f"--cert-dir={folder}",
        f"--token-auth-file={folder}/tokens.csv",
        f"--service-account-issuer={api.url}",
        f"--service-account-key-file={folder}/signing.key",
        f"--service-account-signing-key-file={folder}/signing.key",
    ]

    def is_ready():
        return api.kubectl("get", "--raw=/readyz", check=False).returncode == 0

    with running(command, folder / "api.log", is_ready):
        shutil.copy(folder / "apiserver.crt", folder / "ca.crt")
        yield api


@pytest.fixture
def api(server):
    """A new namespace, in which a violation of the restricted level fails ``kubectl``."""
    server.namespace = uuid4().hex
    labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
    metadata = {"name": server.namespace, "labels": labels}
    server.apply(json.dumps({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}))
    return server


@pytest.fixture
def manifest(capsys):
    def make(*options):
        assert main(["manifest", *options, *SHUFFLE]) == 0
        return capsys.readouterr().out

    return make


@pytest.fixture
def anyio_backend():
    return "asyncio"


def test_pods_meet_the_restricted_level_and_can_read_the_key(api, manifest):
    api.apply(manifest("--volume=lake:/lake"))
    api.apply(EXAMPLE.read_text())
    assert api.pod()["containers"][0]["command"][1:6] == SHUFFLE
    for pod in (api.pod(), api.get("statefulset/laminar")["spec"]["template"]["spec"]):
        assert pod["securityContext"]["fsGroup"] == pod["securityContext"]["runAsGroup"]
        assert pod["volumes"][0]["secret"]["defaultMode"] == 0o440
    as_root = api.apply(manifest("--name=root", "--user=0"), check=False)
    assert "would violate PodSecurity" in as_root.stderr


def test_a_second_manifest_leaves_the_key_of_a_running_job(api, manifest):
    api.apply(manifest())
    key = api.key()
    assert "field is immutable" in api.apply(manifest(), check=False).stderr
    assert api.key() == key
    api.kubectl("delete", "job/laminar")
    api.apply(manifest())
    assert api.key() != key
    api.kubectl("delete", "job,service,secret", "-l", "laminar-job=laminar")
    assert api.get("job,service,secret")["items"] == []


def test_a_manifest_with_an_existing_secret_is_idempotent(api, manifest):
    api.kubectl("create", "secret", "generic", "mine", "--from-literal=keys=key")
    for _ in range(2):
        api.apply(manifest("--key-secret=mine"))
        assert api.key() == {"keys": "a2V5"}


async def test_metadata_contract(api):
    @asynccontextmanager
    async def stores():
        name = uuid4().hex
        async with api.store(name) as a, api.store(name) as b:
            yield a, b

    await check_metadata(stores)


async def test_the_api_servers_size_limit_gives_the_same_advice(api, monkeypatch):
    monkeypatch.setattr("laminar.metadata.kubernetes_calls.BYTES_MAX", 2 << 20)
    async with api.store("too-long") as store:
        for number in range(17):
            await store.commit({str(number): bytes(60_000)})
        with pytest.raises(LaminarError, match="no setting raises that"):
            await store.commit({"last": bytes(60_000)})


async def test_a_full_config_map_recovers_when_keys_are_deleted(api):
    values = random.Random(1)

    async def fill():
        for number in range(40):
            await store.commit({str(number): values.randbytes(50_000)})

    async with api.store("full") as store:
        with pytest.raises(LaminarError, match=r"no setting raises that. Delete keys"):
            await fill()
        await store.commit({"0": None, "1": None})
        await store.commit({"more": b"x" * 50_000})
        assert (await store.get("more")).value == b"x" * 50_000
