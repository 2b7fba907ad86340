"""Google Cloud Storage by fake-gcs-server, to read from."""

import shutil
import subprocess
import threading
from contextlib import contextmanager

import pytest

from tests.wiring import free_addr

missing = pytest.mark.skipif(
    shutil.which("fake-gcs-server") is None,
    reason="NOT TESTED AGAINST Google: no `fake-gcs-server` on the path "
    "(go install github.com/fsouza/fake-gcs-server@v1.56.1)",
)


@contextmanager
def serving(folder):
    """Serve each folder in ``folder`` as a bucket; yields the options of their URIs."""
    address = free_addr()
    host, port = address.rsplit(":", 1)
    command = ["fake-gcs-server", "-scheme", "http", "-backend", "memory", "-data", folder]
    command += ["-host", host, "-port", port, "-public-host", host]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        log_reader = threading.Thread(target=process.stderr.read)  # a full pipe would block it
        try:
            assert any("server started" in line for line in process.stderr)
            log_reader.start()
            yield f"scheme=http&endpoint_override={address}"
        finally:
            process.kill()
            if log_reader.is_alive():
                log_reader.join()
