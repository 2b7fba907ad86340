import pytest

from laminar.errors import ConfigError, NotDurableError, StoreError
from laminar.storage.local import disk as disk_module
from laminar.storage.local.append_log import AppendLog
from laminar.storage.local.disk import FolderDisk


def test_two_processes_cannot_use_one_folder(disk, tmp_path):
    with pytest.raises(ConfigError, match="another process"):
        FolderDisk(tmp_path / "replica")


def test_a_failed_fsync_raises_not_durable_error(disk, monkeypatch):
    log = AppendLog(disk, "log")
    log.create([b"one"])

    def fail(_):
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(disk_module, "_synchronise", fail)
    with pytest.raises(NotDurableError, match="may have lost"):
        log.append([b"two"])


def test_a_write_succeeds_once_a_full_disk_has_space(disk, monkeypatch):
    log = AppendLog(disk, "log")
    log.create([b"one"])
    with monkeypatch.context() as full:

        def fail(*_):
            raise OSError(28, "No space left on device")

        full.setattr(disk_module.os, "pwrite", fail)
        with pytest.raises(StoreError, match="No space left") as caught:
            log.append([b"two"])
        assert not isinstance(caught.value, NotDurableError)
    log.append([b"two"])
    assert AppendLog(disk, "log").open() == [b"one", b"two"]
