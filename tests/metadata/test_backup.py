"""Backup, restore and forced restart, and the refusal of newer data in a replica folder."""

import shutil
from contextlib import closing
from dataclasses import replace
from pkgutil import resolve_name

import pytest

from laminar import Node
from laminar.consensus.entries import Entry, Snapshot, Write
from laminar.consensus.membership import ReplicaSet
from laminar.consensus.replica_storage import ReplicaStorage
from laminar.errors import ConfigError, CorruptObjectError, NewerFormatError, StoreError
from laminar.metadata.backup import decode_backup, encode_backup, recover, restore
from laminar.metadata.commands import Begin, Grant, Refused, Transaction, encode_command
from laminar.metadata.state import MetadataState
from laminar.storage.local.disk import FolderDisk
from tests.metadata.test_client import running
from tests.node.clusters import config_of
from tests.wiring import limited

PUT = Transaction(1, 1, 0, {"k": b"v"}, {}, bytes_max=1000)


def write_replica(folder):
    """A snapshot, and one write that the replica does not know to be committed."""
    state, members = MetadataState(0), ReplicaSet(("a@1", "b@1", "c@1"))
    state.apply(encode_command(Begin(100)))
    entry, snapshot = Entry(2, 1, encode_command(PUT)), Snapshot(1, 1, members, state.save())
    with closing(FolderDisk(folder)) as disk:
        storage = ReplicaStorage(disk, "a", "1")
        storage.join("old", members)
        storage.save([Write(1, 1, None, 1, (entry,), snapshot)])


def state_in(folder):
    state = MetadataState(0)
    with closing(FolderDisk(folder)) as disk:
        state.load(ReplicaStorage(disk, "a", "2").saved.snapshot.state)
    return state


def files(folder):
    return {file.name: file.read_bytes() for file in folder.iterdir() if file.is_file()}


@limited
async def test_restoring_one_backup_twice_never_reuses_a_token(tmp_path):
    async with running(tmp_path, "a") as (node,):
        await node.metadata.commit({"k": b"saved"})
        saved, backup = await node.metadata.scan(), await node.voters.backup()
        highest = await node.metadata.commit({"k": b"lost"})
    for folder in (tmp_path / "first", tmp_path / "second"):
        restore(decode_backup(backup, "backup"), folder / "a", "a", "a")
        async with running(folder, "a") as (node,):
            assert await node.metadata.scan() == saved
            async with node.lead("reports") as token:
                assert token > highest
            highest = await node.metadata.commit({"k": b"lost"})


@pytest.mark.slow
@limited
async def test_leased_keys_expire_after_a_restore(tmp_path):
    async with running(tmp_path, "a") as (node,), node.lead("reports") as before:
        state = decode_backup(await node.voters.backup(), "backup")
    assert state.get("leaders/reports")
    restore(state, tmp_path / "new/a", "a", "a")
    async with running(tmp_path / "new", "a") as (node,), node.lead("reports") as after:
        assert after > before


@pytest.mark.slow
@limited
async def test_a_node_without_a_replica_follows_the_restored_cluster(tmp_path):
    def voter(folder):
        return Node(config_of("a", node.local_addr, voters=("a",), replica_folder=folder))

    async with Node(config_of("x", voters=("a",))) as node, node.metadata.watch() as updates:
        async with voter(tmp_path / "old") as old:
            backup = await old.voters.backup()
            lost = await node.metadata.commit({"lost": b""})
            assert "lost" in (await anext(updates)).items
        restore(decode_backup(backup, "backup"), tmp_path / "new", "a", "a")
        async with voter(tmp_path / "new"):
            update = await anext(updates)
            assert (update.complete, update.items) == (True, {})
            assert await node.metadata.commit({"k": b""}) > lost


def test_a_copied_last_replica_is_recovered_with_its_whole_log(tmp_path):
    write_replica(tmp_path / "original")
    folder = shutil.copytree(tmp_path / "original", tmp_path / "copy")
    with pytest.raises(CorruptObjectError, match=r"keep the folder.*metadata recover"):
        state_in(folder)
    result = recover(folder, "a", "abc")
    assert result.cluster != "old"
    assert files(folder / result.previous) == files(tmp_path / "original")
    state = state_in(folder)
    assert state.get("k").value == b"v"
    assert state.apply(encode_command(PUT)) == Refused("session")
    assert state.apply(encode_command(Grant(1))).number > result.revision > 101


def test_revisions_rise_even_if_the_clock_is_behind(tmp_path, monkeypatch):
    write_replica(tmp_path)
    monkeypatch.setattr("time.time_ns", lambda: 0)
    assert recover(tmp_path, "a", "abc").revision == 101 + 10**9


@pytest.mark.parametrize("step", range(6))
def test_an_interrupted_recovery_can_be_repeated(tmp_path, monkeypatch, step):
    write_replica(tmp_path)
    steps = iter(range(step))

    def failing(method):
        def call(*arguments):
            if next(steps, None) is None:
                raise StoreError("interrupted")
            method(*arguments)

        return call

    with monkeypatch.context() as patch:
        for name in ("write", "replace"):
            patch.setattr(FolderDisk, name, failing(getattr(FolderDisk, name)))
        with pytest.raises(StoreError, match="interrupted"):
            recover(tmp_path, "a", "abc")
    recover(tmp_path, "a", "abc")
    assert state_in(tmp_path).get("k").value == b"v"


def test_operator_mistakes_change_nothing(tmp_path):
    write_replica(tmp_path)
    before = files(tmp_path)
    with pytest.raises(ConfigError, match="already holds a replica"):
        restore(MetadataState(0), tmp_path, "a", "abc")
    with pytest.raises(ConfigError, match="restore only on a"):
        restore(MetadataState(0), tmp_path / "b", "b", "abc")
    with pytest.raises(ConfigError, match="belongs to the node a"):
        recover(tmp_path, "b", "abc")
    with closing(FolderDisk(tmp_path)), pytest.raises(ConfigError, match="stop it"):
        recover(tmp_path, "a", "abc")
    with closing(FolderDisk(tmp_path / "b")) as disk:
        ReplicaStorage(disk, "b", "2").join("old", ReplicaSet(("a@1",)))
    with pytest.raises(ConfigError, match="holds no log entries"):
        recover(tmp_path / "b", "b", "abc")
    assert files(tmp_path) == before


def test_a_damaged_or_newer_backup_is_refused():
    data = encode_backup(MetadataState(0))
    for at in range(len(data)):
        for damaged in (data[:at], data[:at] + bytes([data[at] ^ 0x80]) + data[at + 1 :]):
            with pytest.raises(CorruptObjectError, match="the file"):
                decode_backup(damaged, "the file")
    with pytest.raises(NewerFormatError, match="metadata backup format version 2"):
        decode_backup(data.replace(b" 1\n", b" 2\n", 1), "the file")


@pytest.mark.parametrize(
    ("target", "name"),
    [
        ("consensus.replica_storage.FORMAT", "Raft log"),
        ("metadata.commands.COMMAND_FORMAT", "metadata command"),
        ("metadata.state.SNAPSHOT_FORMAT", "metadata snapshot"),
        ("storage.local.append_log._MAGIC", "append log"),
        ("storage.local.superblock._MAGIC", "superblock"),
    ],
)
async def test_a_newer_replica_is_refused_by_name_and_untouched(
    tmp_path, monkeypatch, target, name
):
    current = resolve_name(f"laminar.{target}")
    newer = current.replace(b"1", b"9") if "MAGIC" in target else replace(current, version=9)
    with monkeypatch.context() as patch:
        patch.setattr(f"laminar.{target}", newer)
        write_replica(tmp_path)
    (tmp_path / "log").write_bytes((tmp_path / "log").read_bytes() + b"a torn tail")
    before = files(tmp_path)
    with pytest.raises(NewerFormatError, match=f"{name} format version 9"):
        await Node(config_of("a", voters=("a",), replica_folder=tmp_path)).__aenter__()
    with pytest.raises(NewerFormatError, match=f"{name} format version 9"):
        recover(tmp_path, "a", "a")
    assert files(tmp_path) == before
