"""The folder store creates objects atomically, despite crashes and disk errors."""

import errno
import os
import signal
import subprocess
import sys
import time

import pytest

from laminar.errors import NotDurableError, StoreError
from laminar.storage.local.folder_store import FolderStore
from laminar.support import durable
from laminar.testing.storage import STORE_CHECKS


def files_in(folder):
    return sorted(
        path.relative_to(folder).as_posix() for path in folder.rglob("*") if path.is_file()
    )


@pytest.mark.parametrize("check", STORE_CHECKS, ids=lambda check: check.__name__)
def test_keeps_the_contract(check, tmp_path):
    check(FolderStore(tmp_path / "not" / "there yet"))


def test_an_object_is_an_ordinary_file_and_nothing_else_is_left(tmp_path):
    store = FolderStore(tmp_path)
    store.create("job/log/1", b"one")
    with pytest.raises(StoreError, match="job/log/1 already exists"):
        store.create("job/log/1", b"two")
    assert files_in(tmp_path) == ["job/log/1"]
    assert (tmp_path / "job/log/1").read_bytes() == b"one"


def test_a_repeated_create_succeeds_for_any_bytes(tmp_path):
    store, content = FolderStore(tmp_path), bytes(range(256))
    store.create("a", content)
    store.create("a", content)
    assert store.read("a").to_pybytes() == content


def test_foreign_files_are_not_listed(tmp_path):
    store = FolderStore(tmp_path)
    store.create("a", b"")
    (tmp_path / ".DS_Store").touch()
    (tmp_path / "a copy").touch()
    assert store.names() == ["a"]


KILLED = """
import sys
from laminar.storage.local.folder_store import FolderStore

store = FolderStore(sys.argv[1])
for number in range(1_000_000):
    store.create(f"log/{number}", [b"%d" % number] * 50_000)
    print(number, flush=True)
"""


@pytest.mark.slow
def test_a_killed_writer_leaves_only_whole_objects(tmp_path):
    with subprocess.Popen(
        [sys.executable, "-c", KILLED, tmp_path], stdout=subprocess.PIPE
    ) as process:
        for _ in range(20):
            acknowledged = int(process.stdout.readline())
        process.send_signal(signal.SIGKILL)
        acknowledged = max([acknowledged, *map(int, process.stdout.read().split(b"\n")[:-1])])
    store = FolderStore(tmp_path)
    names = store.names("log/")
    assert {f"log/{number}" for number in range(acknowledged + 1)} <= set(names)
    for name in names:
        assert bytes(store.read(name)) == name[4:].encode() * 50_000


def test_old_temporary_files_of_dead_writers_are_deleted(tmp_path):
    FolderStore(tmp_path).create("a", b"")
    old, new = tmp_path / ".unfinished" / "old", tmp_path / ".unfinished" / "new"
    old.write_bytes(b"half")
    new.write_bytes(b"half")
    os.utime(old, (time.time() - 7200,) * 2)
    assert FolderStore(tmp_path).names() == ["a"]
    assert files_in(tmp_path) == [".unfinished/new", "a"]


def fail(number):
    def raise_it(*arguments, **options):
        raise OSError(number, os.strerror(number))

    return raise_it


def test_a_failed_file_sync_raises_not_durable_error_and_leaves_nothing(tmp_path, monkeypatch):
    store = FolderStore(tmp_path)
    store.create("a", b"")
    monkeypatch.setattr(os, "fsync", fail(errno.EIO))
    with pytest.raises(NotDurableError, match=r"may have lost .*Input/output error"):
        store.create("b", b"b")
    monkeypatch.undo()
    assert store.names() == ["a"]
    assert files_in(tmp_path) == ["a"]


def test_a_failed_folder_sync_raises_not_durable_error(tmp_path, monkeypatch):
    store = FolderStore(tmp_path)
    store.create("a", b"")
    monkeypatch.setattr("laminar.storage.local.folder_store.sync_folder", fail(errno.EIO))
    with pytest.raises(NotDurableError):
        store.create("b", b"b")
    with pytest.raises(NotDurableError):
        store.read("a")


def test_a_full_disk_leaves_nothing(tmp_path):
    """A file size limit of 64 KiB stands in for the full disk."""
    store = FolderStore(tmp_path)
    store.create("a", b"")
    resource = pytest.importorskip("resource")
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    handler = signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    try:
        resource.setrlimit(resource.RLIMIT_FSIZE, (65_536, limits[1]))
        with pytest.raises(StoreError, match=r"cannot write .*/b: File too large"):
            store.create("b", bytes(100_000))
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
        signal.signal(signal.SIGXFSZ, handler)
    assert files_in(tmp_path) == ["a"]


def test_a_file_system_without_hard_links_is_refused_with_the_reason(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "link", fail(errno.EPERM))
    with pytest.raises(StoreError, match="has no hard links"):
        FolderStore(tmp_path).create("a", b"")
    assert files_in(tmp_path) == []


def test_new_folders_are_on_disk_before_the_object_is(tmp_path, monkeypatch):
    synced = []

    def sync(folder):
        synced.append(folder.relative_to(tmp_path).as_posix())
        durable.sync_folder(folder)

    monkeypatch.setattr("laminar.storage.local.folder_store.sync_folder", sync)
    store = FolderStore(tmp_path / "new" / "store")
    store.create("job/log/1", b"")
    assert synced[:4] == [".", "new", "new/store", "new/store/job"]
    assert synced[-1] == "new/store/job/log"
    synced.clear()
    store.create("job/log/2", b"")
    assert synced == ["new/store/job/log"]
