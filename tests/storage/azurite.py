"""Azure Blob Storage, emulated by Azurite."""

import shutil
import subprocess
import time
from urllib.error import HTTPError, URLError
from urllib.request import urlopen

import pytest

from tests.wiring import free_addr

START_LIMIT_S = 30

missing = pytest.mark.skipif(
    shutil.which("azurite-blob") is None,
    reason="NOT TESTED AGAINST Azure: no `azurite-blob` on the path (npm install -g azurite)",
)

# Public: https://learn.microsoft.com/azure/storage/common/storage-use-azurite
ACCOUNT = "devstoreaccount1"
KEY = "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw=="


class Azurite:
    """The emulator, with the container ``lake``, as a context manager."""

    def __init__(self):
        host, port = free_addr().rsplit(":", 1)
        self.endpoint = f"http://{host}:{port}/{ACCOUNT}"
        self.connection = (
            f"DefaultEndpointsProtocol=http;AccountName={ACCOUNT};AccountKey={KEY};"
            f"BlobEndpoint={self.endpoint};"
        )
        self._command = ["azurite-blob", "--blobHost", host, "--blobPort", port, "--silent"]
        self._command += ["--inMemoryPersistence", "--skipApiVersionCheck", "--disableTelemetry"]

    def __enter__(self):
        self._process = subprocess.Popen(self._command, stdout=subprocess.DEVNULL)
        end = time.monotonic() + START_LIMIT_S
        while time.monotonic() < end:
            try:
                urlopen(self.endpoint, timeout=1).close()
            except HTTPError:
                break
            except (URLError, OSError):
                time.sleep(0.05)
        from azure.storage.blob import BlobServiceClient

        with BlobServiceClient.from_connection_string(self.connection) as service:
            service.create_container("lake")
        return self

    def __exit__(self, *error):
        self._process.kill()
        self._process.wait()
