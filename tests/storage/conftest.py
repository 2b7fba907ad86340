import pytest

from laminar.storage.local.disk import FolderDisk


@pytest.fixture
def disk(tmp_path):
    disk = FolderDisk(tmp_path / "replica")
    yield disk
    disk.close()
