"""A job on three nodes survives the loss of any one. ``benchmarks/outage.py`` times it."""

import signal
import time
from contextlib import ExitStack

import psutil
import pytest

from laminar.errors import WorkerError
from laminar.flow.control.failover import Outcome
from laminar.storage.local.folder_store import FolderStore
from tests.flow.killing import START_TIMEOUT_S, KilledJob
from tests.wiring import free_addr

pytestmark = pytest.mark.timeout(240)

SETTINGS = """
node = "{name}"
listen = "{listen}"
seeds = {seeds}
voters = ["a", "b", "c"]
replica_folder = "{name}"
"""


@pytest.fixture
def job(tmp_path):
    job = KilledJob(tmp_path / "job", rows=100_000)
    (job.folder / "linger").touch()
    return job


@pytest.fixture
def nodes(job, tmp_path):
    """The node processes once there is output; the coordinator's is first."""
    addrs = {name: free_addr() for name in "abc"}
    with ExitStack() as stack:
        processes = []
        for name, listen in addrs.items():
            file = tmp_path / f"{name}.toml"
            seeds = [addr for addr in addrs.values() if addr != listen]
            file.write_text(SETTINGS.format(name=name, listen=listen, seeds=seeds))
            processes.append(stack.enter_context(job.run(1, "--node", str(file))))
        wait_for_files(job, 1)
        assert job.wait_for_rows(processes[0])
        coordinator = psutil.Process(job.workers()[0]).ppid()
        yield sorted(processes, key=lambda process: process.pid != coordinator)


def wait_for_files(job, more):
    deadline = time.monotonic() + START_TIMEOUT_S
    before = len(list(job.folder.glob("out/*.parquet")))
    while len(list(job.folder.glob("out/*.parquet"))) < before + more:
        assert time.monotonic() < deadline
        time.sleep(0.02)  # there is no event to wait for


def finish(job, processes):
    """Let the job finish and check its output; returns the stderr of each process."""
    (job.folder / "linger").unlink()
    stderr = [process.communicate(timeout=120)[1] for process in processes]
    assert {process.returncode for process in processes} == {0}, stderr
    assert job.difference() == (0, 0)
    return stderr


@pytest.mark.slow
def test_another_node_takes_over_when_the_coordinator_dies(job, nodes):
    nodes[0].kill()
    finish(job, nodes[1:])


@pytest.mark.nightly
def test_a_paused_coordinator_steps_down_for_its_successor(job, nodes):
    nodes[0].send_signal(signal.SIGSTOP)
    wait_for_files(job, 3)
    nodes[0].send_signal(signal.SIGCONT)
    wait_for_files(job, 3)
    assert "another node has taken over the job" in finish(job, nodes)[0]


@pytest.mark.nightly
def test_the_job_continues_without_a_leader(job, nodes):
    for other in nodes[1:]:
        other.kill()
    wait_for_files(job, 4)  # a second apart: it has stepped down by then
    finish(job, nodes[:1])


@pytest.mark.nightly
def test_a_failed_job_exits_with_its_error_on_all_nodes(job, nodes):
    (job.folder / "fail").touch()
    for process in nodes:
        assert "injected failure" in process.communicate(timeout=120)[1]
        assert process.returncode == 1


def test_the_outcome_is_read_again_after_a_store_failure(tmp_path):
    store = FolderStore(tmp_path / "state")
    Outcome(store, "job").fail("of an earlier run")
    (tmp_path / "state").rename(tmp_path / "away")
    (tmp_path / "state").touch()
    outcome = Outcome(store, "job")
    assert not outcome.is_finished()
    (tmp_path / "state").unlink()
    (tmp_path / "away").rename(tmp_path / "state")
    assert not outcome.is_finished()
    Outcome(store, "job").fail("of this run")
    with pytest.raises(WorkerError, match="of this run"):
        outcome.is_finished()
