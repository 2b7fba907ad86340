"""Invariant: the certificates and proxies with which Arrow reaches a store also work for reads."""

import os
import ssl
import subprocess
import sys
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from uuid import uuid4

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from tests.inputs.clouds import pytestmark
from tests.interop.servers import requires
from tests.interop.test_minio import PASSWORD, USER, minio
from tests.storage.relay import Relay

__all__ = ["minio", "pytestmark"]

# Arrow reads SSL_CERT_FILE when it is imported.
LIST_AND_READ = """
import sys
from laminar.io.read.access.input_file import InputFile
from laminar.io.read.listing import objects_below
assert list(objects_below(sys.argv[1])) == ["file"]
assert InputFile(sys.argv[1].replace("/t?", "/t/file?"), needs_tail=True).tail == b"rows"
"""
NO_PROXY_HERE = "http://127.0.0.1:1"


def certificate(folder, *, is_authority):
    """A file with a self-signed certificate for the loopback address, and its key."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    name = x509.Name.from_rfc4514_string("CN=lake")
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now, now + timedelta(1))
    address = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])
    builder = builder.add_extension(address, critical=False)
    builder = builder.add_extension(x509.BasicConstraints(is_authority, None), critical=True)
    secret = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    file = folder / "lake.pem"
    file.write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM) + secret)
    return str(file)


@pytest.fixture(
    params=[pytest.param("minio", marks=requires("minio", "minio-server")), "google", "azure"]
)
def read(request):
    """Lists and reads through a relay, with TLS if given a certificate. Returns the reads."""

    def through_relay(pem, **variables):
        relay, scheme = Relay(upstream), "https" if pem else "http"
        if pem:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(pem)
            relay.socket = context.wrap_socket(relay.socket, server_side=True)
        address = relays.enter_context(relay).url.removeprefix("http://")
        if request.param == "azure":
            connection = store.connection("rl").replace(store.relay.url, f"{scheme}://{address}")
            variables["AZURE_STORAGE_CONNECTION_STRING"] = connection
        uri = f"{bucket}/t?scheme={scheme}&endpoint_override={address}"
        subprocess.run(
            [sys.executable, "-c", LIST_AND_READ, uri], env=os.environ | variables, check=True
        )
        return [it for it in relay.requests if it.headers.keys() & {"range", "x-ms-range"}]

    store = request.getfixturevalue(request.param)
    if request.param == "minio":
        store.s3.create_bucket(Bucket=(name := uuid4().hex))
        store.s3.put_object(Bucket=name, Key="t/file", Body=b"rows")
        bucket, upstream = f"s3://{USER}:{PASSWORD}@{name}", store.s3.meta.endpoint_url[7:]
    else:
        if request.param == "google":
            store.gateway.is_public = True
        store.put("t/file", b"rows")
        bucket, upstream = store.uri("t").rpartition("/t")[0], "{}:{}".format(*store.relay.upstream)
    with ExitStack() as relays:
        yield through_relay


@pytest.mark.parametrize("is_authority", [False, True])
def test_a_private_certificate(read, is_authority, tmp_path):
    pem = certificate(tmp_path, is_authority=is_authority)
    assert read(pem, SSL_CERT_FILE=pem)


def test_a_proxy_that_arrow_ignores(read):
    assert read(None, HTTP_PROXY=NO_PROXY_HERE, HTTPS_PROXY=NO_PROXY_HERE, NO_PROXY="", no_proxy="")


def test_a_session_token_of_another_key(read):
    assert read(None, AWS_SESSION_TOKEN="other")
