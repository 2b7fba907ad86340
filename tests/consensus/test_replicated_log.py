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
    """A state machine that lists its commands and deduplicates retries."""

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
        while not condition():  # noqa: ASYNC110 - there is no event to await
            await anyio.sleep(0.01)


class Cluster:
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
        """Propose on the current leader, which can change on a busy machine."""
        while True:
            with suppress(NotLeaderError):
                return await (await self.leader()).propose(command)

    @staticmethod
    def role(log):
        return log.statistics(lambda _: True).role


@pytest.mark.slow
async def test_all_replicas_apply_the_leaders_proposals(tmp_path):
    cluster = Cluster(tmp_path)
    async with cluster.running("a"), cluster.running("b"), cluster.running("c"):
        assert await cluster.propose(b"one") == 1
        assert await cluster.propose(b"two") == 2
        await until(lambda: all(each.texts == ["one", "two"] for each in cluster.machines.values()))
        follower = next(log for log in cluster.logs.values() if cluster.role(log) == "follower")
        with pytest.raises(NotLeaderError, match="is not the leader"):
            await follower.propose(b"three")


@pytest.mark.slow
async def test_a_lagging_replica_installs_a_snapshot(tmp_path, caplog):
    caplog.set_level("INFO", replicated_log.__name__)
    cluster = Cluster(tmp_path, replace(QUICK, entries_kept_max=1))
    async with cluster.running("a"), cluster.running("b"):
        async with cluster.running("c") as log:
            await cluster.propose(b"0")
            await until(lambda: cluster.machines["c"].texts)
        for number in range(1, 100):
            await cluster.propose(b"%d " % number * 20)
        async with cluster.running("c"):
            await until(lambda: cluster.machines["c"].texts == cluster.machines["a"].texts)
    for step in (
        "has joined the cluster",
        "loaded the log up to entry",
        "is installing a snapshot up to",
    ):
        assert f"{log.statistics(bool).replica} {step}" in caplog.text


@pytest.mark.slow
async def test_a_replica_that_lost_its_disk_rejoins(tmp_path):
    cluster = Cluster(tmp_path)
    async with cluster.running("a"), cluster.running("b"):
        async with cluster.running("c") as log:
            await cluster.propose(b"one")
            before = log.statistics(bool).replica
        shutil.rmtree(tmp_path / "c")
        async with cluster.running("c") as log:
            assert cluster.role(log) == "joining"
            await until(lambda: cluster.role(log) == "follower")  # after catching up as a learner
            assert log.statistics(bool).replica != before
            assert log.statistics(bool).voters == ("a", "b", "c")
            assert cluster.machines["c"].texts == ["one"]


async def test_a_single_voter_leads_at_once_and_keeps_its_state_across_restarts(tmp_path):
    cluster = Cluster(tmp_path)
    for run in range(1, 4):
        async with cluster.running("a", "a") as log:
            with anyio.fail_after(5):
                async with log.lead("reports") as term:
                    assert term == run
                    assert await log.propose(b"%d" % run) == run
                    await log.read()


async def test_lead_blocks_of_one_name_are_mutually_exclusive(tmp_path):
    cluster, started = Cluster(tmp_path), []

    async def lead(log, name):
        async with log.lead(name):
            started.append(name)

    async with (
        cluster.running("a", "a") as log,
        anyio.create_task_group() as tasks,
        log.lead("reports"),
    ):
        tasks.start_soon(lead, log, "reports")
        await lead(log, "invoices")
        await anyio.wait_all_tasks_blocked()
        assert started == ["invoices"]


@pytest.mark.slow
async def test_a_lead_block_ends_when_the_leader_is_partitioned(tmp_path):
    cluster = Cluster(tmp_path)
    async with cluster.running("a"), cluster.running("b"), cluster.running("c"):
        leader = await cluster.leader()

        async def lead():
            async with leader.lead("reports"):
                cluster.cut = True
                await anyio.sleep_forever()

        with pytest.raises(NotLeaderError, match="is no longer the leader"), anyio.fail_after(5):
            await lead()
        assert cluster.role(leader) != "leader"


async def test_a_write_to_a_full_disk_is_retried(tmp_path, monkeypatch):
    cluster, refused = Cluster(tmp_path), []
    write = FolderDisk.write

    def fail_once(disk, name, offset, data):
        if b"big" in data and not refused:
            refused.append(name)
            raise StoreError("no space left")
        write(disk, name, offset, data)

    monkeypatch.setattr(FolderDisk, "write", fail_once)
    monkeypatch.setattr(replicated_log, "_RETRY_S", 0.01)
    async with cluster.running("a", "a") as log, log.lead("reports"):
        assert await log.propose(b"big") == 1
    assert refused


@pytest.mark.slow
async def test_a_vote_that_cannot_be_saved_is_not_cast(tmp_path, monkeypatch):
    cluster, refused = Cluster(tmp_path), []
    write = FolderDisk.write

    def fail(disk, name, offset, data):
        if str(disk).endswith("/b") and name.startswith("superblock"):
            refused.append(name)
            raise StoreError("no space left")
        write(disk, name, offset, data)

    monkeypatch.setattr(replicated_log, "_RETRY_S", 0.01)
    async with cluster.running("a"), cluster.running("b"):  # each needs the other's vote
        async with cluster.running("c"):
            await cluster.propose(b"one")
        with monkeypatch.context() as patch:
            patch.setattr(FolderDisk, "write", fail)
            cluster.cut = True
            await until(lambda: "leader" not in map(cluster.role, cluster.logs.values()))
            cluster.cut = False
            await until(lambda: len(refused) > 50)
            assert "leader" not in map(cluster.role, cluster.logs.values())
        await cluster.propose(b"two")


async def test_a_failed_fsync_is_fatal(tmp_path, monkeypatch):
    cluster = Cluster(tmp_path)

    def fail(_, name):
        raise NotDurableError(f"{name} may be lost")

    async with cluster.running("a", "a") as log:
        async with log.lead("reports"):
            pass
        monkeypatch.setattr(FolderDisk, "sync", fail)
        with pytest.raises(NotDurableError):
            await log.propose(b"one")
        assert [type(error) for error in cluster.errors] == [NotDurableError]


async def test_a_folder_belongs_to_one_node(tmp_path):
    cluster = Cluster(tmp_path)
    async with cluster.running("a", "a"):
        with pytest.raises(ConfigError, match="another process"):
            await cluster.running("a", "a").__aenter__()
    (tmp_path / "a").rename(tmp_path / "b")
    with pytest.raises(ConfigError, match="belongs to the node a"):
        await cluster.running("b", "b").__aenter__()


async def test_a_damaged_log_is_refused_with_a_remedy(tmp_path):
    cluster = Cluster(tmp_path)
    async with cluster.running("a", "a") as log, log.lead("reports"):
        await log.propose(b"one")
    content = bytearray((tmp_path / "a/log").read_bytes())
    content[-3] ^= 1
    (tmp_path / "a/log").write_bytes(content)
    with pytest.raises(CorruptObjectError, match=r"a/log is damaged at byte .* keep the folder"):
        await cluster.running("a", "a").__aenter__()
