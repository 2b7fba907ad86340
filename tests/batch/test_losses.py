"""Jobs on real executors in threads, with faults at exact points of the protocol."""

import os
import random
import sys
import threading
from collections import Counter
from types import SimpleNamespace
from unittest.mock import patch

import anyio
import pyarrow.dataset as ds
import pytest

from laminar.batch import protocol
from laminar.batch.request.inputs import make_named_inputs
from laminar.batch.request.spec import JobSpec
from laminar.batch.scheduling import task_sizes
from laminar.batch.worker import results
from laminar.compute.function import PackedFunction
from laminar.compute.keys import with_keys
from laminar.compute.program import FunctionProgram
from laminar.errors import SpillError
from laminar.hosting.cores import WorkerSize
from laminar.io.input_options import InputOptions
from tests.batch.thread_host import ThreadHost, run_on_threads
from tests.query.workers import run, without_memory

IDS = list(range(4000))

RANDOM_KEYS = """
select floor(random() * 7) h, array_agg(ids) ids
from (select floor(random() * 50) g, array_agg(id) ids from t group by 1) group by 1
"""
ANY_HALF = """
with some as (select id from t where random() < 0.5)
select id from some union all select id from t where id not in (select id from some)
"""


def kills(seed, share, most):
    """A hook that kills workers at random tasks, and the list of its victims."""
    rng, victims = random.Random(seed), []

    def hook(worker, message):
        is_task = isinstance(message, protocol.RunTask | protocol.Finished)
        if is_task and len(victims) < most and rng.random() < share:
            victims.append(worker)
            worker.kill("was reclaimed")

    return hook, victims


def run_map(function, inputs, out, host, partitions=12):
    sources = {name: (str(path),) for name, path in inputs.items()}
    named = with_keys(make_named_inputs(sources, InputOptions()), "id", ())
    spec = JobSpec.of_named(named, partitions, WorkerSize(host.workers, 1, 64 << 20), out=out)
    packed, seen = PackedFunction.of(function, inputs), []
    program = FunctionProgram.of(spec, packed, writes_files=True, is_remote=False)
    with patch.object(sys, "path", sys.path[:]), patch.object(task_sizes, "FETCH_BYTES", 0):
        summary = anyio.run(run_on_threads, program, seen.append, host)
    return summary, seen[-1].attempts


def flat(values):
    leaves = []
    for value in values:
        if isinstance(value, list):
            leaves.extend(flat(value))
        else:
            leaves.append(value)
    return leaves


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("query", [RANDOM_KEYS, ANY_HALF], ids=["random keys", "random filter"])
@pytest.mark.slow
def test_a_rerun_that_differs_never_mixes_with_the_first(query, seed, numbers, monkeypatch):
    without_memory(monkeypatch)
    hook, victims = kills(seed, 0.15, 5)
    table = run(query, numbers, host=ThreadHost(3, hook, hook)).table
    assert victims
    assert sorted(flat(table.columns[-1].to_pylist())) == IDS
    assert len(set(table.columns[0].to_pylist())) == len(table)


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_finished_partitions_of_a_map_stay_finished(seed, numbers, tmp_path):
    hook, victims = kills(seed, 0.2, 6)
    summary, attempts = run_map(lambda t: t, numbers, tmp_path / "out", ThreadHost(3, hook, hook))
    assert sorted(ds.dataset(tmp_path / "out").to_table()["id"].to_pylist()) == IDS
    last = {(attempt.stage, attempt.task): attempt for attempt in attempts}
    calls = [attempt for attempt in attempts if attempt.stage == 2 and attempt.state == "finished"]
    assert sorted(attempt.task for attempt in calls) == list(range(12))
    assert all(last[attempt.stage, attempt.task] == attempt for attempt in calls)
    assert summary.retries == len(attempts) - len(last) > 0
    assert victims


def test_a_loss_reruns_only_the_outputs_of_that_worker(numbers, tmp_path):
    victims = []

    def kill_at_a_call(worker, command):
        if isinstance(command, protocol.RunTask) and command.task == (2, 5) and not victims:
            victims.append(int(worker.name.split()[1]))
            worker.kill("was reclaimed")

    _, attempts = run_map(lambda t: t, numbers, tmp_path / "out", ThreadHost(3, kill_at_a_call))
    reads = [attempt for attempt in attempts if attempt.stage == 1 and attempt.state == "finished"]
    holders = {attempt.task: attempt.worker for attempt in reversed(reads)}
    again = {
        task for task, count in Counter(attempt.task for attempt in reads).items() if count > 1
    }
    assert again == {task for task, worker in holders.items() if worker == victims[0]}
    assert len(again) < len(holders)


def test_a_query_finishes_without_a_worker_that_is_stuck(numbers):
    released, stuck = threading.Event(), []

    def block(worker, command):
        if isinstance(command, protocol.RunTask) and worker.name.startswith("worker 1"):
            stuck.append(command.task)
            released.wait()
        elif isinstance(command, protocol.EndJob):
            released.set()

    query = "select id % 5 k, count(*) n from t group by 1"
    table = run(query, numbers, workers=4, host=ThreadHost(4, block)).table
    assert table["n"].to_pylist() == [800] * 5
    assert stuck


def without_disk(names, tmp_path):
    """These workers are told to spill to a place where no file can be created."""
    (tmp_path / "file").touch()

    def hook(worker, command):
        if isinstance(command, protocol.BeginJob) and worker.name.startswith(names):
            object.__setattr__(command.settings, "spill_dir", tmp_path / "file")

    return hook


def test_a_worker_without_disk_space_is_excluded_by_name(numbers, tmp_path):
    host = ThreadHost(3, without_disk("worker 1", tmp_path))
    summary, attempts = run_map(lambda t: t, numbers, tmp_path / "out", host)
    assert sorted(ds.dataset(tmp_path / "out").to_table()["id"].to_pylist()) == IDS
    (note,) = summary.notes
    assert note.startswith("worker 1 ")
    assert "gets no more tasks" in note
    states = [attempt.state for attempt in attempts if attempt.worker == 1 and attempt.stage]
    assert states.count("failed") == 1


def test_a_job_fails_if_no_worker_has_disk_space(numbers, tmp_path):
    host = ThreadHost(2, without_disk("worker", tmp_path))
    with pytest.raises(SpillError, match=r"no worker has room left: worker \d, worker \d"):
        run_map(lambda t: t, numbers, tmp_path / "out", host)
    assert os.listdir(tmp_path) == ["file"]


def test_workers_without_the_drivers_folder_send_the_result(numbers, monkeypatch):
    monkeypatch.setattr(results, "os", SimpleNamespace(access=lambda *_: False, W_OK=os.W_OK))
    monkeypatch.setattr(results, "PIECE_BYTES", 1000)
    pieces = []

    def collect_pieces(_, message):
        if isinstance(message, protocol.FilePiece):
            pieces.append(message)

    host = ThreadHost(2, on_report=collect_pieces)
    assert run("select id from t order by id", numbers, host=host).table["id"].to_pylist() == IDS
    assert len(pieces) > 30
