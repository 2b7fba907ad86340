"""Spill files are compressed only while the disk is the bottleneck."""

from contextlib import contextmanager

import numpy as np
import pyarrow as pa
import pytest

from laminar.arrow.buffer.disk_compression import DiskCompression
from laminar.arrow.buffer.partition_buffer import BufferPool

BATCH = pa.record_batch({"n": np.arange(50_000) % 100, "text": ["a", None] * 25_000})
TABLES = 40


class Disk(DiskCompression):
    """Writes at a fixed rate, in virtual time."""

    def __init__(self, bytes_per_s):
        super().__init__(lambda: self.now)
        self.now, self._bytes_per_s = 0.0, bytes_per_s

    @contextmanager
    def writing(self, size):
        with super().writing(size):
            yield
            self.now += size / self._bytes_per_s


@pytest.mark.parametrize(
    ("bytes_per_s", "compute_s", "compressed"), [(5e6, 0, True), (2e9, 0, False), (5e6, 5, False)]
)
def test_a_buffer_reads_back_what_it_spilled(tmp_path, bytes_per_s, compute_s, compressed):
    with BufferPool(0, tmp_path) as pool:
        disk = pool._area.compression = Disk(bytes_per_s)
        buffer = pool.buffer(BATCH.schema)
        for number in range(TABLES):
            disk.now += compute_s
            buffer.add(BATCH.slice(number), [(number, 0, len(BATCH) - number)])
        for number in range(TABLES):
            assert list(buffer.reader(number)) == [BATCH.slice(number)]
        share = buffer.spilled_bytes / (TABLES * BATCH.nbytes)
        assert share < 0.25 if compressed else share > 0.99
