"""Random jobs give DuckDB's results for any batch size, disorder, worker count and restart."""

from itertools import islice, repeat

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar import flow
from laminar.flow.operators import grouping
from tests.flow.random_jobs import SHAPES, RandomJob


def seeds(default, nightly):
    long = [pytest.param(seed, marks=pytest.mark.nightly) for seed in range(default, nightly)]
    return [*range(default), *long]


@pytest.mark.parametrize("seed", seeds(18, 450))
def test_in_one_process(seed, monkeypatch):
    case = RandomJob(seed)
    rng = case.rng
    monkeypatch.setattr(grouping, "EXPANDED_ROWS_MAX", rng.choice([50, 10**6]))
    test = flow.JobTester(case.job, workers=rng.randint(1, 3), splits=case.splits)
    queues = {(n, s): list(it) for n, each in case.batches.items() for s, it in enumerate(each)}
    while pending := [key for key, queue in queues.items() if queue]:
        name, split = rng.choice(pending)
        test.send(queues[name, split].pop(0), case.sources[name], split=split)
        if not any(queues[name, split] for split in range(case.splits)):
            test.finish(case.sources[name])
        if rng.random() < 0.15:
            test.restart(rng.randint(1, 3))
    assert case.check(lambda name: test.output(case.sinks[name])) == test.late_rows
    assert test.state_rows == 0 or case.shape in ("running", "unique", "asof")


class FirstHalf:
    """A source that stalls after half of the batches of each split."""

    def __init__(self, source):
        self.source, self.kind, self.ordered = source, source.kind, source.ordered
        self.splits = source.splits

    def planned(self):
        return self, self.source.planned()[1]

    def read(self, positions):
        for split in positions:
            items = list(self.source.read({split: None}))
            yield from islice(items, positions[split], (len(items) + 1) // 2)
        yield from repeat(None)


class Interrupted(Exception):
    pass


@pytest.mark.parametrize("seed", seeds(1, 6))
def test_on_real_workers_that_are_killed_and_rescaled(seed, tmp_path):
    def build(**options):
        return {
            n: RandomJob(n, lambda name, n=n: flow.parquet(tmp_path / f"{n}-{name}"), **options)
            for n in range(1000 + seed * len(SHAPES), 1000 + (seed + 1) * len(SHAPES))
        }

    def run(cases, workers, on_progress=None):
        job = flow.combine(*(case.job for case in cases.values()))
        return flow.run(job, workers=workers, store=tmp_path / "state", on_progress=on_progress)

    def interrupt(progress):
        if progress.rows_read >= half:
            checkpoints.add(progress.checkpoint)
        if len(checkpoints) > 2:
            raise Interrupted

    def output(folder):
        tables = [pq.read_table(file) for file in folder.glob("[!._]*.parquet")]
        return pa.concat_tables(tables) if tables else pa.table({})

    cases, checkpoints = build(), set()
    splits = [it for case in cases.values() for each in case.batches.values() for it in each]
    half = sum(len(batch) for split in splits for batch in split[: (len(split) + 1) // 2])
    with pytest.raises(Interrupted):
        run(build(wrap=FirstHalf), 1 + (seed + 1) % 3, interrupt)
    done = run(cases, 1 + seed % 3)
    assert done.rows_read < sum(len(batch) for split in splits for batch in split)
    for n, case in cases.items():
        case.check(lambda name, n=n: output(tmp_path / f"{n}-{name}"))
