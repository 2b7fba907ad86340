"""Invariant: each completed checkpoint is applied in order, and an id always has the same rows."""

import random

import pyarrow as pa
import pytest

from laminar import flow
from laminar.checkpoint.records import Generation
from laminar.errors import ConfigError, NewerFormatError, OutputError, StoreError
from laminar.flow.staging import backlog, committer, stored_parts
from laminar.storage.local.folder_store import FolderStore
from tests.flow.staging.targets import Staging, on_all


class Calls(list):
    def __call__(self, rows, batch_id):
        self.append((batch_id, rows["n"].to_pylist()))


class FailingStore:
    """Fails an operation before or after its effect."""

    def __init__(self, store, rng):
        self._store, self._rng, self.rate = store, rng, 0.0

    def __getattr__(self, name):
        def call(*arguments):
            self.maybe_fail()
            result = getattr(self._store, name)(*arguments)
            self.maybe_fail()
            return result

        return call

    def maybe_fail(self):
        if self._rng.random() < self.rate:
            raise StoreError("injected")


def numbers(*values):
    return pa.record_batch({"n": pa.array(values, pa.int64())})


def begin_epoch(staging, restored=()):
    staging.epoch = staging.id = staging.id + 1
    record = Generation(job="job", coordinator="c", incarnation="i", nodes=("a",), vnodes=1)
    staging.log.append(staging.epoch, record)
    staging.backlog.recover(staging.epoch, restored)


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.slow
def test_faults_at_any_step_change_no_call(tmp_path, monkeypatch, seed):
    rng, calls = random.Random(seed), Calls()
    monkeypatch.setattr(stored_parts, "PART_BYTES", rng.choice([16, 1 << 20]))
    monkeypatch.setattr(committer, "CHUNK_BYTES", rng.choice([1, 1 << 20]))
    monkeypatch.setattr(backlog, "COMMIT_BYTES_MAX", rng.choice([1, 2000, 1 << 20]))
    store = FailingStore(FolderStore(tmp_path), rng)

    def function(rows, batch_id):
        calls(rows, batch_id)
        store.maybe_fail()

    staging = Staging(flow.for_each_batch(function), tmp_path, store)
    completed, ends, restored = [], {0}, []
    for step in range(25):
        shares = [[100 * step + 10 * it + n for n in range(rng.randrange(4))] for it in range(2)]
        transactions = staging.prepare(*([numbers(*share)] if share else [] for share in shares))
        if rng.random() < 0.2:  # the checkpoint never completes
            staging.id -= 1
            begin_epoch(staging, restored)
            continue
        completed += shares[0] + shares[1]
        ends.add(len(completed))
        restored, store.rate = transactions, 0.04
        try:
            staging.backlog.add(transactions)
            if rng.random() < 0.6:
                staging.committer().step()
            store.rate = 0
        except StoreError:
            store.rate = 0
            begin_epoch(staging, restored)
    staging.commit()
    begin_epoch(staging, restored)

    ids, by_id, applied = [batch_id for batch_id, _ in calls], dict(calls), []
    assert ids == sorted(ids)
    assert all(rows == by_id[batch_id] for batch_id, rows in calls)
    for rows in by_id.values():
        applied += rows
        assert len(applied) in ends
    assert applied == completed
    assert [name.split("/")[3] for name in store.names("job/sinks/")] == ["applied"]


def test_waiting_checkpoints_are_applied_together_up_to_a_size(tmp_path, monkeypatch):
    staging = Staging(flow.for_each_batch(calls := Calls()), tmp_path)
    monkeypatch.setattr(backlog, "COMMIT_BYTES_MAX", 20_000)
    for number, count in enumerate([1000, 1000, 1000, 5000, 1]):
        staging.checkpoint(numbers(*[number] * count))
    staging.commit()
    assert [sorted(set(rows)) for _, rows in calls] == [[0, 1], [2], [3], [4]]


def test_a_committer_of_an_earlier_epoch_begins_no_commit(tmp_path):
    staging = Staging(flow.for_each_batch(calls := Calls()), tmp_path)
    stale = staging.committer()
    staging.checkpoint(numbers(1))
    begin_epoch(staging)
    with pytest.raises(OutputError, match="a later epoch has taken over"):
        stale.step()
    assert not calls


@on_all
@pytest.mark.parametrize("later_commits", [0, 1])
def test_a_stale_committer_changes_nothing(target, staging, monkeypatch, later_commits):
    staging = staging(key="k", deleted="gone")
    staging.checkpoint(pa.record_batch({"k": [1], "v": [1], "gone": [False]}))
    apply = type(staging.sink).apply

    def apply_after_the_successor(sink, commit):
        chunks = list(commit.chunks())
        monkeypatch.undo()
        staging.commit()
        for _ in range(later_commits):
            staging.write(k=[1, 2], v=[2, 2], gone=[True, False])
        return apply(sink, commit._replace(chunks=lambda: iter(chunks)))

    monkeypatch.setattr(type(staging.sink), "apply", apply_after_the_successor)
    if later_commits:
        with pytest.raises(OutputError, match="has the job's commit 3 instead of 0"):
            staging.committer().step()
    else:
        staging.committer().step()
    assert target.rows() == [(2, 2) if later_commits else (1, 1)]


def test_a_predecessor_may_finish_the_commit_first(tmp_path, monkeypatch):
    staging = Staging(flow.for_each_batch(calls := Calls()), tmp_path)
    staging.checkpoint(numbers(1))

    def let_the_predecessor_finish(*_):
        monkeypatch.undo()
        staging.commit()
        return False

    monkeypatch.setattr(committer, "is_superseded", let_the_predecessor_finish)
    staging.commit()
    assert calls == [(2, [1])]


@pytest.mark.parametrize("fault", ["deleted", "changed"])
def test_damaged_rows_fail_the_job(tmp_path, fault):
    staging = Staging(flow.for_each_batch(calls := Calls()), tmp_path)
    staging.checkpoint(numbers(1))
    (file,) = tmp_path.rglob("*.arrow")
    content = file.read_bytes()
    file.unlink()
    if fault == "changed":
        file.write_bytes(content[:-9] + b"x" + content[-8:])
    with pytest.raises(
        (OutputError, StoreError), match="are lost" if fault == "deleted" else "corrupt"
    ):
        staging.commit()
    assert not calls


def test_a_newer_format_is_refused(tmp_path):
    staging = Staging(flow.for_each_batch(Calls()), tmp_path)
    with pytest.raises(NewerFormatError, match="staged rows format version 2"):
        staging.backlog.recover(9, [{"id": 2, "parts": [], "staged": 2}])


def test_a_function_gets_one_table_for_batches_of_several_schemas(tmp_path):
    tables = []
    staging = Staging(flow.for_each_batch(lambda rows, _: tables.append(rows)), tmp_path)
    first = {"n": pa.array([1], pa.int8()), "name": [None]}
    second = {"name": pa.array(["a"]).dictionary_encode(), "n": [300], "more": [True]}
    staging.checkpoint(pa.record_batch(first), pa.record_batch(second))
    staging.commit()
    assert tables[0].to_pydict() == {"n": [1, 300], "name": [None, "a"], "more": [None, True]}
    with pytest.raises(OutputError, match=r"do not fit into one table.*'n'"):
        staging.checkpoint(numbers(1), pa.record_batch({"n": ["text"]}))


@pytest.mark.parametrize("other", ["text", 0.5])
def test_types_on_which_workers_disagree_fail_until_text_is_asked_for(tmp_path, other):
    staging = Staging(flow.for_each_batch(calls := Calls()), tmp_path)
    staging.backlog.add(staging.prepare([numbers(2**60 + 1)], [pa.record_batch({"n": [other]})]))
    with pytest.raises(OutputError, match=r"pass text_columns=\['n'\]"):
        staging.commit()
    staging.sink = flow.for_each_batch(calls, text_columns=["n"])
    staging.commit()
    staging.checkpoint(numbers(1), pa.record_batch({"n": ["a"]}))
    staging.commit()
    assert calls == [(2, [str(2**60 + 1), str(other)]), (3, ["1", "a"])]


def test_a_commit_is_repeated_unchanged_if_a_predecessor_has_ended_during_its_choice(
    tmp_path, monkeypatch
):
    calls = Calls()
    staging = Staging(flow.for_each_batch(calls), tmp_path)
    staging.checkpoint(numbers(1))

    def let_the_predecessor_finish(*arguments):
        monkeypatch.undo()
        staging.commit()
        staging.checkpoint(numbers(2))
        monkeypatch.setattr(staging.backlog, "mark_applied", lambda _: 1 / 0)
        return staging.backlog.next_commit(*arguments)

    monkeypatch.setattr(staging.backlog, "next_commit", let_the_predecessor_finish)
    with pytest.raises(ZeroDivisionError):
        staging.commit()
    monkeypatch.undo()
    staging.checkpoint(numbers(3))
    staging.commit()
    assert calls == [(2, [1]), (3, [2]), (3, [2]), (4, [3])]


async def coroutine(rows, batch_id):
    return rows, batch_id


def generator(rows, batch_id):
    yield rows, batch_id


class AsyncWriter:
    async def __call__(self, rows, batch_id):
        return rows, batch_id


@pytest.mark.parametrize("function", [None, coroutine, generator, AsyncWriter()])
def test_a_function_that_a_call_would_not_run_is_refused(function):
    with pytest.raises(ConfigError, match=r"takes a plain function|must be a function"):
        flow.for_each_batch(function)
