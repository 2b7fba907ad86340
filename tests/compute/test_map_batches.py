"""Invariant: the function sees each row once, in bounded batches, and results keep the order."""

import random
import subprocess
import sys
import threading
from collections import Counter
from functools import partial

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.arrow.concatenation import Concatenator
from laminar.compute.batches import tasks
from laminar.compute.batches.batching import with_batch_rows
from laminar.compute.batches.slices import default_slices, equal_slices
from laminar.errors import ConfigError, FunctionError, InputError
from laminar.io.read.readers import Reader
from tests.repartition.seeded.test_random_shuffle import FORMATS, write_files

SHARED = {}
"""Workers that are threads import this module, and so share this with the test."""

ROWS = pa.table({"id": range(100)})

SCRIPT = """
import functools, os, uuid
import laminar, pyarrow as pa

@functools.cache
def model(depth=1):
    return model(depth - 1) if depth else uuid.uuid4().hex

def predict(batch):
    return pa.table({"pid": [os.getpid()], "model": [model()]})

own = model()
rows = laminar.map_batches(predict, pa.table({"id": range(50)}), batch_rows=2, workers=2).read_all()
assert len(rows["model"].unique()) == len(rows["pid"].unique())
assert own not in rows["model"].to_pylist()
"""


@pytest.fixture(autouse=True)
def shared_state():
    SHARED.update(calls=Counter(), failing={})


def recorded(batch):
    first = batch["id"][0].as_py()
    SHARED["calls"].update(batch["id"].to_pylist())
    if SHARED["calls"][first] <= SHARED["failing"].get(first, 0):
        raise ValueError(f"row {first} is bad")
    return batch


def fails_after_yielding(batch):
    yield batch
    recorded(batch)


class Model:
    def __init__(self, name):
        SHARED["calls"][name] += 1
        SHARED["barrier"].wait(30)

    def __call__(self, batch):
        return batch


@pytest.mark.sampled
@pytest.mark.parametrize(
    "seed",
    [
        *range(2),
        *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 20)),
        *(pytest.param(seed, marks=pytest.mark.nightly) for seed in range(20, 200)),
    ],
)
@pytest.mark.slow
def test_generated_jobs_keep_the_order(seed, on_threads, tmp_path):
    rng = random.Random(seed)
    rows, batch_rows = rng.choice([2, 40, 700]), rng.choice([None, 1, 7, 256])
    write_files(tmp_path / "in", rows, FORMATS[seed % len(FORMATS)], rng)
    where, ids = rng.choice([(None, range(rows)), ("id % 2 = 1", range(1, rows, 2))])

    def repeat(batch):
        assert isinstance(batch, pa.RecordBatch)
        assert 0 < len(batch) <= (batch_rows or rows)
        copies = [number for number in batch["id"].to_pylist() for _ in range(number % 3)]
        return pa.table({"id": copies})

    out = rng.choice([None, tmp_path / "out"])
    options = {"workers": rng.randint(1, 3), "partitions": rng.choice([None, None, 1, 13])}
    result = laminar.map_batches(
        repeat, tmp_path / "in", batch_rows=batch_rows, where=where, out=out, **options
    )
    found = pq.read_table(out) if out else result.read_all()
    assert found["id"].to_pylist() == [number for number in ids for _ in range(number % 3)]


def test_slices_have_each_row_once():
    for seed in range(300):
        rng = random.Random(seed)
        counts = rng.choices([0, 1, 9, 500], k=rng.choice([0, 1, 3, 50]))
        splits = [[(number, row) for row in range(rows)] for number, rows in enumerate(counts)]
        sizes = [rng.choice([0, 10, 10**4, 10**9]) for _ in counts]
        default = default_slices(sizes, counts.__getitem__, rng.randint(1, 20), rng.choice([1, 64]))
        for slices in (default, equal_slices(counts, rng.randint(1, 30))):
            found = []
            for first, stop, skipped, length in slices:
                found += [row for split in splits[first:stop] for row in split][skipped:][:length]
            assert found == [row for split in splits for row in split]


def test_a_large_split_is_cut_only_for_idle_workers():
    assert len(default_slices([10**9], lambda _: 10**6, 4, 1)) == 4
    assert len(default_slices([10**9] * 4, pytest.fail, 4, 1)) == 4


@pytest.mark.parametrize(("width", "lengths"), [(1, [25, 25, 10]), (4000, [20, 20, 20])])
def test_batches_are_full_unless_their_rows_are_wide(width, lengths):
    batch = pa.record_batch({"blob": [bytes(width)] * 10})
    batches = with_batch_rows([batch] * 6, Concatenator(batch.schema), 25, 90_000)
    assert list(map(len, batches)) == lengths


@pytest.mark.parametrize("batch_rows", [2, 1000])
def test_a_class_is_constructed_once_on_each_worker_for_one_small_file(batch_rows, on_threads):
    SHARED["barrier"] = threading.Barrier(3)
    result = laminar.map_batches(partial(Model, "small"), ROWS, batch_rows=batch_rows, workers=3)
    assert result.read_all() == ROWS
    assert SHARED["calls"] == {"small": 3}


@pytest.mark.slow
def test_all_workers_share_the_rows_that_a_filter_finds_in_one_file(on_threads, tmp_path):
    for number in range(20):
        pq.write_table(ROWS.slice(5 * number, 5), tmp_path / f"{number:02}.parquet")
    summary = laminar.map_batches(
        recorded, list(tmp_path.iterdir()), where="id * 1 < 5", workers=2, out=tmp_path / "out"
    )
    assert summary.rows == 5
    assert len(list((tmp_path / "out").iterdir())) >= 2


@pytest.mark.slow
def test_a_cached_loader_of_the_script_loads_once_per_worker():
    assert subprocess.run([sys.executable, "-c", SCRIPT], check=False).returncode == 0


def test_only_the_failed_call_is_retried(on_threads, monkeypatch, tmp_path):
    monkeypatch.setattr(tasks, "BACKOFF_S", (0.001, 0.001))
    SHARED["failing"] = {20: 2, 70: 2}
    run = partial(laminar.map_batches, recorded, ROWS, batch_rows=10, partitions=1, workers=1)
    assert run(retries=2, out=tmp_path / "out").retries == 4
    assert pq.read_table(tmp_path / "out") == ROWS
    assert SHARED["calls"].total() == 140
    SHARED["calls"].clear()
    with pytest.raises(FunctionError, match=r"(?s)after 2 attempts.*row 20 is bad"):
        run(retries=1)
    assert SHARED["calls"][20] == 2


@pytest.mark.slow
def test_a_retry_discards_what_the_failed_call_has_yielded(on_threads):
    SHARED["failing"] = {20: 1}
    options = {"batch_rows": 10, "partitions": 1, "workers": 1, "retries": 1}
    assert laminar.map_batches(fails_after_yielding, ROWS, **options).read_all() == ROWS


@pytest.mark.slow
def test_a_call_that_hangs_times_out():
    with pytest.raises(FunctionError, match="task_timeout_s"):
        laminar.map_batches(lambda _: threading.Event().wait(), ROWS, workers=1, task_timeout_s=1)


@pytest.mark.slow
@pytest.mark.parametrize("group_rows", [2, 100])
def test_a_resumed_job_skips_finished_input(group_rows, on_threads, monkeypatch, tmp_path):
    pq.write_table(
        ROWS, tmp_path / "in.parquet", group_rows, use_dictionary=False, compression="none"
    )
    run = partial(laminar.map_batches, recorded, tmp_path / "in.parquet", batch_rows=1)
    SHARED["failing"] = {98: 1}
    with pytest.raises(FunctionError):
        run(out=tmp_path / "out", resume="monday", workers=1)
    SHARED.update(calls=Counter(), failing={})
    read, batches = set(), Reader.batches

    def recording(reader, *splits, **options):
        read.update(piece for split in splits for piece in split.pieces)
        return batches(reader, *splits, **options)

    monkeypatch.setattr(Reader, "batches", recording)
    summary = run(out=tmp_path / "out", resume="monday", workers=3)
    assert summary.notes[0].startswith("resumed: ")
    assert pq.read_table(tmp_path / "out") == ROWS
    assert 0 < SHARED["calls"].total() < 100
    assert read == {number // group_rows for number in SHARED["calls"]}


def test_a_file_that_changes_under_a_slice_fails_the_job(on_threads, tmp_path):
    def overwrite(batch):
        pq.write_table(ROWS[::-1], tmp_path / "new.parquet")
        (tmp_path / "new.parquet").rename(tmp_path / "in.parquet")
        return batch

    pq.write_table(ROWS, tmp_path / "in.parquet")
    with pytest.raises(InputError, match="changed"):
        laminar.map_batches(overwrite, tmp_path / "in.parquet", workers=1)


@pytest.mark.slow
def test_a_context_maps_its_views_into_tables(on_threads, tmp_path):
    with laminar.Context({"rows": ROWS}, workers=1) as context:
        context.sql("create view low as select id from rows where id < 9")
        context.map_batches(recorded, "low", into="copy", report=tmp_path / "job.html")
        assert context.map_batches(recorded, "copy", where="id < 5").read_all() == ROWS[:5]
        assert context.map_batches(pytest.fail, "rows", where="id < 0").read_all().num_rows == 0
    assert "recorded on" in (tmp_path / "job.html").read_text()


@pytest.mark.parametrize(
    ("options", "message"),
    [
        *(({"batch_rows": rows}, "batch_rows must be") for rows in (0, 1.5, True, "9")),
        ({"function": lambda: None}, "must take one record batch"),
        ({"function": Model}, "functools.partial"),
        ({"function": Counter}, "must have a method __call__"),
        ({"data": {"rows": ROWS}}, "takes one input"),
        ({"resources": {"GPU": 1}}, 'requires on="ray"'),
        ({"resources": {"GPU": -1}, "on": "dask"}, "names to amounts"),
        ({"resources": {"GPU": 1.5}, "on": "ray"}, "whole number"),
        ({"resources": {"CPU": 2}, "on": "ray"}, "use threads"),
    ],
)
def test_invalid_arguments_are_refused(options, message):
    with pytest.raises(ConfigError, match=message):
        laminar.map_batches(**{"function": recorded, "data": ROWS, **options})
