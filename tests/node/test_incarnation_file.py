"""The incarnation, persisted across restarts."""

import os
import stat

import pytest

from laminar.errors import ConfigError
from laminar.node.incarnation_file import IncarnationFile


def test_incarnation_increases_when_the_clock_goes_back(tmp_path):
    path = tmp_path / "state"
    first = IncarnationFile(path).begin(2_000_000)
    assert first == 2_000_000
    second = IncarnationFile(path).begin(1_000)
    assert second > first
    third = IncarnationFile(path).begin(9 * 10**18)
    assert third == 9 * 10**18


def test_renewed_incarnation_is_persisted(tmp_path):
    path = tmp_path / "state"
    state_file = IncarnationFile(path)
    state_file.begin(1_000)
    state_file.note(10**15)
    state_file.note(5)
    assert IncarnationFile(path).begin(2_000) > 10**15
    assert [file.name for file in tmp_path.iterdir()] == ["state"]


@pytest.mark.parametrize("content", [b"soon", b"-1", b"\xff", b"1" * 20, b""])
def test_foreign_file_is_refused_and_left_unchanged(tmp_path, content):
    path = tmp_path / "state"
    path.write_bytes(content)
    with pytest.raises(ConfigError, match="state file"):
        IncarnationFile(path)
    assert path.read_bytes() == content


@pytest.mark.skipif(os.name != "posix", reason="folders are synced on POSIX")
def test_incarnation_is_synced_before_use(tmp_path, monkeypatch):
    """First the content is synced, then the directory entry."""
    synced = []

    def fsync(descriptor):
        is_folder = stat.S_ISDIR(os.fstat(descriptor).st_mode)
        synced.append("folder" if is_folder else "file")
        assert (tmp_path / "state").exists() == is_folder

    monkeypatch.setattr("os.fsync", fsync)
    IncarnationFile(tmp_path / "state").begin(1)
    assert synced == ["file", "folder"]


def test_unwritable_file_is_a_config_error(tmp_path):
    state_file = IncarnationFile(tmp_path / "folder" / "state")
    with pytest.raises(ConfigError, match="cannot write"):
        state_file.begin(1)
