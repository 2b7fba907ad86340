"""Arrow's jemalloc obeys ``JE_ARROW_MALLOC_CONF``, as ``laminar.batch.worker.allocators`` needs."""

import os
import subprocess
import sys

import pytest

from laminar.batch.worker.allocators import RELEASES_PAGES_SINCE
from laminar.hosting import arrow_build
from laminar.hosting.local import library_settings

pytestmark = [
    pytest.mark.fresh_processes,
    pytest.mark.skipif(
        sys.platform != "linux"
        or not arrow_build.has_jemalloc()
        or arrow_build.major_version() < RELEASES_PAGES_SINCE,
        reason="NOT TESTED: needs Linux, and a recent pyarrow with jemalloc",
    ),
]

FREE_64_MIB = """
from laminar.batch.__main__ import load
from laminar.batch.worker.process_memory import rss_bytes
from laminar.batch.worker import allocators

# Unless the worker's option overrides this one, freed pages return at once and not over time.
allocators.KEEP_FREED_PAGES = "dirty_decay_ms:0,muzzy_decay_ms:0," + allocators.KEEP_FREED_PAGES
load()
import pyarrow as pa

arrays = [pa.nulls(1 << 17, pa.int64()) for _ in range(64)]
full_bytes = rss_bytes()
del arrays
print((full_bytes - rss_bytes()) >> 20)
"""


def returned_mib(user_options=""):
    """The memory that a worker returns to the system when it frees 64 MiB of arrays."""
    environment = os.environ | library_settings()
    environment["JE_ARROW_MALLOC_CONF"] += user_options
    return int(subprocess.check_output([sys.executable, "-c", FREE_64_MIB], env=environment))


@pytest.mark.slow
def test_a_worker_keeps_freed_pages_unless_the_user_overrides_that():
    assert returned_mib() < 8
    assert returned_mib(",dirty_decay_ms:0") > 48
