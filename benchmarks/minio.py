"""A MinIO server with the bucket ``lake``."""

from __future__ import annotations

import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.request import urlopen

from pyarrow.fs import S3FileSystem

from benchmarks.namespace import is_isolated
from benchmarks.process import ChildError, PeerMissing
from benchmarks.replicas import free_addresses

USER, PASSWORD = "bench", "bench-secret"
START_SECONDS = 60.0


@contextmanager
def minio(root: Path) -> Iterator[tuple[str, S3FileSystem]]:
    """Its address and a client. It keeps its files in ``root``, which is emptied first."""
    if not is_isolated() or shutil.which("minio") is None:
        raise PeerMissing("S3 requires a network namespace and minio (conda-forge's minio-server)")
    shutil.rmtree(root, ignore_errors=True)
    root.mkdir(parents=True)
    (address,) = free_addresses(1)
    os.environ.update(
        AWS_ACCESS_KEY_ID=USER, AWS_SECRET_ACCESS_KEY=PASSWORD, AWS_REGION="us-east-1"
    )
    environment = os.environ | {"MINIO_ROOT_USER": USER, "MINIO_ROOT_PASSWORD": PASSWORD}
    environment |= {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
    service = ["minio", "server", "--quiet", "--address", address]
    service += ["--certs-dir", str(root / "certs"), str(root / "data")]
    with subprocess.Popen(service, stdout=subprocess.DEVNULL, env=environment) as process:
        try:
            _wait(address)
            lake = S3FileSystem(
                endpoint_override=address, scheme="http", allow_bucket_creation=True
            )
            lake.create_dir("lake")
            yield address, lake
        finally:
            process.kill()


def _wait(address: str) -> None:
    end = time.monotonic() + START_SECONDS
    while True:
        try:
            urlopen(f"http://{address}/minio/health/cluster", timeout=1).close()
            return
        except OSError as error:
            if time.monotonic() > end:
                raise ChildError("MinIO did not become ready") from error
            time.sleep(0.1)
