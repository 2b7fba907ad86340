"""Measures DataFusion's allocator in a new process that is configured like a worker.

``python -m tests.dependencies.mimalloc_probe PROBE LIMIT_BYTES FOLDER`` prints sizes in MiB.
"""

import re
import sys
from pathlib import Path

from laminar.batch.__main__ import prepare
from laminar.batch.worker.process_memory import rss_bytes

ALLOCATE_64_MIB = "select range(value, 8 * 1024 * 1024) from range(1)"


def retained_after_free(context, _folder):
    """The memory that stays resident right after a large result is freed."""
    plan = context.sql(ALLOCATE_64_MIB).execution_plan()
    before = rss_bytes()
    list(context.execute(plan, 0))
    return [rss_bytes() - before]


def eligible_for_huge_pages(context, _folder):
    """The size of the mappings that the kernel may back with transparent huge pages."""
    context.sql("select sum(value) from range(100000)").collect()
    smaps = Path("/proc/self/smaps").read_text()
    mappings = re.findall(r"(?ms)^Size: +(\d+) kB.*?^THPeligible:\s+(\d)", smaps)
    return [sum(int(size_kib) << 10 for size_kib, eligible in mappings if eligible == "1")]


def retained_after_scan(context, folder):
    """The memory that stays resident after a Parquet scan, and after a release."""
    from laminar.query.worker.freed_memory import ScanMemory

    scan_memory = ScanMemory(folder)
    scan_memory.release()  # so that the measured release reuses its plan
    plan = context.read_parquet(folder / "input.parquet").execution_plan()
    before = rss_bytes()
    for _ in context.execute(plan, 0):
        pass
    after_scan = rss_bytes()
    scan_memory.release()
    return [after_scan - before, rss_bytes() - before]


def main(probe, limit_bytes, folder):
    prepare(limit_bytes, "-pandas datafusion")
    from datafusion import SessionConfig, SessionContext

    context = SessionContext(SessionConfig().with_target_partitions(1))
    for size_bytes in globals()[probe](context, Path(folder)):
        print(size_bytes >> 20)  # noqa: T201


if __name__ == "__main__":
    main(*sys.argv[1:])
