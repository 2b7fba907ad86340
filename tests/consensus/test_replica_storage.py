"""The state that a replica loads after a restart."""

from contextlib import closing

import pytest

from laminar.consensus.entries import Entry, Write
from laminar.consensus.membership import ReplicaSet
from laminar.consensus.replica_storage import ReplicaStorage
from laminar.errors import CorruptObjectError
from laminar.storage.local.disk import FolderDisk


def entries(*places):
    return tuple(Entry(index, term, b"x") for index, term in places)


def restart(folder, *writes):
    """Save ``writes`` in a new replica, one by one, and read what is there."""
    with closing(FolderDisk(folder)) as disk:
        storage = ReplicaStorage(disk, "a", "1")
        storage.join("mine", ReplicaSet(("a@1",)))
        for write in writes:
            storage.save([write])
    with closing(FolderDisk(folder)) as disk:
        return ReplicaStorage(disk, "a", "2").saved


def test_newer_entries_overwrite_conflicting_ones(tmp_path):
    saved = restart(
        tmp_path,
        Write(1, 1, None, 0, entries((1, 1), (2, 1), (3, 1))),
        Write(2, 2, "a@1", 1, entries((2, 2))),
    )
    assert (saved.term, saved.vote, saved.commit) == (2, "a@1", 1)
    assert saved.entries == entries((1, 1), (2, 2))


@pytest.mark.parametrize(
    ("commit", "second", "why"),
    [(0, entries((3, 1)), "has a gap"), (3, entries((2, 1)), "lacks entries that were committed")],
)
def test_an_incomplete_log_is_refused_instead_of_truncated(tmp_path, commit, second, why):
    with pytest.raises(CorruptObjectError, match=why):
        restart(
            tmp_path,
            Write(1, 1, None, 0, entries((1, 1))),
            Write(2, 1, None, commit, second),
        )
