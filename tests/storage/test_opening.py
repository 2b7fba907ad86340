"""The values that ``open_store`` accepts."""

import pytest

from laminar.errors import ConfigError
from laminar.storage.local.folder_store import FolderStore
from laminar.storage.opening import open_store


def test_a_path_opens_a_folder_store(tmp_path):
    open_store(tmp_path).create("a", b"x")
    open_store(f"{tmp_path}/").create("b", b"x")
    assert open_store(tmp_path).names() == ["a", "b"]


def test_a_store_is_returned_unchanged(tmp_path):
    store = FolderStore(tmp_path)
    assert open_store(store) is store


def test_an_unknown_scheme_is_refused():
    with pytest.raises(ConfigError, match="ftp://host is not a valid store"):
        open_store("ftp://host")
