"""A job that changes halfway, on real workers, gives the results of a job that never stopped."""

import random
from dataclasses import replace

import pyarrow as pa
import pytest

from laminar import flow
from tests.flow.control.changing_jobs import SHAPES, Branch, job_of
from tests.flow.interrupting import FirstHalf, output, run_first_half
from tests.seeds import seeds

BATCHES, ROWS = 8, 12


def batches(rng, source):
    """The second half has a column that the first lacks."""
    made = []
    for number in range(BATCHES):
        ids = range(number * ROWS, (number + 1) * ROWS)
        columns = {
            "k": [rng.randrange(4) for _ in ids],
            "at": pa.array(ids, pa.timestamp("s")),
            "id": [1000 * source + it for it in ids],
            "v": [rng.randrange(5) for _ in ids],
        }
        if number >= BATCHES // 2:
            columns = {"extra": [rng.randrange(9) for _ in ids], **columns}
        made.append(pa.record_batch(columns))
    return made


def uninterrupted(branch, inputs, start):
    sources = [flow.files(str(number)) for number in range(len(inputs))]
    test = flow.JobTester(job_of([branch], sources, flow.parquet))
    joins = branch.shape in ("join", "asof")
    for number in {branch.source, (branch.source - joins) % len(inputs)}:
        table = pa.concat_tables(map(pa.table, inputs[number]), promote_options="default")
        test.send(table[start:], sources[number])
    test.finish()
    return test.output()


def rows(table):
    """Counts are null in the files that were written before they existed."""
    return sorted(str(sorted(it for it in row.items() if it[1])) for row in table.to_pylist())


@seeds(1, 8)
@pytest.mark.slow
def test_reordered_and_extended_branches_keep_their_state(seed, tmp_path):
    def sink(name):
        return flow.parquet(tmp_path / name)

    rng = random.Random(seed)
    inputs = [batches(rng, source) for source in range(2)]
    sources = [flow.batches(lambda start, own=own: own[start:]) for own in inputs]
    shapes = [*SHAPES, *rng.choices(SHAPES, k=4)]
    kept = [Branch(number, shape, rng.randrange(2)) for number, shape in enumerate(shapes)]
    job = job_of(kept, [*map(FirstHalf, sources)], sink)
    run_first_half(job, BATCHES * ROWS, tmp_path, workers=1 + (seed + 1) % 2)

    added = [Branch(100 + number, rng.choice(SHAPES), rng.randrange(2)) for number in range(3)]
    branches = [replace(it, extra=rng.random() < 0.7) for it in kept] + added
    rng.shuffle(branches)
    notes = []
    job = job_of(branches, sources, sink)
    options = {"store": tmp_path / "state", "on_event": notes.append, "allow_incomplete": True}
    done = flow.run(job, workers=1 + seed % 3, **options)
    assert (done.rows_read, done.rows_late) == (BATCHES * ROWS, 0)
    for branch in branches:
        expected = uninterrupted(branch, inputs, (branch in added) * BATCHES // 2 * ROWS)
        assert rows(output(tmp_path / f"out-{branch.number}")) == rows(expected), branch
        assert any(f"out-{branch.number} is new" in note for note in notes) == (branch in added)
