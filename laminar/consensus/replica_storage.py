"""``ReplicaStorage``: what a replica keeps on disk, and how it begins from there.

The superblock says who it is, its term and its vote; the log begins with a snapshot. Both are
durable when :meth:`ReplicaStorage.save` returns. Calls block.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TypeVar

import msgspec

from laminar.consensus.entries import Entry, Saved, Snapshot, Write
from laminar.consensus.membership import Membership, ReplicaId, node_of, replica_id
from laminar.errors import ConfigError, CorruptObjectError
from laminar.model import NodeId
from laminar.storage.local.append_log import AppendLog
from laminar.storage.local.disk import Disk
from laminar.storage.local.superblock import Superblock

_LOG = "log"
_T = TypeVar("_T")


class _Identity(msgspec.Struct, frozen=True, array_like=True):
    """The content of the superblock."""

    replica: ReplicaId
    cluster: str = ""
    """Empty until it belongs to one."""
    term: int = 0
    vote: ReplicaId | None = None


class _Entries(msgspec.Struct, frozen=True, array_like=True):
    """A record of the log: ``entries`` take the place of all from the first one's index on."""

    commit: int
    entries: tuple[Entry, ...]


class ReplicaStorage:
    """The replica of ``node`` on ``disk``; ``new_disk`` names the disk if it is blank.

    Raises :class:`~laminar.errors.ConfigError` when it belongs to another node, and
    :class:`~laminar.errors.CorruptObjectError` when anything that was promised may be lost, or
    promised by another copy of it. Errors of the disk are passed on.
    """

    def __init__(self, disk: Disk, node: NodeId, new_disk: str) -> None:
        self.saved: Saved | None = None
        """What there was to begin with; ``None`` when it belongs to no cluster yet."""
        self._disk = disk
        self._superblock = Superblock(disk)
        self._log = AppendLog(disk, _LOG)
        with _saying_what_to_do(disk):
            content = self._superblock.open()
            if content is not None:
                self._identity = _decode(content, _Identity)
            elif disk.read(_LOG) is not None:
                raise CorruptObjectError(f"{disk} has a log and no superblock")
            else:
                self._write_identity(_Identity(replica_id(node, new_disk)))
            if (owner := node_of(self.replica)) != node:
                raise ConfigError(f"{disk} belongs to the node {owner}: give {node} one of its own")
            if self.cluster:
                self.saved = self._read()

    @property
    def replica(self) -> ReplicaId:
        """Who this is."""
        return self._identity.replica

    @property
    def cluster(self) -> str:
        """To which cluster it belongs; empty for none."""
        return self._identity.cluster

    @property
    def log_bytes(self) -> int:
        """The size of the log on disk."""
        return self._log.bytes

    def join(self, cluster: str, membership: Membership) -> Saved:
        """Belong to ``cluster``, which began with ``membership``, from now on."""
        self.saved = Saved(Snapshot(0, 0, membership))
        self._log.create([msgspec.msgpack.encode(self.saved.snapshot)])
        self._write_identity(_Identity(self.replica, cluster))
        return self.saved

    def save(self, writes: Sequence[Write]) -> None:
        """Make ``writes`` durable.

        When it raises :class:`~laminar.errors.StoreError` but not
        :class:`~laminar.errors.NotDurableError`, the same call can be repeated.
        """
        term, vote = writes[-1].term, writes[-1].vote
        if (term, vote) != (self._identity.term, self._identity.vote):
            self._write_identity(_Identity(self.replica, self.cluster, term, vote))
        records: list[bytes] = []
        for write in writes:
            entries = msgspec.msgpack.encode(_Entries(write.commit, write.entries))
            if write.snapshot is not None:
                self._log.create([msgspec.msgpack.encode(write.snapshot), entries])
                records = []
            elif write.entries:
                records.append(entries)
        if records:
            self._log.append(records)

    def _write_identity(self, identity: _Identity) -> None:
        self._superblock.write(msgspec.msgpack.encode(identity))
        self._identity = identity

    def _read(self) -> Saved:
        first, *others = self._log.open()
        snapshot = _decode(first, Snapshot)
        commit, entries = snapshot.index, list[Entry]()
        for record in others:
            part = _decode(record, _Entries)
            commit = max(commit, part.commit)
            if part.entries:
                position = part.entries[0].index - snapshot.index - 1
                if not 0 <= position <= len(entries):
                    raise CorruptObjectError(f"the log in {self._disk} has a gap")
                entries[position:] = part.entries
        if commit > snapshot.index + len(entries):
            raise CorruptObjectError(f"the log in {self._disk} lacks entries that were committed")
        identity = self._identity
        return Saved(snapshot, identity.term, identity.vote, commit, tuple(entries))


def _decode(data: bytes, kind: type[_T]) -> _T:
    try:
        return msgspec.msgpack.decode(data, type=kind)
    except msgspec.MsgspecError as error:
        raise ConfigError(f"it was written by another version of Laminar: {error}") from error


@contextmanager
def _saying_what_to_do(disk: Disk) -> Iterator[None]:
    try:
        yield
    except CorruptObjectError as error:
        raise CorruptObjectError(
            f"{error}. This replica may not know all that it has promised, and does not start. "
            f"Delete {disk} and start the node again: it becomes a new replica, which gets all "
            "data from the others when it takes the place of this one among the voters"
        ) from error
