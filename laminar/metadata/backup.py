"""Disaster recovery of the voters' store: backup, restore and forced restart.

Invariant: a recovered store belongs to a new cluster, so replicas of the old one cannot affect it,
and its revisions are higher than any that the old cluster issued. Calls block.
"""

from __future__ import annotations

import re
import secrets
import time
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Final

from laminar.consensus.entries import PersistentState, Snapshot
from laminar.consensus.membership import CLUSTER_VERSION, ReplicaSet, replica_id
from laminar.consensus.replica_storage import FILES, read_replica, replace_replica
from laminar.errors import ConfigError, CorruptObjectError
from laminar.metadata.state import SNAPSHOT_FORMAT, MetadataState, check_formats
from laminar.model import NodeId
from laminar.storage.local.disk import FolderDisk
from laminar.support.format_versions import check_version

_VERSION: Final = 1
_MAGIC: Final = b"laminar metadata backup "
_DIGEST_BYTES: Final = 32

_REVISION_GAP: Final = 10**9
"""Revisions to skip when the clock is behind the store, and so cannot bound the lost history."""


@dataclass(frozen=True, slots=True)
class Recovered:
    """The new cluster."""

    cluster: str
    keys: int
    revision: int
    previous: str | None
    """The folder with a copy of the replaced replica, if there was one."""


def encode_backup(state: MetadataState) -> bytes:
    """A header line with the format version, a SHA-256 digest, and the snapshot."""
    snapshot = state.save()
    return b"%b%d\n%b%b" % (_MAGIC, _VERSION, sha256(snapshot).digest(), snapshot)


def decode_backup(data: bytes, where: object) -> MetadataState:
    """Verify and load a backup.

    Raises :class:`~laminar.errors.CorruptObjectError` or :class:`~laminar.errors.NewerFormatError`.
    """
    header = re.match(_MAGIC + rb"(\d{1,9})\n", data)
    if header is None:
        raise CorruptObjectError(f"{where} was not written by `laminar metadata backup`")
    check_version("metadata backup", where, int(header[1]), _VERSION)
    start = header.end() + _DIGEST_BYTES
    digest, snapshot = data[header.end() : start], data[start:]
    if sha256(snapshot).digest() != digest:
        raise CorruptObjectError(f"{where} is truncated or damaged: use another backup")
    SNAPSHOT_FORMAT.check(snapshot, where)
    state = MetadataState(0)
    state.load(snapshot)
    return state


def restore(
    state: MetadataState, folder: Path, node: NodeId, voters: Sequence[NodeId]
) -> Recovered:
    """Create a new cluster with ``state`` in the empty replica folder of the first voter."""
    if node != min(voters):  # restoring on each voter, as with etcd, would create several clusters
        raise ConfigError(
            f"restore only on {min(voters)}, the voter with the lowest id. Start {node} with an "
            "empty replica folder afterwards: it receives the data from there"
        )
    with closing(FolderDisk(folder)) as disk:
        if any((folder / name).exists() for name in FILES):
            raise ConfigError(
                f"{folder} already holds a replica, which may be newer than the backup: move it "
                "aside, or restart from it with `laminar metadata recover`"
            )
        return _bootstrap(disk, state, node, voters, None)


def recover(folder: Path, node: NodeId, voters: Sequence[NodeId]) -> Recovered:
    """Force a new cluster from the surviving replica in ``folder``, and keep a copy of it."""
    remedy = "run this on a voter that still has its data, or use `laminar metadata restore`"
    if not folder.is_dir():
        raise ConfigError(f"{folder} does not exist: {remedy}")
    with closing(FolderDisk(folder)) as disk:
        try:
            saved = read_replica(disk, node)
        except CorruptObjectError as error:
            raise CorruptObjectError(f"{error}. Keep the folder, and {remedy}") from error
        if saved is None or not saved.last_index:
            raise ConfigError(f"{folder} holds no log entries: {remedy}")
        check_formats(saved, folder)
        state = _replay(saved)
        previous = folder / f"before-recovery-{time.time_ns()}"
        with closing(FolderDisk(previous)) as copy:
            for name in FILES:
                if (content := disk.read(name)) is not None:
                    copy.replace(name, content)
        return _bootstrap(disk, state, node, voters, str(previous))


def _replay(saved: PersistentState) -> MetadataState:
    """Apply the whole log: the stored commit index lags behind acknowledged writes."""
    state = MetadataState(0)
    if saved.snapshot.state:
        state.load(saved.snapshot.state)
    for entry in saved.entries:
        if entry.command:
            state.apply(entry.command)
    return state


def _bootstrap(
    disk: FolderDisk,
    state: MetadataState,
    node: NodeId,
    voters: Sequence[NodeId],
    previous: str | None,
) -> Recovered:
    # Revisions start at the clock and grow more slowly, so the clock exceeds every lost revision.
    # A fixed increment would repeat revisions when one backup is restored twice.
    now_us = time.time_ns() // 1_000
    state.restart_at(now_us if now_us > state.revision else state.revision + _REVISION_GAP)
    replica, cluster = replica_id(node, secrets.token_hex(6)), secrets.token_hex(8)
    # The leader replaces these placeholders when their nodes join with empty folders.
    others = tuple(sorted(replica_id(voter, "0") for voter in voters if voter != node))
    membership = ReplicaSet((replica,), others, CLUSTER_VERSION)
    replace_replica(disk, replica, cluster, Snapshot(1, 1, membership, state.save()))
    return Recovered(cluster, len(state), state.revision, previous)
