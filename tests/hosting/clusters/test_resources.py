"""Workers reserve logical resources of real Ray and Dask clusters. No GPU takes part."""

import os
import socket
import threading
from contextlib import ExitStack, closing
from importlib.util import find_spec

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.batch.request.worker_options import ProcessOptions
from laminar.errors import WorkerError
from laminar.hosting.agents.agent import Ticket
from laminar.hosting.agents.capacity import Patience
from laminar.hosting.clusters.resources import size_within, workers_that_fit
from tests.hosting.running_clusters import wait_for

needs_dask = pytest.mark.skipif(
    find_spec("distributed") is None, reason="NOT TESTED on Dask: make test-clusters"
)


@pytest.fixture
def source(tmp_path):
    pq.write_table(pa.table({"id": range(40)}), tmp_path / "in.parquet")
    return tmp_path / "in.parquet"


def test_the_default_worker_count_follows_the_scarcest_resource():
    fitting = [workers_that_fit({"GPU": count}, {"GPU": 0.5}) for count in (0, 1, 8)]
    sizer = ProcessOptions().function_sizing().on_cluster
    assert size_within(sizer, [32, 8, 4], 1 << 32, fitting).workers == 0 + 2 + 4


def test_a_worker_reserves_its_resources_and_sees_only_its_device(servers, source, monkeypatch):
    def describe(_):
        return pa.table({"pid": [os.getpid()], "devices": [os.environ.get("CUDA_VISIBLE_DEVICES")]})

    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "those of the driver")
    with laminar.Context(on=servers.on, scheduler=servers.address, resources={"GPU": 1}) as context:
        rows = context.map_batches(describe, source, batch_rows=1).read_all()
        (pid,) = set(rows["pid"].to_pylist())
        assert servers.node_of(pid) == 1
        wait_for(lambda: servers.free_gpus() == 1)
    wait_for(lambda: servers.free_gpus() == 2)
    if servers.on == "ray":
        assert set(rows["devices"].to_pylist()) in ({"0"}, {"1"})


def test_a_job_says_which_resource_it_has_waited_for(servers, source):
    options = {"on": servers.on, "scheduler": servers.address, "capacity_timeout_s": 4}
    with pytest.raises(WorkerError, match="licence=1"):
        laminar.map_batches(lambda batch: batch, source, resources={"licence": 1}, **options)


class Gpus(ExitStack):
    """Two Dask workers with a GPU each. ``big`` has the most free threads, whatever runs there."""

    def __init__(self, distributed):
        super().__init__()
        self._distributed = distributed
        loopback = {"host": "127.0.0.1", "dashboard_address": "127.0.0.1:0"}
        options = loopback | {"resources": {"GPU": 1}, "memory_limit": 0}
        workers = {
            name: {"cls": distributed.Worker, "options": options | {"nthreads": threads}}
            for name, threads in {"big": 8, "small": 2}.items()
        }
        scheduler = {"cls": distributed.Scheduler, "options": loopback}
        self._cluster = self.enter_context(distributed.SpecCluster(workers, scheduler=scheduler))
        self._client = self.enter_context(distributed.Client(self._cluster))
        self._driver = self.enter_context(socket.create_server(("127.0.0.1", 0)))

    def job(self):
        from laminar.hosting.clusters.dask_cluster import DaskCluster

        sizer = ProcessOptions(workers=1, threads=1).function_sizing().on_cluster
        patience = Patience(60, is_elastic=True)
        job = DaskCluster(self._cluster.scheduler_address, sizer, patience, {"GPU": 1})
        return self.enter_context(closing(job))

    def launch(self, job, agent):
        """Returns the name of the agent's Dask worker, once the scheduler has sent it there."""
        job.launch(Ticket(agent, f"127.0.0.1:{self._driver.getsockname()[1]}", "00" * 16))
        return self._place_of(job._tasks[agent][1].key) if agent in job._tasks else None

    def hold(self, place):
        """Start a task of Dask's own."""
        released = self._distributed.Event()
        options = {"workers": [place], "resources": {"GPU": 1}, "pure": False}
        task = self._client.submit(lambda event: event.wait(), released, **options)
        self.callback(lambda: (released.set(), task.result()))
        assert self._place_of(task.key) == place

    def _place_of(self, key):
        tasks = self._cluster.scheduler.tasks
        wait_for(lambda: key in tasks and tasks[key].processing_on)
        return tasks[key].processing_on.name


@pytest.fixture
def gpus(monkeypatch):
    """Agents only hold their resources."""
    import distributed

    ended = threading.Event()
    monkeypatch.setattr("laminar.hosting.agents.agent.run", lambda *_, **__: ended.wait())
    with Gpus(distributed) as cluster:
        yield cluster
        ended.set()


@needs_dask
def test_each_dask_job_takes_a_free_gpu_or_waits(gpus):
    jobs = [gpus.job() for _ in range(3)]
    places = [gpus.launch(job, f"agent-{number}") for number, job in enumerate(jobs)]
    assert places == ["big", "small", None]
    assert "GPU=1" in jobs[2].review(["agent-2"]).shortage


@needs_dask
def test_a_job_queues_behind_tasks_of_dask_only_if_no_gpu_is_free(gpus):
    gpus.hold("big")
    assert gpus.launch(gpus.job(), "agent-a") == "small"
    assert gpus.launch(queued := gpus.job(), "agent-b") == "big"
    assert "GPU=1" in queued.review(["agent-b"]).shortage


@needs_dask
def test_the_later_of_two_jobs_that_chose_one_gpu_moves(gpus):
    first, second = gpus.job(), gpus.job()
    stale = second._loads(second._workers())
    assert gpus.launch(first, "agent-a") == "big"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(second, "_loads", lambda _: stale)
        assert gpus.launch(second, "agent-b") == "big"
    assert first.review(["agent-a"])[:2] == ("", [])
    assert second.review(["agent-b"]).withdrawn == ["agent-b"]
    assert gpus.launch(second, "agent-c") == "small"
