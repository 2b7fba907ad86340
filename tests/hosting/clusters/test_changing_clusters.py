"""Batch jobs on real clusters of Ray and Dask whose machines come, pause and go."""

import os
import signal
import socket
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from types import ModuleType, SimpleNamespace

import psutil
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.batch.request.sizing import Sizing
from laminar.batch.scheduling.scheduler import Scheduler
from laminar.errors import ConfigError, WorkerError
from laminar.hosting.agents.agent import Ticket
from laminar.hosting.agents.capacity import MACHINE_LOST
from laminar.io.memory_budget import FIXED_PART_BYTES
from tests.hosting.gated_jobs import ROWS, TOTALS
from tests.hosting.running_clusters import CPU_BYTES, missing, wait_for

on_dask = pytest.mark.parametrize(
    "servers", [pytest.param("dask", marks=missing("dask"))], indirect=True
)
on_ray = pytest.mark.parametrize(
    "servers", [pytest.param("ray", marks=missing("ray"))], indirect=True
)


@pytest.fixture
def on(servers, monkeypatch):
    monkeypatch.setattr("laminar.hosting.agents.remote.SHORTAGE_WARNING_S", 0)
    yield {"on": servers.on, "scheduler": servers.address}
    servers.restore_nodes()


def shuffle(jobs, **options):
    summary = laminar.run_shuffle(jobs.inputs["t"], by="k", out=jobs.out, partitions=4, **options)
    assert sorted(pq.read_table(jobs.out)["id"].to_pylist()) == list(range(ROWS))
    return summary


@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["sql", "map"])
def test_a_job_outlives_every_machine_that_it_started_on(servers, on, jobs, kind):
    with jobs.running(kind, workers=2, **on) as job:
        originals = jobs.waiting(2)
        for pid in originals:
            jobs.advance(2)
            servers.kill_node(servers.node_of(pid))
            servers.restore_nodes()
            jobs.wait_until_lost(pid)
        assert set(jobs.waiting(2)).isdisjoint(originals)
    assert jobs.result() == TOTALS
    assert any(note.startswith("2 workers were lost") for note in job.result().notes)


@pytest.mark.sampled
def test_a_machine_that_gets_notice_hands_over_its_work(servers, on, jobs, monkeypatch):
    is_draining, drain = threading.Event(), Scheduler.worker_draining
    monkeypatch.setattr(
        Scheduler, "worker_draining", lambda *given: drain(*given) or is_draining.set()
    )
    with jobs.running("map", workers=2, **on) as job:
        leaving, _ = jobs.waiting(2)
        servers.give_notice(node := servers.node_of(leaving))
        jobs.wait_for(is_draining.is_set)
        while leaving in jobs.snapshots[-1].pids:  # earlier calls may still read from it
            for pid in jobs.waiting(1):
                jobs.let_pass(pid)
            jobs.wait_for(partial(_has_more, jobs.snapshots, len(jobs.snapshots) + 5))
    wait_for(lambda: servers.live_nodes() == 1)
    with suppress(psutil.NoSuchProcess):
        servers.kill_node(node)
    assert (jobs.result(), job.result().retries) == (TOTALS, 0)
    assert any("has handed over its work" in note for note in job.result().notes)


def _has_more(snapshots, count):
    return len(snapshots) > count


@missing("dask")
def test_jobs_use_the_tls_of_the_client_and_share_the_threads_of_a_dask_worker(jobs, monkeypatch):
    from distributed import Client, LocalCluster

    from laminar.hosting.clusters import dask_cluster

    options = {"host": "127.0.0.1", "protocol": "tls", "dashboard_address": "127.0.0.1:0"}
    options |= {"scheduler_kwargs": {"dashboard": False}, "processes": False, "security": True}
    on = {"on": "dask", "overwrite": True}
    jobs.open()
    with LocalCluster(n_workers=1, threads_per_worker=4, **options) as cluster:
        with pytest.raises(ConfigError, match="requires TLS"):
            jobs.sql(scheduler=cluster.scheduler_address, **on)
        with Client(cluster) as client, laminar.Context(on="dask", workers=1, threads=3) as first:
            jobs.sql(first)
            with laminar.Context(on="dask") as second:
                summary = jobs.sql(second, overwrite=True)
                assert (summary.workers, summary.threads) == (1, 1)
                with monkeypatch.context() as patch:
                    patch.setattr(dask_cluster, "_PROGRAM", "another")
                    with pytest.raises(WorkerError, match="waited 2 s"):
                        jobs.sql(capacity_timeout_s=2, **on)
                assert jobs.sql(**on).threads == 1  # it would wait for its own program
            assert client.submit(abs, -1).result() == 1
    assert jobs.result() == TOTALS


@missing("dask")
def test_a_dask_worker_refuses_an_agent_whose_threads_another_job_has_just_taken(monkeypatch):
    from laminar.hosting.clusters import dask_agent

    worker = SimpleNamespace(address="a", state=SimpleNamespace(nthreads=4))
    monkeypatch.setattr(dask_agent, "get_worker", lambda: worker)
    monkeypatch.setitem(dask_agent._booked, "a", 3)
    with pytest.raises(dask_agent.NoRoomError):
        dask_agent.run(Ticket("agent-a", "", ""), 2, may_overbook=False)
    assert dask_agent._booked["a"] == 3


@pytest.mark.sampled
def test_a_context_keeps_its_workers_and_random_keys_survive_their_loss(on, jobs):
    with laminar.Context(jobs.inputs, workers=2, **on) as context:
        context.sql("create view few as select * from t where id < 10")
        with jobs.running("sql", context, key="cast(random() * 1000 as bigint)"):
            for pid in jobs.advance(2):  # finished tasks have read the outputs that are lost
                os.kill(pid, signal.SIGKILL)
                jobs.wait_until_lost(pid)
            pids = jobs.waiting(2)
        keys, totals = zip(*(row.values() for row in jobs.result()), strict=True)
        assert (len(set(keys)), sum(totals)) == (len(keys), sum(range(ROWS)))

        with pytest.raises(laminar.errors.FunctionError, match="division by zero"):
            context.map_partitions(lambda t: 1 / 0, by="k", partitions=1)
        jobs.map(context, overwrite=True)
        assert jobs.result() == TOTALS
        assert context.sql("select sum(id) s from few").read_all().to_pylist() == [{"s": 45}]
        assert sorted(jobs.snapshots[-1].pids) == pids
    wait_for(lambda: not any(map(psutil.pid_exists, pids)))


@pytest.mark.sampled
def test_tables_are_in_staging_and_outlive_the_workers(on, jobs, tmp_path):
    staging, seen = tmp_path / "staging", []
    create = "create table few as select id from t join wanted using (id)"
    with laminar.Context(jobs.inputs, workers=2, **on) as context:
        with pytest.raises(laminar.errors.ConfigError, match="set staging"):
            context.register("wanted", pa.table({"id": [3, 4]}))
        context.register("wanted", pa.table({"id": [3, 4]}), staging=staging)
        with pytest.raises(laminar.errors.ConfigError, match="set staging"):
            context.sql(create)
        context.sql(create, staging=staging, on_progress=seen.append)
        for pid in filter(None, seen[-1].pids):
            os.kill(pid, signal.SIGKILL)
        context.map_partitions(lambda few: few, ["few"], by="id", into="copy", staging=staging)
        assert context.sql("select sum(id) s from copy").read_all().to_pylist() == [{"s": 7}]
        assert len(list(staging.iterdir())) == 3
    assert list(staging.iterdir()) == []


@pytest.mark.sampled
def test_a_query_starts_on_one_machine_and_asks_for_the_next(servers, on, jobs):
    servers.remove_node(1)
    with jobs.running("sql", workers=2, **on):
        jobs.waiting(1)
        jobs.wait_until_shown("has no capacity for 2 workers")
        wait_for(servers.wants_to_grow)
        servers.restore_nodes()
        jobs.waiting(2)
        wait_for(lambda: not servers.wants_to_grow())
    assert jobs.result() == TOTALS


@pytest.mark.sampled
def test_a_job_of_the_default_size_grows_with_the_cluster(servers, on, jobs):
    servers.remove_node(1)
    with jobs.running("map", **on) as job:
        jobs.waiting(1)
        assert not servers.wants_to_grow()
        servers.restore_nodes()
        jobs.waiting(2)
    assert (jobs.result(), job.result().workers) == (TOTALS, 2)


@pytest.mark.sampled
def test_a_shuffle_asks_for_machines_and_waits_for_them(servers, on, jobs):
    servers.remove_node(1)
    with ThreadPoolExecutor(1) as thread:
        job = thread.submit(shuffle, jobs, workers=2, capacity_timeout_s=60, **on)
        wait_for(servers.wants_to_grow)
        servers.restore_nodes()
        assert job.result().workers == 2


@on_ray
def test_a_query_that_fits_no_machine_ends_at_the_deadline(servers, on, jobs):
    with pytest.raises(WorkerError, match=r"no capacity for 1 worker with 3 CPUs.*waited 4 s"):
        jobs.sql(workers=1, threads=3, capacity_timeout_s=4, **on)
    wait_for(lambda: not servers.wants_to_grow())


@on_ray
@pytest.mark.filterwarnings("ignore::DeprecationWarning:ray.data.context")
def test_a_connection_to_ray_outlasts_its_job_only_for_the_datasets_on_it(servers):
    import ray.data

    try:
        with closing(servers.connect()):
            dataset = ray.data.from_items([1, 2])
        assert dataset.count() == 2
    finally:
        ray.shutdown()
    servers.connect().close()
    assert not ray.is_initialized()


@on_ray
def test_a_ray_node_that_cannot_import_laminar_is_told_to_install_it(servers, monkeypatch):
    from laminar.hosting.clusters import ray_cluster

    module = ModuleType("laminar.only_on_the_driver")
    module.Agent = type("Agent", (ray_cluster.Agent,), {"__module__": module.__name__})
    monkeypatch.setitem(sys.modules, module.__name__, module)
    monkeypatch.setattr(ray_cluster, "Agent", module.Agent)
    with closing(servers.connect()) as cluster:
        cluster.launch(Ticket("agent-a", "127.0.0.1:1", "00" * 16))
        (reason,) = wait_for(cluster.ended).values()
    assert reason == "cannot import Laminar: install the same version on every machine"


def test_an_agent_that_is_lost_with_its_machine_has_not_failed_to_start(servers, on):
    with closing(servers.connect()) as cluster, socket.create_server(("127.0.0.1", 0)) as silent:
        cluster.launch(Ticket("agent-a", f"127.0.0.1:{silent.getsockname()[1]}", "00" * 16))
        link, (_, port) = silent.accept()
        with link:
            (pid,) = (it.pid for it in psutil.net_connections() if it.laddr.port == port and it.pid)
            servers.kill_node(servers.node_of(pid))
            (why,) = wait_for(cluster.ended).values()
    assert why.startswith(MACHINE_LOST)


@missing("dask")
@pytest.mark.parametrize("kind", ["shuffle", "sql"])
def test_an_adaptive_dask_cluster_starts_from_no_workers(jobs, kind):
    from distributed import LocalCluster

    options = {"host": "127.0.0.1", "protocol": "tcp", "dashboard_address": "127.0.0.1:0"}
    options["scheduler_kwargs"] = {"dashboard": False}
    with LocalCluster(n_workers=0, threads_per_worker=1, processes=False, **options) as cluster:
        cluster.adapt(minimum=0, maximum=4, interval="100ms", wait_count=100)
        on = {"on": "dask", "scheduler": cluster.scheduler_address, "workers": 2}
        if kind == "shuffle":
            shuffle(jobs, **on)
        else:
            with jobs.running(kind, **on):
                jobs.waiting(2)
            assert jobs.result() == TOTALS
        assert len(cluster.workers) == 2


@on_dask
def test_a_paused_dask_worker_gets_no_work(servers, on, jobs):
    with servers.paused(0):
        assert shuffle(jobs, **on).workers == 1
        jobs.open()
        jobs.map(workers=2, overwrite=True, **on)
        assert jobs.result() == TOTALS
        with servers.paused(1), pytest.raises(WorkerError, match=r"0 of its threads.*waited 4 s"):
            jobs.sql(capacity_timeout_s=4, overwrite=True, **on)


@on_dask
def test_a_frozen_dask_worker_loses_its_work_to_another(servers, on, jobs, monkeypatch):
    monkeypatch.setattr("laminar.hosting.clusters.dask_cluster.FROZEN_S", 2)
    with servers.frozen(0):
        assert shuffle(jobs, workers=2, **on).workers == 2


@on_dask
def test_an_overloaded_dask_worker_does_not_hide_the_room_on_another(servers, on, monkeypatch):
    from laminar.hosting.agents.capacity import Patience
    from laminar.hosting.clusters.dask_cluster import DaskCluster, _Load

    patience = Patience(60, is_elastic=True)
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        closing(DaskCluster(servers.address, Sizing(2).on_cluster, patience)) as cluster,
    ):
        monkeypatch.setattr(cluster, "_loads", lambda _: {"busy": _Load(1, 0, 6), "free": _Load(1)})
        for name in ("agent-a", "agent-b"):
            cluster.launch(Ticket(name, f"127.0.0.1:{silent.getsockname()[1]}", "00" * 16))
        assert [place for place, _ in cluster._tasks.values()] == ["free", "free"]


@on_dask
def test_a_frozen_dask_scheduler_is_reported(servers, on, monkeypatch):
    from laminar.hosting.agents.capacity import Patience
    from laminar.hosting.clusters.dask_cluster import DaskCluster

    with closing(DaskCluster(servers.address, Sizing(1).on_cluster, Patience(60))) as cluster:
        monkeypatch.setattr(cluster, "_answer_s", 0.1)
        servers.scheduler.suspend()
        try:
            with pytest.raises(WorkerError, match=r"the Dask scheduler at .* is unreachable"):
                cluster.review(["agent-a"])
        finally:
            servers.scheduler.resume()


@pytest.mark.nightly
@pytest.mark.timeout(300)
@pytest.mark.parametrize("kind", ["sql", "map"])
def test_a_machine_that_freezes_during_a_job_does_not_hang_it(servers, on, jobs, kind):
    with jobs.running(kind, workers=2, **on) as job:
        pid, _ = jobs.advance(2)
        with servers.frozen(servers.node_of(pid)):
            jobs.open()
            job.result()
    assert jobs.result() == TOTALS


def test_the_default_memory_limit_is_within_that_of_the_machines(servers):
    with closing(servers.connect(Sizing().on_cluster)) as cluster:
        assert cluster.size == (2, 1, CPU_BYTES - FIXED_PART_BYTES)
