"""Each cluster provides a core for every thread of a worker."""

from contextlib import closing

import pytest

from laminar.batch.request.sizing import Sizing
from laminar.errors import WorkerError
from laminar.hosting.agents.agent import Ticket
from tests.hosting.running_clusters import KINDS, missing, wait_for


@pytest.fixture(scope="module", params=[pytest.param(kind, marks=missing(kind)) for kind in KINDS])
def servers(request, tmp_path_factory):
    """Two nodes of four CPUs."""
    with KINDS[request.param](tmp_path_factory.mktemp(request.param), cpus=4) as servers:
        yield servers


def connect(servers, workers=None, threads=None):
    return closing(servers.connect(Sizing(workers, threads, threads and 64 << 20).on_cluster))


@pytest.mark.sampled
def test_the_default_is_four_threads_per_worker_unless_workers_are_given(servers):
    for workers, size in ((None, (2, 4)), (3, (3, 1))):
        sizer = Sizing(workers, memory_limit_bytes=1 << 30 if workers is None else 64 << 20)
        with closing(servers.connect(sizer.on_cluster)) as cluster:
            assert cluster.size[:2] == size


@pytest.mark.sampled
def test_a_query_has_four_threads_per_worker(servers, jobs):
    jobs.open()
    summary = jobs.sql(on=servers.on, scheduler=servers.address)
    assert (summary.workers, summary.threads) == (2, 4)


@pytest.mark.parametrize("servers", [pytest.param("ray", marks=missing("ray"))], indirect=True)
def test_ray_reserves_the_threads_of_each_worker(servers):
    import ray

    with connect(servers, 2, 3):
        assert wait_for(lambda: ray.available_resources().get("CPU") == 8 - 2 * 3)


@pytest.mark.parametrize("servers", [pytest.param("dask", marks=missing("dask"))], indirect=True)
def test_dask_counts_the_threads_of_each_worker(servers):
    with pytest.raises(WorkerError, match="no capacity for 3 workers of 3 threads: 8 of its"):
        connect(servers, 3, 3)
    with connect(servers, 2, 3) as cluster:
        for name in "ab":
            cluster.launch(Ticket(f"agent-{name}", "127.0.0.1:1", "00" * 16))
        assert [load.free for load in cluster._loads(cluster._workers()).values()] == [4 - 3, 4 - 3]
