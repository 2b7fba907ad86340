"""The superblock on a disk with lost and torn writes, and corruption."""

import shutil
from contextlib import closing
from random import Random

import pytest

from laminar.errors import CorruptObjectError
from laminar.storage.local.disk import FolderDisk
from laminar.storage.local.superblock import Superblock
from tests.consensus_simulation.disk import CrashError, SimulatedDisk
from tests.storage.disks import change, crash

RESTARTS = 12


@pytest.mark.parametrize("seed", range(150))
def test_a_superblock_survives_any_crash(seed):
    rng = Random(seed)
    disk = SimulatedDisk(rng, "disk")
    durable = attempted = None
    for restart in range(RESTARTS):
        try:
            disk.crash_in = rng.choice([None, 0, 1, 2])
            superblock = Superblock(disk)
            content = superblock.open()
            assert content in (durable, attempted)
            durable = content
            for number in range(rng.randrange(3)):
                disk.crash_in = rng.choice([None, 0, 1, 2, 3])
                attempted = b"%d %d" % (restart, number)
                superblock.write(attempted)
                durable = attempted
        except CrashError:
            pass
        crash(disk, rng)


def test_a_superblock_survives_the_loss_of_either_copy(disk, tmp_path):
    for lost in ("0", "1"):
        Superblock(disk).open()
        superblock = Superblock(disk)
        superblock.open()
        superblock.write(b"vote " + lost.encode())
        change(tmp_path / f"replica/superblock-{lost}", 60)
        assert Superblock(disk).open() == b"vote " + lost.encode()
        assert Superblock(disk).open() == b"vote " + lost.encode()  # and it is repaired


def test_two_corrupt_copies_are_not_mistaken_for_a_blank_disk(disk, tmp_path):
    assert Superblock(disk).open() is None
    Superblock(disk).write(b"a vote")
    for copy in ("0", "1"):
        change(tmp_path / f"replica/superblock-{copy}", 60)
    with pytest.raises(CorruptObjectError, match="neither copy"):
        Superblock(disk).open()


def test_a_copied_folder_is_refused(tmp_path):
    folder, backup = tmp_path / "replica", tmp_path / "backup"
    with closing(FolderDisk(folder)) as disk:
        Superblock(disk).write(b"a vote")
    shutil.copytree(folder, backup)
    shutil.rmtree(folder)
    shutil.copytree(backup, folder)  # back where it was
    with closing(FolderDisk(folder)) as disk, pytest.raises(CorruptObjectError, match="copied"):
        Superblock(disk).open()
