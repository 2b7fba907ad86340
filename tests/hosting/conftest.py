"""Clusters take long to start, so tests share them."""

import pytest

from laminar.batch.scheduling import task_sizes
from laminar.query.memory import Memory
from tests.hosting.gated_jobs import GatedJobs
from tests.hosting.running_clusters import KINDS, missing


@pytest.fixture(scope="session", params=[pytest.param(kind, marks=missing(kind)) for kind in KINDS])
def servers(request, tmp_path_factory):
    """A cluster of two nodes, of each kind."""
    with KINDS[request.param](tmp_path_factory.mktemp(request.param)) as servers:
        yield servers


@pytest.fixture
def jobs(tmp_path, monkeypatch):
    monkeypatch.setattr(Memory, "task_bytes", 0)  # each partition of a query is a task
    monkeypatch.setattr(task_sizes, "FETCH_BYTES", 0)  # each worker reads some of the input
    return GatedJobs(tmp_path)
