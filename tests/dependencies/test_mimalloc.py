"""DataFusion allocates with mimalloc, which a worker controls by variables and by a dummy scan."""

import os
import re
import subprocess
import sys
import sysconfig
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.batch.worker.allocators import PURGE_DELAY_MS, SMALL_LIMIT_BYTES

pytestmark = [
    pytest.mark.fresh_processes,
    pytest.mark.skipif(sys.platform != "linux", reason="measures memory through /proc"),
]

SMALL_LIMIT = SMALL_LIMIT_BYTES - 1
LARGE_LIMIT = SMALL_LIMIT_BYTES


def run_probe(probe, limit_bytes, folder=".", **variables):
    inherited = {name: value for name, value in os.environ.items() if "MIMALLOC" not in name}
    return subprocess.run(
        [
            sys.executable,
            "-m",
            "tests.dependencies.mimalloc_probe",
            probe,
            str(limit_bytes),
            folder,
        ],
        env=inherited | variables,
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        check=True,
    )


@pytest.mark.slow
def test_a_release_returns_the_column_chunks_that_a_scan_has_freed(tmp_path):
    table = pa.table({"k": np.arange(8 << 20)})  # 64 MiB
    options = {"compression": "none", "use_dictionary": False, "row_group_size": 1 << 18}
    pq.write_table(table, tmp_path / "input.parquet", **options)
    output = run_probe("retained_after_scan", SMALL_LIMIT, tmp_path).stdout
    after_scan_mib, after_release_mib = map(int, output.split())
    assert after_scan_mib > 24, "mimalloc no longer retains the chunks: remove freed_memory.py"
    assert after_release_mib < after_scan_mib / 2


def test_a_small_limit_returns_freed_pages_at_once():
    assert int(run_probe("retained_after_free", SMALL_LIMIT).stdout) < 32


def test_a_large_limit_sets_the_purge_delay():
    """Observing the delay would need a clock, so this reads the value that mimalloc has adopted."""
    log = run_probe("retained_after_free", LARGE_LIMIT, MIMALLOC_VERBOSE="1").stderr
    delays = re.findall(r"option 'purge_delay': (\d+)", log)
    if sysconfig.get_config_var("WITH_MIMALLOC"):  # the interpreter's own copy reports first
        del delays[0]
    assert set(delays) == {PURGE_DELAY_MS}


@pytest.mark.slow
def test_a_small_limit_uses_no_huge_pages():
    if int(run_probe("eligible_for_huge_pages", LARGE_LIMIT).stdout) == 0:
        pytest.skip("transparent huge pages are not in use")
    assert int(run_probe("eligible_for_huge_pages", SMALL_LIMIT).stdout) == 0
