"""Files are reloaded however they change, and an invalid file keeps the previous value."""

import logging
import os
import shutil
from pathlib import Path

import pytest

from laminar.errors import ConfigError
from laminar.support.reloading import Reloadable


def load(path):
    text = path.read_text()
    if "broken" in text:
        raise ConfigError(f"{path} is broken")
    return text


class Mounted:
    """A secret as Kubernetes mounts it: ``FILE -> ..data/FILE`` and ``..data -> ..NUMBER``."""

    def __init__(self, folder: Path) -> None:
        self.path = folder / "file"
        self._folder = folder
        self._number = 0

    def put(self, text: str) -> None:
        """Replace all files at once, as the kubelet does, and make them read-only."""
        self._number += 1
        new = self._folder / f"..{self._number}"
        new.mkdir()
        (new / "file").write_text(text)
        (new / "file").chmod(0o400)
        new.chmod(0o500)
        link = self._folder / "..data_tmp"
        link.symlink_to(new.name)
        before = self._folder / "..data"
        old = before.resolve() if before.exists() else None
        link.replace(before)
        if old is None:
            self.path.symlink_to("..data/file")
        else:
            old.chmod(0o700)
            shutil.rmtree(old)


class Plain:
    """A file that is written in place, with the time of its last change kept as ``cp -p`` does."""

    def __init__(self, folder: Path) -> None:
        self.path = folder / "file"

    def put(self, text: str) -> None:
        self.path.write_text(text)
        os.utime(self.path, ns=(0, 0))


@pytest.mark.parametrize("kind", [Mounted, Plain])
def test_a_change_is_reloaded_and_an_invalid_one_is_logged_once(kind, tmp_path, caplog):
    file = kind(tmp_path)
    file.put("one")
    found = Reloadable([file.path], lambda: load(file.path))
    assert (found.value, found.refresh()) == ("one", False)
    file.put("two")  # as long as the one before
    assert (found.refresh(), found.value, found.refresh()) == (True, "two", False)
    file.put("broken")
    with caplog.at_level(logging.WARNING, "laminar"):
        assert [found.refresh() for _ in range(3)] == [False] * 3
    (warning,) = caplog.messages  # once
    assert f"{file.path} is broken" in warning
    assert found.value == "two"
    statistics = found.statistics()
    assert (statistics.reloads, statistics.failures) == (1, 1)
    assert "is broken" in statistics.last_failure
    file.put("six")
    assert (found.refresh(), found.value) == (True, "six")
    assert found.statistics().last_failure is None


def test_a_file_is_reloaded_after_its_permissions_are_fixed(tmp_path):
    """A chmod changes neither the content nor the modification time."""
    path = tmp_path / "file"

    def load_private():
        if path.stat().st_mode & 0o077:
            raise ConfigError("others may read it")
        return path.read_text()

    path.write_text("one")
    path.chmod(0o600)
    found = Reloadable([path], load_private)
    path.write_text("two")
    path.chmod(0o644)
    assert not found.refresh()
    path.chmod(0o600)
    assert (found.refresh(), found.value) == (True, "two")


def test_a_file_that_changes_while_it_is_read_is_read_again(tmp_path):
    path = tmp_path / "file"
    path.write_text("half")

    def load_slowly():
        text = path.read_text()
        if text == "half":
            path.write_text("the whole")
        return text

    found = Reloadable([path], load_slowly)
    assert found.value == "half"
    assert (found.refresh(), found.value) == (True, "the whole")
