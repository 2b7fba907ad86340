"""Workers control through ``mallopt`` and ``malloc_trim`` how much freed memory glibc keeps."""

import platform
import subprocess
import sys

import pytest

pytestmark = [
    pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="NOT TESTED: needs glibc"),
    pytest.mark.fresh_processes,
]

PROGRAM = """
import psutil
from laminar.io.allocators import set_malloc_thresholds, trim_heaps

def rss_mib():
    return psutil.Process().memory_info().rss >> 20

def allocate_and_free(size_mib):
    b"x" * (size_mib << 20)

baseline = rss_mib()
for mmap_mib in (2, 30):
    set_malloc_thresholds(mmap_bytes=mmap_mib << 20, trim_bytes=128 << 20)
    allocate_and_free(24)
    allocate_and_free(24)  # by default, the first block raises the threshold for this one
    print(rss_mib() - baseline)
trim_heaps()
print(rss_mib() - baseline)
"""


def test_freed_blocks_are_kept_below_the_threshold_until_the_heap_is_trimmed():
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], timeout=60)
    above_threshold_mib, below_threshold_mib, trimmed_mib = map(int, output.split())
    assert above_threshold_mib < 8
    assert below_threshold_mib > 16
    assert trimmed_mib < 8
