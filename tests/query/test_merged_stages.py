"""Queries whose outputs are merged, and whose plans are cut into runs of tasks."""

import random
from collections import Counter

import numpy as np
import pyarrow as pa
import pytest

from laminar.batch import protocol
from laminar.batch.scheduling import task_sizes
from laminar.query.memory import Memory
from laminar.query.tasks import builder
from tests.batch.test_losses import IDS, RANDOM_KEYS, flat, kills
from tests.batch.thread_host import ThreadHost
from tests.query import many_tasks
from tests.query.keyed_tables import write
from tests.query.mechanisms import with_filters, with_merged_outputs
from tests.query.workers import assert_same, duckdb_alone, run, without_memory

JOIN = "select a.id, b.id other from t a left join t b on a.k = b.id"
BRANCHES = [
    "select id from t",
    "select 1 id",
    "select count(*) id from t group by k",
    "select a.id from t a join (select id from t where id < 9) b on a.k = b.id",
    "select id from t where k > (select avg(k) from t)",
    "(select id from t order by id desc limit 5)",
    "select id + 1 id from (select id from t union all select k from t) where id % 2 = 0",
]


@pytest.fixture(scope="module")
def inputs(tmp_path_factory):
    """Three quarters of the rows have one key."""
    ids = np.array(IDS)
    table = pa.table({"id": ids, "k": np.where(ids % 4, 7, ids)})
    return {"t": write(table, tmp_path_factory.mktemp("merged") / "t", files=12)}


@pytest.fixture
def many_merged_tasks(monkeypatch):
    with_merged_outputs(monkeypatch)
    monkeypatch.setattr(task_sizes, "SCAN_TASK_BYTES", 1)


def recording_host(workers):
    commands = []
    return ThreadHost(workers, lambda _, command: commands.append(command)), commands


def merged_stages(commands):
    defined = (command for command in commands if isinstance(command, protocol.DefineStage))
    return {-stage.stage for stage in defined if stage.ranging}


def test_a_small_query_merges_nothing(inputs):
    host, commands = recording_host(2)
    run(JOIN, inputs, 2, host=host, partitions=2000)
    assert merged_stages(commands) == set()


@pytest.mark.usefixtures("many_merged_tasks")
@pytest.mark.parametrize("threads", [1, 3])
@pytest.mark.parametrize(
    ("text", "mechanism"), [(JOIN, "split"), ("select id from t order by k desc, id", "ranges")]
)
@pytest.mark.slow
def test_merged_partitions_are_split_and_sorted(text, mechanism, threads, inputs, monkeypatch):
    without_memory(monkeypatch)
    host, commands = recording_host(2)
    outcome = run(text, inputs, 2, host=host, threads=threads)
    assert_same(outcome.table, duckdb_alone(text, inputs), ordered=mechanism == "ranges")
    assert mechanism in outcome.mechanisms
    assert 2 in merged_stages(commands)
    assert all(
        size.tasks_finished == size.tasks and size.rows == len(IDS) for size in outcome.sizes
    )


@pytest.mark.slow
@pytest.mark.usefixtures("many_merged_tasks")
def test_a_task_gets_only_the_sizes_of_its_partitions(inputs, monkeypatch):
    monkeypatch.setattr(Memory, "task_bytes", 0)
    monkeypatch.setattr("laminar.query.distribution.stages.TINY_BYTES", -1)
    host, commands = recording_host(2)
    run("select id, count(*) from t group by id", inputs, 2, host=host, partitions=30)
    sent = [command for command in commands if isinstance(command, protocol.Inputs)]
    assert {output.rows for command in sent for output in command.outputs} == {0}
    tasks = {command.task: command for command in commands if isinstance(command, protocol.RunTask)}
    tiles = []
    for task, command in tasks.items():
        if task.stage == 2:
            for share in command.shares.values():
                tiles += share.tiles
    assert sum(tile.rows.size for tile in tiles) == 30 * 2
    dropped = [command.output for command in commands if isinstance(command, protocol.DropOutput)]
    assert len(dropped) >= sum(task.stage == -1 for task in tasks) >= 12


@pytest.mark.usefixtures("many_merged_tasks")
@pytest.mark.parametrize("seed", range(5))
@pytest.mark.slow
def test_any_run_of_the_tasks_of_a_union_has_a_plan_of_its_own(seed, inputs, monkeypatch):
    rng = random.Random(seed)
    monkeypatch.setattr(task_sizes, "SCAN_TASK_BYTES", 10_000)
    monkeypatch.setattr(builder, "PLAN_TASKS", 1 + seed % 3)
    if seed % 2:
        with_filters(monkeypatch, bloom=True)
    text = " union all ".join(rng.sample(BRANCHES, 4))
    assert_same(run(text, inputs, 2).table, duckdb_alone(text, inputs), ordered=False)


@pytest.mark.usefixtures("many_merged_tasks")
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.slow
def test_a_rerun_that_differs_never_mixes_with_a_merge_of_the_first(seed, inputs, monkeypatch):
    without_memory(monkeypatch)
    hook, victims = kills(seed, 0.03, 3)
    table = run(RANDOM_KEYS, inputs, host=ThreadHost(3, hook, hook), threads=2).table
    assert victims
    assert sorted(flat(table["ids"].to_pylist())) == IDS
    assert len(set(table["h"].to_pylist())) == len(table)


@pytest.mark.slow
@pytest.mark.usefixtures("many_merged_tasks")
def test_a_merge_that_runs_again_leaves_finished_tasks_finished(inputs, monkeypatch):
    """A repeated merge gives its rows in the same order, so later tasks have the same digests."""
    without_memory(monkeypatch)
    text = "select n % 50, count(*) from (select id, sum(k) n from t group by id) group by 1"
    started = []
    handles = set()
    digests = set()

    def kill_in_the_last_stage(worker, command):
        if isinstance(command, protocol.Inputs) and command.source.stage == 2:
            handles.add(command.outputs)
            digests.add(command.digest)
        if isinstance(command, protocol.RunTask) and command.task.stage == 3:
            started.append(command.task)
            if len(started) in (4, 8):
                worker.kill("was reclaimed")

    outcome = run(text, inputs, 1, host=ThreadHost(1, kill_in_the_last_stage), partitions=12)
    assert_same(outcome.table, duckdb_alone(text, inputs), ordered=False)
    assert (len(handles), len(digests)) == (3, 1)
    assert len(started) == len(set(started)) + 2


@pytest.mark.slow
def test_a_join_of_many_tasks_survives_a_worker_that_is_killed_in_a_merge(tmp_path):
    """The join runs on real workers, with the default thresholds for merging."""
    inputs = many_tasks.write_inputs(tmp_path, tasks=576, task_rows=64)
    with many_tasks.killing_a_merge(stage=2, position=1) as merges:
        summary, rows = many_tasks.run_join(inputs, tmp_path / "out", partitions=520, workers=3)
    assert rows == many_tasks.expected_rows(inputs)
    assert Counter(merges)[merges[0]] > 1
    assert min(stage.tasks for stage in summary.stages[1:3]) > 500
    assert any("a worker was lost" in note for note in summary.notes)
