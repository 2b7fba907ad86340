"""Runs with the oldest pyarrow too, whose allocator behaves differently."""

import os
import subprocess
import sys

import pyarrow as pa
import pytest

from laminar.hosting import arrow_build
from laminar.hosting.local import library_settings

WORKER = """
from laminar.batch.worker.allocators import keep_freed_pages
keep_freed_pages()
import time, psutil, pyarrow as pa
from laminar.io.allocators import release_freed_memory

def rss_mib():
    return psutil.Process().memory_info().rss >> 20

arrays = [pa.repeat(1, 1000) for _ in range(10_000)]
full = rss_mib()
del arrays
while rss_mib() > full - 50:
    release_freed_memory()
    time.sleep(0.05)
"""


def test_the_version_in_the_headers_is_that_of_pyarrow():
    assert arrow_build.major_version() == pa.cpp_version_info.major


@pytest.mark.slow
@pytest.mark.fresh_processes
def test_a_worker_can_return_freed_pages():
    environment = os.environ | library_settings()
    command = [sys.executable, "-c", WORKER]
    finished = subprocess.run(command, env=environment, timeout=60, check=False)
    assert finished.returncode == 0
