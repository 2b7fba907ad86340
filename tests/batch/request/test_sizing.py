import math
import os

import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar.batch.request import sizing
from laminar.batch.request.sizing import PARTITIONS_MAX, Sizing, least_memory_bytes
from laminar.batch.request.worker_options import ProcessOptions
from laminar.errors import ConfigError
from laminar.hosting import cores as machine
from laminar.hosting.clusters import kubernetes
from laminar.io.memory_budget import FIXED_PART_BYTES

MIB, GIB = 1 << 20, 1 << 30


def in_container(monkeypatch, cores, cpus=math.inf, memory_bytes=math.inf):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: range(cores), raising=False)
    monkeypatch.setattr(machine, "cpu_limit", lambda: cpus)
    for module in (sizing, kubernetes):
        monkeypatch.setattr(module, "memory_limit_bytes", lambda: memory_bytes)


@pytest.mark.parametrize(
    ("options", "cores", "expected"),
    [
        (Sizing(), 1, (1, 1, GIB)),
        (Sizing(), 2, (1, 2, 2 * GIB)),
        (Sizing(), 6, (2, 3, 3 * GIB)),
        (Sizing(), 32, (8, 4, 4 * GIB)),
        (Sizing(workers=32), 32, (32, 1, GIB)),
        (Sizing(workers=2), 32, (2, 4, GIB)),
        (Sizing(workers=8), 2, (8, 1, GIB)),
        (Sizing(threads=8), 32, (4, 8, 8 * GIB)),
        (Sizing(threads=8), 2, (1, 8, 8 * GIB)),
        (Sizing(3, 5, 64 * MIB), 2, (3, 5, 64 * MIB)),
        (Sizing(memory_limit_bytes=512 * MIB), 32, (16, 2, 512 * MIB)),
        (Sizing(memory_limit_bytes=GIB, partitions=5000), 8, (4, 2, GIB)),
        (ProcessOptions().function_sizing(), 32, (32, 1, GIB)),
        (ProcessOptions(workers=2).function_sizing(), 32, (2, 1, GIB)),
    ],
)
def test_defaults_on_one_machine(monkeypatch, options, cores, expected):
    in_container(monkeypatch, cores)
    assert options.on_this_machine() == expected


@pytest.mark.parametrize(
    ("options", "cpus", "memory_bytes", "expected"),
    [
        (Sizing(), 0.5, math.inf, (1, 1, GIB)),
        (Sizing(), 7.5, math.inf, (2, 4, 4 * GIB)),
        (Sizing(), 4, 2 * GIB, (1, 4, 1536 * MIB)),
        (Sizing(workers=2), 2, 2 * GIB, (2, 1, 640 * MIB)),
        (ProcessOptions().function_sizing(), math.inf, 2304 * MIB, (4, 1, 256 * MIB)),
        (ProcessOptions(memory_limit_bytes=GIB).function_sizing(), math.inf, 3 * GIB, (2, 1, GIB)),
        (Sizing(), 1, 300 * MIB, (1, 1, 64 * MIB)),
        (Sizing(8, 2, GIB), 1, GIB, (8, 2, GIB)),
    ],
)
def test_defaults_fit_the_container(monkeypatch, options, cpus, memory_bytes, expected):
    in_container(monkeypatch, 32, cpus, memory_bytes)
    assert options.on_this_machine() == expected


def test_the_default_memory_limit_fits_the_pod_beside_the_driver(monkeypatch):
    in_container(monkeypatch, 32, memory_bytes=GIB)
    monkeypatch.setattr(kubernetes, "_key", str)
    monkeypatch.setenv(kubernetes.API_HOST, "127.0.0.1")
    size = kubernetes.KubernetesCluster(Sizing(3, 2).on_cluster).size
    assert size == (3, 2, GIB - 2 * FIXED_PART_BYTES)


@pytest.mark.parametrize(
    ("options", "cores", "expected"),
    [
        (Sizing(), [16, 16], (8, 4)),
        (Sizing(), [1] * 8, (8, 1)),
        (Sizing(), [2, 2, 8], (6, 2)),
        (Sizing(workers=2), [16, 16], (2, 1)),
        (Sizing(), [0, 0], (0, 1)),
    ],
)
def test_defaults_on_a_cluster(options, cores, expected):
    assert options.on_cluster(cores)[:2] == expected


@given(
    st.lists(st.integers(1, 64), min_size=1, max_size=4),
    st.none() | st.integers(64 * MIB, 8 * GIB),
    st.integers(1, PARTITIONS_MAX),
)
def test_the_default_uses_the_cores_and_needs_no_more_memory_than_a_process_per_core(
    cores, limit, partitions
):
    workers, threads, chosen = Sizing(None, None, limit, partitions).on_cluster(cores)
    assert workers <= sum(free // threads for free in cores)
    assert 0.85 * sum(cores) <= workers * threads <= sum(cores)
    if (limit or GIB) >= least_memory_bytes(partitions, sum(cores)):
        assert chosen >= least_memory_bytes(partitions, workers)


def test_a_resumed_run_keeps_its_workers_unless_they_are_given():
    chosen = Sizing().on_cluster([32])
    assert Sizing().resumed(chosen, 32) == (32, 1, GIB)
    assert Sizing().resumed(chosen, 8) == chosen
    assert Sizing(workers=8).resumed(chosen, 32) == chosen


@pytest.mark.parametrize("threads", [0, -1, 257])
def test_invalid_threads_are_refused(threads):
    with pytest.raises(ConfigError, match="`threads` must be"):
        Sizing(threads=threads)
