"""Random jobs give the same results for any batch size, worker count and restart.

The oracle is DuckDB for rows in any order, and a row-at-a-time model for rows in event-time order.
"""

from itertools import count

import pytest

from laminar import flow
from laminar.flow.operators import grouping, join_operator, row_buffer, windows
from tests.flow import model_jobs
from tests.flow.interrupting import FirstHalf, output, run_first_half
from tests.flow.model_jobs import ModelJob
from tests.flow.random_jobs import SHAPES, RandomJob
from tests.seeds import seeds


def run_in_process(case):
    """Interleave the batches at random, with restarts on other numbers of workers."""
    rng = case.rng
    test = flow.JobTester(case.job, workers=rng.randint(1, 3), splits=case.splits)
    queues = {(n, s): list(it) for n, each in case.batches.items() for s, it in enumerate(each)}
    while pending := [key for key, queue in queues.items() if queue]:
        name, split = rng.choice(pending)
        batch = queues[name, split].pop(0)
        if isinstance(case, RandomJob):
            watermark = test._cores[0][0].operator.watermark
            case.arrived_at |= dict.fromkeys(batch["id"].to_pylist(), watermark)
        test.send(batch, case.sources[name], split=split)
        if not any(queues[name, split] for split in range(case.splits)):
            test.finish(case.sources[name])
        if rng.random() < 0.15:
            test.restart(rng.randint(1, 3))
    test.finish()
    assert case.check(lambda name: test.output(case.sinks[name])) == test.late_rows
    return test


@pytest.mark.sampled
@seeds(18, 450)
@pytest.mark.slow
def test_random_jobs_match_duckdb_in_one_process(seed, monkeypatch):
    case = RandomJob(seed)
    monkeypatch.setattr(grouping, "EXPANDED_ROWS_MAX", case.rng.choice([50, 10**6]))
    for module in (grouping, join_operator) if seed % 5 < 2 else ():
        monkeypatch.setattr(module, "BATCH_BYTES_MAX", 1000)
    monkeypatch.setattr(row_buffer, "SEPARATE_RUN_ROWS_MIN", (1, 8192)[seed % 2])
    monkeypatch.setattr(windows, "STORED_PARTIALS_MIN", (1, 1, 8192)[seed % 3])
    assert run_in_process(case).state_rows == 0 or case.shape in ("running", "unique", "asof")


@pytest.mark.sampled
@seeds(39, 1300)
@pytest.mark.slow
def test_rows_in_order_give_the_output_of_the_row_model(seed):
    run_in_process(ModelJob(seed))


@seeds(1, 6)
@pytest.mark.slow
def test_random_jobs_match_their_oracles_after_rescaling_real_workers(seed, tmp_path):
    def build(**options):
        # Wrapping the sources edits them, and only their order tells some of them apart.
        names = map(str, count())
        options["read"] = lambda source: flow.read(source, name=next(names))
        # The order of a running top's updates is not kept across files.
        ordered = [n for n, it in enumerate(model_jobs.SHAPES) if it != "top"]
        ordered = [(200 + seed) * len(model_jobs.SHAPES) + n for n in ordered[seed % 2 :: 2]]
        unordered = range(1000 + seed * len(SHAPES), 1000 + (seed + 1) * len(SHAPES))
        return {
            n: kind(n, lambda name, n=n: flow.parquet(tmp_path / f"{n}-{name}"), **options)
            for kind, numbers in ((RandomJob, unordered), (ModelJob, ordered))
            for n in numbers
        }

    def combined(cases):
        return flow.combine(*(case.job for case in cases.values()))

    cases = build()
    splits = [it for case in cases.values() for each in case.batches.values() for it in each]
    half = sum(len(batch) for split in splits for batch in split[: (len(split) + 1) // 2])
    run_first_half(combined(build(wrap=FirstHalf)), half, tmp_path, workers=1 + (seed + 1) % 3)
    done = flow.run(combined(cases), workers=1 + seed % 3, store=tmp_path / "state")
    assert done.rows_read < sum(len(batch) for split in splits for batch in split)
    for n, case in cases.items():
        case.check(lambda name, n=n: output(tmp_path / f"{n}-{name}"))
