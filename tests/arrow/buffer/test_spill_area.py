"""Several spill folders, full and damaged disks, and what remains on them."""

import os
import random

import numpy as np
import pyarrow as pa
import pytest

from laminar import BufferPool, ConfigError, SpillError
from laminar.arrow.buffer import spill_area
from tests.shuffle.disks import (
    disk_bytes,
    flip_byte,
    folders_in,
    limit_disks,
    needs_proc,
    open_files,
)

pytestmark = needs_proc

SCHEMA = pa.schema({"n": pa.int64()})


def add(buffer, size_bytes, partitions=4):
    """Add random rows, and return them."""
    rows = size_bytes // 8 // partitions
    batch = pa.record_batch(
        {"n": np.random.default_rng(rows).integers(1 << 62, size=rows * partitions)}
    )
    buffer.add(batch, [(n, n * rows, (n + 1) * rows) for n in range(partitions)])
    return pa.table(batch)


def read(buffer, partitions=4):
    return pa.concat_tables(buffer.reader(n).read_all() for n in range(partitions))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_full_disks_fail_only_the_buffer_that_needs_the_room(tmp_path, monkeypatch, seed):
    rng, folders = random.Random(seed), folders_in(tmp_path, 1 + seed % 3)
    limit_disks(monkeypatch, {folder: rng.randrange(300_000) for folder in folders})
    monkeypatch.setattr(spill_area, "FILES_MAX", rng.choice([1, 64]))
    held, failures = {}, 0
    with BufferPool(200_000, folders) as pool:
        for _ in range(40):
            buffer = pool.buffer(SCHEMA)
            try:
                held[buffer] = add(buffer, rng.randrange(1000, 190_000))
            except SpillError:
                failures += 1
            if held and rng.random() < 0.3:
                held.pop(closed := rng.choice(list(held)))
                closed.close()
            assert pool.memory_bytes <= 200_000
            assert all(read(buffer) == rows for buffer, rows in held.items())
    assert failures
    assert not open_files(tmp_path)


def test_a_spill_continues_in_the_next_folder(tmp_path, monkeypatch, caplog):
    folders = folders_in(tmp_path, 3)
    limit_disks(monkeypatch, dict(zip(folders, (600_000, 0, 600_000), strict=True)))
    with BufferPool(0, [tmp_path / "missing", *folders]) as pool:
        buffer = pool.buffer(SCHEMA)
        assert add(buffer, 1_000_000, 50) == read(buffer, 50)
        with pytest.raises(SpillError) as failure:
            add(pool.buffer(SCHEMA), 1_000_000)
    assert all(f"{folder}: No space left" in str(failure.value) for folder in folders)
    assert f"skipping the spill folder {tmp_path / 'missing'}: No such file" in caplog.text


def test_folders_take_turns(tmp_path):
    folders = folders_in(tmp_path, 3)
    with BufferPool(0, folders) as pool:
        for _ in range(6):
            add(pool.buffer(SCHEMA), 10_000)
        assert [len(open_files(folder)) for folder in folders] == [2, 2, 2]
    with pytest.raises(ConfigError, match="empty list"):
        BufferPool(0, [])


@pytest.mark.slow
def test_many_buffers_share_files_and_free_their_space_singly(tmp_path):
    with BufferPool(0, tmp_path) as pool:
        held = {(buffer := pool.buffer(SCHEMA)): add(buffer, 64_000 + 32 * n) for n in range(300)}
        assert len(open_files(tmp_path)) == spill_area.FILES_MAX
        for buffer in random.Random(0).sample(list(held), 250):
            buffer.close()
            del held[buffer]
        assert disk_bytes(tmp_path) < 1.25 * sum(rows.nbytes for rows in held.values())
        assert all(read(buffer) == rows for buffer, rows in held.items())


def test_damage_to_any_byte_is_an_error_at_every_read(tmp_path):
    with BufferPool(0, tmp_path) as pool:
        buffer = pool.buffer(SCHEMA)
        rows = add(buffer, 64, 1)
        (fd,) = open_files(tmp_path)
        for offset in range(buffer.spilled_bytes):
            flip_byte(fd, offset)
            reader = buffer.reader(0)
            for _ in range(2):
                with pytest.raises(SpillError, match=f"{tmp_path} is corrupt"):
                    reader.read_all()
            flip_byte(fd, offset)
        assert read(buffer, 1) == rows
        os.ftruncate(fd, 10)
        with pytest.raises(SpillError, match="truncated"):
            read(buffer, 1)
