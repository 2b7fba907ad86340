"""Files that a worker writes into a folder."""

import errno

import pytest

from laminar.errors import OutputError
from laminar.io.write import part_files as module
from laminar.io.write.part_files import FolderFiles

NAMES = ["part-0", "day=3/hour=2/part-1"]


def written(files):
    """Write and finish non-empty files."""
    for name in NAMES:
        file = files.create(name)
        with file.open() as opened:
            opened.write(b"rows")
        assert file.finish() == 4


def test_a_receipt_means_that_the_file_and_its_folders_are_synced(tmp_path, monkeypatch):
    synced = []
    monkeypatch.setattr(module, "sync_file", synced.append)
    monkeypatch.setattr(module, "sync_folder", synced.append)
    files = FolderFiles(tmp_path)
    written(files)
    assert list(files.receipts(NAMES)) == NAMES
    folders = {tmp_path, tmp_path / "day=3", tmp_path / "day=3" / "hour=2"}
    assert set(synced) == {tmp_path / name for name in NAMES} | folders
    assert set(synced[-len(folders) :]) == folders


def test_writeback_covers_each_byte_once_in_large_ranges(tmp_path, monkeypatch):
    ranges, step = [], module.WRITEBACK_BYTES * 2 // 3
    monkeypatch.setattr(module, "start_writeback", lambda _, *bounds: ranges.append(bounds))
    file = FolderFiles(tmp_path).create("part-0")
    with file.open() as sink:
        for _ in range(5):
            sink.write(bytes(step))
            file.appended(sink)
    assert ranges == [(0, 2 * step), (2 * step, 4 * step)]


def test_a_failed_fsync_gives_no_receipt(tmp_path, monkeypatch):
    def fail(path):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(module, "sync_file", fail)
    files = FolderFiles(tmp_path)
    written(files)
    with pytest.raises(OutputError, match=r"part-0: No space left on device"):
        files.receipts(NAMES)
