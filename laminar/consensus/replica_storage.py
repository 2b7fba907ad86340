"""``ReplicaStorage``: persists and recovers the state of a replica.

The superblock holds its identity, term and vote; the log begins with a snapshot. Both are durable
when :meth:`ReplicaStorage.save` returns. Calls block.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final, TypeVar

import msgspec

from laminar.consensus.entries import Entry, PersistentState, Snapshot, Write
from laminar.consensus.membership import CLUSTER_VERSION, ReplicaId, ReplicaSet, node_of, replica_id
from laminar.consensus.record_format import RecordFormat
from laminar.errors import ConfigError, CorruptObjectError
from laminar.model import NodeId
from laminar.storage.local.append_log import AppendLog
from laminar.storage.local.disk import Disk
from laminar.storage.local.superblock import Superblock
from laminar.support.format_versions import check_version

FORMAT: Final = RecordFormat("Raft log", 2)
"""Covers the identity, snapshots and entries. Version 2 adds the cluster version to memberships."""

_LOG = "log"
FILES: Final = ("superblock-0", "superblock-1", _LOG)
_T = TypeVar("_T")


class _Identity(msgspec.Struct, frozen=True, array_like=True):
    """The content of the superblock."""

    replica: ReplicaId
    cluster: str = ""
    """The cluster id; empty until the replica joins one."""
    term: int = 0
    vote: ReplicaId | None = None


class _Entries(msgspec.Struct, frozen=True, array_like=True):
    """A log record: ``entries`` replace all entries from the first one's index on."""

    commit: int
    entries: tuple[Entry, ...]


class ReplicaStorage:
    """The replica of ``node`` on ``disk``; ``new_disk`` names the disk if it is blank.

    Raises :class:`~laminar.errors.ConfigError` when it belongs to another node, and
    :class:`~laminar.errors.CorruptObjectError` when a vote or acknowledged entry may have been
    lost, or may have come from another copy of the replica. Disk errors propagate.

    Data of a newer release, or data that ``check`` rejects, is not modified.
    """

    def __init__(
        self,
        disk: Disk,
        node: NodeId,
        new_disk: str,
        check: Callable[[PersistentState, object], None] | None = None,
    ) -> None:
        self.saved: PersistentState | None = None
        """The state loaded at startup; ``None`` until the replica joins a cluster."""
        self._disk, self._check = disk, check
        self._superblock = Superblock(disk)
        self._log = AppendLog(disk, _LOG)
        with _with_remedy(disk):
            content = self._superblock.open(lambda content: FORMAT.check(content, disk))
            if content is not None:
                self._identity = _decode_identity(content, disk, node)
            elif disk.read(_LOG) is not None:
                raise CorruptObjectError(f"{disk} has a log and no superblock")
            else:
                self._write_identity(_Identity(replica_id(node, new_disk)))
            if self.cluster:
                self._log.open(self._load)

    @property
    def replica(self) -> ReplicaId:
        """The replica id."""
        return self._identity.replica

    @property
    def cluster(self) -> str:
        """The cluster id; empty until the replica joins one."""
        return self._identity.cluster

    @property
    def log_bytes(self) -> int:
        """The size of the log on disk."""
        return self._log.bytes

    def join(self, cluster: str, membership: ReplicaSet) -> PersistentState:
        """Persist that the replica has joined ``cluster``, with the initial ``membership``."""
        self.saved = PersistentState(Snapshot(0, 0, membership))
        self._log.create([FORMAT.encode(self.saved.snapshot)])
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
            entries = FORMAT.encode(_Entries(write.commit, write.entries))
            if write.snapshot is not None:
                self._log.create([FORMAT.encode(write.snapshot), entries])
                records = []
            elif write.entries:
                records.append(entries)
        if records:
            self._log.append(records)

    def _write_identity(self, identity: _Identity) -> None:
        self._superblock.write(FORMAT.encode(identity))
        self._identity = identity

    def _load(self, records: list[bytes]) -> None:
        self.saved = _decode_log(records, self._disk, self._identity)
        if self._check is not None:
            self._check(self.saved, self._disk)


def read_replica(disk: Disk, node: NodeId) -> PersistentState | None:
    """Read the replica of ``node``, or a copy of it, without modifying it."""
    content = Superblock(disk).read()
    if content is None:
        return None
    identity = _decode_identity(content, disk, node)
    return _decode_log(AppendLog(disk, _LOG).read(), disk, identity) if identity.cluster else None


def replace_replica(disk: Disk, replica: ReplicaId, cluster: str, snapshot: Snapshot) -> None:
    """Make ``disk`` the first replica of the new ``cluster``, starting from ``snapshot``.

    The identity is written first. A crash then leaves the old log under an identity that is not
    among its voters, so the replica takes no part in either cluster.
    """
    superblock = Superblock(disk)
    superblock.read()  # the new copies must supersede the existing ones
    superblock.write(FORMAT.encode(_Identity(replica, cluster, snapshot.term)))
    AppendLog(disk, _LOG).create([FORMAT.encode(snapshot)])


def _decode_identity(content: bytes, disk: Disk, node: NodeId) -> _Identity:
    identity = _decode(content, _Identity, disk)
    if (owner := node_of(identity.replica)) != node:
        raise ConfigError(f"{disk} belongs to the node {owner}: give {node} its own folder")
    return identity


def _decode_log(records: list[bytes], disk: Disk, identity: _Identity) -> PersistentState:
    first, *others = records
    snapshot = _decode(first, Snapshot, disk)
    commit, entries = snapshot.index, list[Entry]()
    for record in others:
        part = _decode(record, _Entries, disk)
        commit = max(commit, part.commit)
        if part.entries:
            position = part.entries[0].index - snapshot.index - 1
            if not 0 <= position <= len(entries):
                raise CorruptObjectError(f"the log in {disk} has a gap")
            entries[position:] = part.entries
    if commit > snapshot.index + len(entries):
        raise CorruptObjectError(f"the log in {disk} lacks entries that were committed")
    for membership in filter(None, (snapshot.membership, *(entry.membership for entry in entries))):
        check_version("cluster", disk, membership.version, CLUSTER_VERSION)
    return PersistentState(snapshot, identity.term, identity.vote, commit, tuple(entries))


def _decode(data: bytes, kind: type[_T], disk: Disk) -> _T:
    FORMAT.check(data, disk)
    try:
        return msgspec.msgpack.decode(data, type=kind)
    except msgspec.MsgspecError as error:
        raise ConfigError(f"{disk} was written by another version of Laminar: {error}") from error


@contextmanager
def _with_remedy(disk: Disk) -> Iterator[None]:
    try:
        yield
    except CorruptObjectError as error:
        raise CorruptObjectError(
            f"{error}. This replica may have lost votes or entries, so it does not start. If "
            f"`laminar status` on another voter shows a leader, move {disk} aside and restart this "
            "node: it rejoins as a new replica. Otherwise keep the folder, which may be the only "
            "copy, and see `laminar metadata recover --help`"
        ) from error
