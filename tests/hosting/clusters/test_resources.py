"""Workers reserve logical resources of real Ray and Dask clusters. No GPU takes part."""

import os

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.batch.request.worker_options import ProcessOptions
from laminar.errors import WorkerError
from laminar.hosting.clusters.resources import size_within, workers_that_fit
from tests.hosting.running_clusters import wait_for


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
