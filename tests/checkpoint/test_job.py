"""Jobs over real nodes and sockets, the long ones on one event loop."""

from collections import Counter
from dataclasses import replace

import anyio
import pytest

from laminar.checkpoint.history import read_history
from laminar.checkpoint.in_flight import exchanges_in
from laminar.checkpoint.job import Job
from laminar.checkpoint.log import StoreLog
from laminar.checkpoint.metadata_log import MetadataLog
from laminar.config import GossipConfig, JobConfig, MetadataConfig, ShuffleConfig
from laminar.consensus.replicated_log import ReplicatedLog
from laminar.node.node import Node
from laminar.storage.local.folder_store import FolderStore
from tests.checkpoint.sums import Outcome, Sums, expected
from tests.node.clusters import cluster, config_of
from tests.wiring import TEST_LIMIT_S, eventually, limited

QUICK = JobConfig(checkpoint_every_s=0.05)
UNALIGNED = replace(QUICK, unaligned_after_s=0.01)
NARROW = ShuffleConfig(window_bytes=2000, target_frame_bytes=500, coalesce_bytes=1)
NAMES = ["a", "b", "c"]


@pytest.mark.parametrize("voters", [(), ("a",)], ids=["store", "voters"])
@pytest.mark.slow
async def test_a_bounded_job_counts_every_row_and_finishes(tmp_path, voters):
    """With its log in the store or on the voters."""
    store, outcome = FolderStore(tmp_path / "store"), Outcome()
    outcome.may_end.set()

    def settings(name):
        folder = str(tmp_path / name) if name in voters else None
        return {"voters": voters, "replica_folder": folder}

    async with cluster(*NAMES, settings_of=settings) as nodes:
        with anyio.fail_after(TEST_LIMIT_S):
            async with anyio.create_task_group() as tasks:
                for node in nodes:
                    work = Sums(node.id, outcome, rows=200, pause_s=0.005)
                    log = MetadataLog(node.metadata, store, "sums") if voters else None
                    job = Job(node, "sums", NAMES, store=store, config=QUICK, log=log)
                    tasks.start_soon(job.run, work)
    assert outcome.sum() == expected(200)


@pytest.mark.nightly
@limited
async def test_without_a_quorum_rows_flow_and_checkpoints_wait(tmp_path, monkeypatch, caplog):
    store, outcome = FolderStore(tmp_path / "store"), Outcome()
    outcome.may_start = anyio.Event()
    works, jobs = [Sums(name, outcome, rows=100) for name in NAMES], []
    voters = cluster(
        *NAMES,
        voters=tuple(NAMES),
        gossip=GossipConfig(),
        metadata=MetadataConfig(request_timeout_s=1.0),
        settings_of=lambda name: {"replica_folder": str(tmp_path / name)},
    )
    async with voters as nodes, anyio.create_task_group() as tasks:
        for node, work in zip(nodes, works, strict=True):
            log = MetadataLog(node.metadata, store, "sums")
            jobs.append(Job(node, "sums", NAMES, store=store, config=QUICK, log=log))
            tasks.start_soon(jobs[-1].run, work)
        await eventually(lambda: any(job.checkpoint for job in jobs))
        with monkeypatch.context() as patch:
            patch.setattr(ReplicatedLog, "receive", lambda *message: None)
            await eventually(lambda: not any(node.statistics().consensus.leads for node in nodes))
            caplog.clear()
            await eventually(lambda: "job sums is waiting" in caplog.text)
            decided, totals = [job.checkpoint for job in jobs], expected(100)
            outcome.may_start.set()
            await eventually(lambda: sum((work.totals for work in works), Counter()) == totals)
            assert [job.checkpoint for job in jobs] == decided
        outcome.may_end.set()
    assert outcome.sum() == totals


class JobNodes:
    """Nodes of a job that can be stopped and restarted."""

    def __init__(self, tasks, store, seed):
        self.tasks, self.store, self.seed = tasks, store, seed
        self.outcome, self.scopes, self.works = Outcome(), {}, {}

    def start(self, name):
        self.works[name] = Sums(name, self.outcome, 300, pause_s=0.01)
        self.tasks.start_soon(self._run, name, self.works[name])

    async def _run(self, name, work):
        with anyio.CancelScope() as self.scopes[name]:
            async with Node(config_of(name, self.seed)) as node:
                await Job(node, "sums", NAMES, store=self.store, config=QUICK).run(work)


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
@pytest.mark.slow
async def test_a_job_survives_the_loss_and_restart_of_a_node(tmp_path):
    async with anyio.create_task_group() as tasks, Node(config_of("seed")) as seed:
        job_nodes = JobNodes(tasks, FolderStore(tmp_path), seed.local_addr)
        outcome = job_nodes.outcome
        for name in NAMES:
            job_nodes.start(name)
        with anyio.fail_after(TEST_LIMIT_S):
            for victim in ("c", "a"):  # a coordinates
                await outcome.wait_saves(12)
                job_nodes.scopes[victim].cancel()
                await outcome.wait_saves(12)
                job_nodes.start(victim)
            await outcome.until(lambda: all(work.totals for work in job_nodes.works.values()))
            outcome.may_end.set()
            await outcome.until(lambda: len(outcome.totals) == len(NAMES))
    assert outcome.sum() == expected(300)


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_an_unaligned_checkpoint_is_restored_on_fewer_nodes(tmp_path):
    """Before the restore, windows are full and the operators would need minutes."""
    store, outcome = FolderStore(tmp_path), Outcome()
    async with cluster(*NAMES, shuffle=NARROW) as nodes:
        jobs = [Job(node, "sums", NAMES, store=store, config=UNALIGNED) for node in nodes]
        with anyio.fail_after(TEST_LIMIT_S):
            async with anyio.create_task_group() as tasks:
                for job, node in zip(jobs, nodes, strict=True):
                    tasks.start_soon(job.run, Sums(node.id, outcome, rows=3000, busy_s=0.05))
                await outcome.until(lambda: any(job.checkpoint for job in jobs))
                await outcome.wait_saves(9)
                tasks.cancel_scope.cancel()
    checkpoint = read_history(StoreLog(store, "sums")).checkpoint
    assert exchanges_in(checkpoint.state) == {"by key"}
    outcome.may_end.set()
    async with cluster(*NAMES[:2]) as nodes:
        with anyio.fail_after(TEST_LIMIT_S):
            async with anyio.create_task_group() as tasks:
                for node in nodes:
                    job = Job(node, "sums", NAMES[:2], store=store, config=UNALIGNED)
                    tasks.start_soon(job.run, Sums(node.id, outcome, rows=3000, batch_rows=100))
    assert outcome.sum() == expected(3000)
