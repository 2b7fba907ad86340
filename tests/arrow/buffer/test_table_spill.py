"""An append to a table spill stores the whole table, or raises."""

from contextlib import closing

import numpy as np
import pyarrow as pa
import pytest

from laminar.arrow.buffer.table_spill import TableSpill
from tests.shuffle.disks import limit_disks, needs_proc

ROW_COUNTS = [0, 1, 5_000, 100_000]
"""Tables that are smaller and larger than the write buffer."""


def numbers(rows):
    return pa.record_batch({"n": np.arange(rows)})


def test_tables_stay_readable_after_the_file_is_closed(tmp_path):
    with closing(TableSpill(tmp_path)) as spill:
        for rows in ROW_COUNTS:
            spill.append(iter([numbers(rows)]))
        _, tables = spill.read()
    assert list(tables) == [pa.table(numbers(rows)) for rows in ROW_COUNTS]


@needs_proc
@pytest.mark.parametrize("rows", ROW_COUNTS)
def test_a_full_disk_fails_the_append(rows, tmp_path, monkeypatch):
    limit_disks(monkeypatch, {tmp_path: 100})
    with closing(TableSpill(tmp_path)) as spill, pytest.raises(OSError, match="No space left"):
        spill.append(iter([numbers(rows)]))
