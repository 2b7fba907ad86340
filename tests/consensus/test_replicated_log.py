"""The driver: three logs in one process, on real folders."""

import shutil
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

import anyio
import pytest

from laminar.config import ConsensusConfig
from laminar.consensus import replicated_log
from laminar.consensus.replicated_log import ReplicatedLog
from laminar.errors import (
    ConfigError,
    CorruptObjectError,
    NotDurableError,
    NotLeaderError,
    StoreError,
)
from laminar.storage.local.disk import FolderDisk

QUICK = ConsensusConfig(election_timeout_s=0.4, heartbeat_s=0.04, compact_bytes=2000)


class Texts:
    """A state machine: all commands so far, also when somebody was not sure and repeated one."""

    def __init__(self):
        self.texts = []

    def apply(self, command):
        text = command.decode()
        if text not in self.texts:
            self.texts.append(text)
        return self.texts.index(text) + 1

    def save(self):
        return "\n".join(self.texts).encode()

    def load(self, state):
        self.texts = state.decode().split("\n")


async def until(condition):
    with anyio.fail_after(30):
        while not condition():  # noqa: ASYNC110 - nothing tells
            await anyio.sleep(0.01)


class Trio:
    """Three nodes, of which some run."""

    def __init__(self, folder, config=QUICK):
        self.folder, self.config = folder, config
        self.logs, self.machines, self.errors = {}, {}, []
        self.cut = False

    @asynccontextmanager
    async def running(self, name, voters="abc"):
        machine = self.machines[name] = Texts()

        def send(peer, data):
            if peer in self.logs and name in self.logs and not self.cut:
                self.logs[peer].receive(name, data)

        log = ReplicatedLog(
            name, self.folder / name, voters, machine, send, self.errors.append, self.config
        )
        async with log:
            self.logs[name] = log
            try:
                yield log
            finally:
                del self.logs[name]

    async def leader(self):
        await until(lambda: any(self.role(log) == "leader" for log in self.logs.values()))
        return next(log for log in self.logs.values() if self.role(log) == "leader")

    async def propose(self, command):
        """Ask whoever leads. On a busy machine that may change."""
        while True:
            with suppress(NotLeaderError):
                return await (await self.leader()).propose(command)

    @staticmethod
    def role(log):
        return log.statistics(lambda _: True).role


async def test_what_one_proposes_all_apply(tmp_path):
    trio = Trio(tmp_path)
    async with trio.running("a"), trio.running("b"), trio.running("c"):
        assert await trio.propose(b"one") == 1
        assert await trio.propose(b"two") == 2
        await until(lambda: all(each.texts == ["one", "two"] for each in trio.machines.values()))
        follower = next(log for log in trio.logs.values() if trio.role(log) == "follower")
        with pytest.raises(NotLeaderError, match="is not the leader"):
            await follower.propose(b"three")


async def test_who_was_away_gets_what_was_compacted(tmp_path, caplog):
    caplog.set_level("INFO", replicated_log.__name__)
    trio = Trio(tmp_path, replace(QUICK, entries_kept_max=1))
    async with trio.running("a"), trio.running("b"):
        async with trio.running("c") as log:
            await trio.propose(b"0")
            await until(lambda: trio.machines["c"].texts)
        for number in range(1, 100):
            await trio.propose(b"%d " % number * 20)
        async with trio.running("c"):
            await until(lambda: trio.machines["c"].texts == trio.machines["a"].texts)
    for step in (
        "has joined the cluster",
        "loaded the log up to entry",
        "is installing a snapshot up to",
    ):
        assert f"{log.statistics(bool).replica} {step}" in caplog.text


async def test_who_lost_its_disk_is_taken_in_again(tmp_path):
    trio = Trio(tmp_path)
    async with trio.running("a"), trio.running("b"):
        async with trio.running("c") as log:
            await trio.propose(b"one")
            before = log.statistics(bool).replica
        shutil.rmtree(tmp_path / "c")
        async with trio.running("c") as log:
            assert trio.role(log) == "joining"
            await until(lambda: trio.role(log) == "follower")  # it was a learner until it had all
            assert log.statistics(bool).replica != before
            assert log.statistics(bool).voters == ("a", "b", "c")
            assert trio.machines["c"].texts == ["one"]


async def test_a_single_node_leads_at_once_and_remembers(tmp_path):
    trio = Trio(tmp_path)
    for life in range(1, 4):
        async with trio.running("a", "a") as log:
            with anyio.fail_after(5):
                async with log.lead("reports") as term:
                    assert term == life
                    assert await log.propose(b"%d" % life) == life
                    await log.read()


async def test_one_block_of_a_name_runs_at_a_time(tmp_path):
    trio, begun = Trio(tmp_path), []

    async def lead(log, name):
        async with log.lead(name):
            begun.append(name)

    async with (
        trio.running("a", "a") as log,
        anyio.create_task_group() as tasks,
        log.lead("reports"),
    ):
        tasks.start_soon(lead, log, "reports")
        await lead(log, "invoices")
        await anyio.wait_all_tasks_blocked()
        assert begun == ["invoices"]


async def test_a_block_ends_when_its_node_is_alone(tmp_path):
    trio = Trio(tmp_path)
    async with trio.running("a"), trio.running("b"), trio.running("c"):
        leader = await trio.leader()

        async def lead():
            async with leader.lead("reports"):
                trio.cut = True
                await anyio.sleep_forever()

        with pytest.raises(NotLeaderError, match="is no longer the leader"), anyio.fail_after(5):
            await lead()
        assert trio.role(leader) != "leader"


async def test_a_full_disk_is_a_slow_disk(tmp_path, monkeypatch):
    trio, refused = Trio(tmp_path), []
    write = FolderDisk.write

    def fail_once(disk, name, offset, data):
        if b"big" in data and not refused:
            refused.append(name)
            raise StoreError("no space left")
        write(disk, name, offset, data)

    monkeypatch.setattr(FolderDisk, "write", fail_once)
    monkeypatch.setattr(replicated_log, "_RETRY_S", 0.01)
    async with trio.running("a", "a") as log, log.lead("reports"):
        assert await log.propose(b"big") == 1
    assert refused


async def test_a_vote_that_cannot_be_saved_is_not_cast(tmp_path, monkeypatch):
    trio, refused = Trio(tmp_path), []
    write = FolderDisk.write

    def fail(disk, name, offset, data):
        if str(disk).endswith("/b") and name.startswith("superblock"):
            refused.append(name)
            raise StoreError("no space left")
        write(disk, name, offset, data)

    monkeypatch.setattr(replicated_log, "_RETRY_S", 0.01)
    async with trio.running("a"), trio.running("b"):  # each needs the other's vote
        async with trio.running("c"):
            await trio.propose(b"one")
        with monkeypatch.context() as patch:
            patch.setattr(FolderDisk, "write", fail)
            trio.cut = True
            await until(lambda: "leader" not in map(trio.role, trio.logs.values()))
            trio.cut = False
            await until(lambda: len(refused) > 50)
            assert "leader" not in map(trio.role, trio.logs.values())
        await trio.propose(b"two")


async def test_a_failed_fsync_is_the_end(tmp_path, monkeypatch):
    trio = Trio(tmp_path)

    def fail(_, name):
        raise NotDurableError(f"{name} may be lost")

    async with trio.running("a", "a") as log:
        async with log.lead("reports"):
            pass
        monkeypatch.setattr(FolderDisk, "sync", fail)
        with pytest.raises(NotDurableError):
            await log.propose(b"one")
        assert [type(error) for error in trio.errors] == [NotDurableError]


async def test_a_folder_belongs_to_one_node(tmp_path):
    trio = Trio(tmp_path)
    async with trio.running("a", "a"):
        with pytest.raises(ConfigError, match="another process"):
            await trio.running("a", "a").__aenter__()
    (tmp_path / "a").rename(tmp_path / "b")
    with pytest.raises(ConfigError, match="belongs to the node a"):
        await trio.running("b", "b").__aenter__()


async def test_damage_is_refused_with_what_to_do(tmp_path):
    trio = Trio(tmp_path)
    async with trio.running("a", "a") as log, log.lead("reports"):
        await log.propose(b"one")
    content = bytearray((tmp_path / "a/log").read_bytes())
    content[-3] ^= 1
    (tmp_path / "a/log").write_bytes(content)
    with pytest.raises(CorruptObjectError, match=r"a/log is damaged at byte .* keep the folder"):
        await trio.running("a", "a").__aenter__()
