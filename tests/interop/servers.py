"""Server processes for tests."""

import shutil
import subprocess
from contextlib import contextmanager

import pytest

from tests.hosting.running_clusters import wait_for


def requires(program, package):
    return pytest.mark.skipif(
        shutil.which(program) is None,
        reason=f"NOT TESTED AGAINST {program}: it is not on the path (conda-forge: {package})",
    )


@contextmanager
def running(command, log, is_ready, env=None):
    """Run ``command`` for the duration of the block, which starts when ``is_ready()``."""
    with (
        log.open("ab") as out,
        subprocess.Popen(command, stdout=out, stderr=out, env=env) as server,
    ):
        try:
            wait_for(lambda: server.poll() is not None or is_ready())
            assert server.poll() is None, log.read_text()
            yield
        finally:
            server.kill()
