"""Invariant: a query whose tasks run again gives a result that an undisturbed run could give."""

import pyarrow as pa
import pytest

from laminar.batch import protocol
from laminar.batch.scheduling import task_sizes
from tests.batch.thread_host import ThreadHost
from tests.query.keyed_tables import write
from tests.query.mechanisms import with_filters
from tests.query.workers import run, without_memory

ROWS = 300


@pytest.fixture(scope="module")
def inputs(tmp_path_factory):
    return {"t": write(pa.table({"k": range(ROWS)}), tmp_path_factory.mktemp("reruns") / "t")}


def test_the_first_rows_of_a_task_do_not_depend_on_the_tasks_before_it(inputs, monkeypatch):
    """Earlier tasks may run again with other rows, and would not restore the displaced ones."""
    monkeypatch.setattr(task_sizes, "SCAN_TASK_BYTES", ROWS)
    for order in ("k", "k desc"):
        first = run(f"select k from t order by {order} limit 2", inputs, workers=1).sizes[0]
        assert (first.tasks, first.rows) == (3, 6)


def host_with_kill(stage, watch=id):
    """Two workers; the one that is given the fourth task of ``stage`` dies."""
    tasks = []

    def on_command(worker, command):
        watch(command)
        if isinstance(command, protocol.RunTask) and command.task.stage == stage:
            tasks.append(command.task)
            if len(tasks) == 4:
                worker.kill()

    return ThreadHost(2, on_command), tasks


RANDOM_KEYS = f"(select k, floor(random() * {ROWS})::bigint r from t)"


@pytest.mark.parametrize(
    ("text", "mechanism"),
    [
        (f"select k from {RANDOM_KEYS} order by r", "ranges"),
        (f"select a.k from {RANDOM_KEYS} a left join t b on a.r = b.k where b.k + a.k >= 0", ""),
        (f"select a.k from {RANDOM_KEYS} a join t b on a.r = b.k", "Bloom filter"),
        (f"select a.k from {RANDOM_KEYS} a join t b on a.r = b.k", "key filter"),
    ],
)
@pytest.mark.slow
def test_rows_with_other_random_keys_are_neither_lost_nor_repeated(
    text, mechanism, inputs, monkeypatch
):
    if "filter" in mechanism:
        with_filters(monkeypatch, bloom="Bloom" in mechanism)
        monkeypatch.setattr("laminar.query.memory.Memory.task_bytes", 0)
    else:
        without_memory(monkeypatch)
    host, tasks = host_with_kill(run(text, inputs, workers=2).stages[-1].number)
    outcome = run(text, inputs, workers=2, host=host)
    assert sorted(outcome.table["k"].to_pylist()) == list(range(ROWS))
    assert len(tasks) > len(set(tasks))
    assert mechanism in {"", *outcome.mechanisms}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("key", "restarts"), [("k", False), ("floor(random() * 90)::bigint", True)]
)
def test_a_query_restarts_only_if_a_rerun_changes_the_keys_that_pruned_a_scan(
    key, restarts, inputs
):
    killed = []

    def kill_after_the_filter_is_built(worker, command):
        if isinstance(command, protocol.RunTask) and command.task.stage == 2 and not killed:
            killed.append(worker)
            worker.kill()

    text = f"select a.k from (select k, {key} r from t where k < 20) a join t b on a.r = b.k"
    outcome = run(text, inputs, workers=1, host=ThreadHost(1, kill_after_the_filter_is_built))
    assert sorted(outcome.table["k"].to_pylist()) == list(range(20))
    assert any("gave other keys" in note for note in outcome.notes) == restarts
    assert (len(killed), bool(outcome.sizes[1].skipped)) == (1, not restarts)


@pytest.mark.slow
@pytest.mark.parametrize(("source", "versions"), [("(select k, k r from t)", 1), (RANDOM_KEYS, 2)])
def test_workers_learn_whether_a_rerun_has_changed_an_input(source, versions, inputs, monkeypatch):
    """Workers keep their broadcast tables unless the digest of the input changes."""
    without_memory(monkeypatch)
    commands = []
    host, _ = host_with_kill(2, commands.append)
    run(f"select r, sum(k) from {source} group by r", inputs, workers=2, host=host)
    sent = [command for command in commands if isinstance(command, protocol.Inputs)]
    assert len({command.outputs for command in sent}) == 2
    assert len({command.digest for command in sent}) == versions
