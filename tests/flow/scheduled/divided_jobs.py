"""Runs generated jobs on input that is divided into scheduled runs, in which processes are killed.

The stored rows are only numbers, which a function replaces with the generated rows. So every kind
of source can carry every type.
"""

import os
import signal
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from random import Random
from unittest.mock import patch

import pyarrow as pa
import pyarrow.parquet as pq

from laminar import flow
from laminar.flow.connectors.parquet_sink import ParquetFolder
from laminar.flow.control import job_run
from tests.flow import model_jobs, random_jobs
from tests.flow.interrupting import Interrupted, output
from tests.flow.row_model import SECOND

RUNS = 3
JOBS = 4
NUMBERS = pa.schema({"n": pa.int64()})


class FolderInput:
    """Each kind of input has a ``source``, to which ``add`` gives the numbers of one split."""

    def __init__(self, folder):
        folder.mkdir()
        self._folder, self.source = folder, flow.folder(folder)

    def add(self, split, numbers):
        pq.write_table(pa.table([numbers], schema=NUMBERS), self._folder / f"{numbers[0]}.parquet")


@dataclass(frozen=True)
class FragileSink(ParquetFolder):
    """Its worker can die before or after a commit."""

    def commit(self, prepared):
        die_if_armed(os.path.dirname(self.path), "before commit")
        super().commit(prepared)
        die_if_armed(os.path.dirname(self.path), "after commit")


def die_if_armed(folder, place):
    with suppress(FileNotFoundError):
        os.unlink(os.path.join(folder, place))
        os.kill(os.getpid(), signal.SIGKILL)


def looked_up(rows, folder, batch):
    numbers = batch["n"].to_pylist()
    if any(number % 20 == 0 for number in numbers):
        die_if_armed(folder, "reading")
    return pa.concat_batches([rows[number] for number in numbers])


def check_divided_jobs(seed, folder, new_input):
    """``new_input(name, splits)`` creates an empty input."""
    random, arrivals = Random(seed), [[] for _ in range(RUNS)]
    cuts = sorted(random.random() for _ in range(RUNS - 1))
    names = (f"in{number}" for number in range(100))

    def read(progress_of, source):
        name, rows = next(names), []
        target = new_input(name, source.split_count)
        for split in range(source.split_count):
            by_run = [[] for _ in range(RUNS)]
            for batch in source.function(0, split):
                for index in range(len(batch)):
                    rows.append(pa.concat_batches([batch.slice(index, 1)]))
                    by_run[sum(progress_of(rows[-1]) > cut for cut in cuts)].append(len(rows) - 1)
            for run, numbers in enumerate(by_run):
                arrivals[run] += [partial(target.add, split, numbers)] if numbers else []
        return flow.read(target.source, name=name).map(partial(looked_up, rows, folder))

    cases = {
        number: kind(
            number,
            lambda name, number=number: FragileSink(str(folder / f"{number}-{name}"), "none"),
            read=partial(read, progress_of),
        )
        for number, kind, progress_of in _chosen(seed)
    }
    job = flow.combine(*(case.job for case in cases.values()))
    run = partial(flow.run, job, store=folder / "state", checkpoint_every_s=0.05)
    for additions in arrivals:
        for add in random.sample(additions, len(additions)):
            add()
        (armed := folder / random.choice(["reading", "before commit", "after commit"])).touch()
        watch = partial(_stop_after_kill, armed) if random.random() < 0.4 else None
        with suppress(Interrupted):
            run(workers=random.randint(1, 3), available_now=True, on_progress=watch)
        armed.unlink(missing_ok=True)
    with patch.object(job_run, "prepared", partial(_ending, job_run.prepared)):
        last = run(workers=random.randint(1, 3))
    assert watch or last.rows_read == 0
    for number, case in cases.items():
        case.check(lambda name, number=number: output(folder / f"{number}-{name}"))


def _chosen(seed):
    """The jobs, each with a function that gives the share of the input that precedes a row."""

    def by_id(row):
        return row["id"][0].as_py() % random_jobs.ROWS / random_jobs.ROWS

    def by_time(row):
        return (model_jobs.rows_of(row)[0]["ts"] // SECOND + 50) / 150

    for number in range(seed * JOBS, (seed + 1) * JOBS):
        if number % 2:
            # The order of a running top's updates is not kept across files.
            if model_jobs.ModelJob(number).shapes[-1] != "top":
                yield number, model_jobs.ModelJob, by_time
        elif not random_jobs.RandomJob(number).needs_arrival_times:
            yield number, random_jobs.RandomJob, by_id


def _stop_after_kill(armed, progress):
    if not armed.exists():
        raise Interrupted


def _ending(prepared, *arguments, **options):
    """A plan whose sources end for good with what they have, so that all windows close."""
    plan = prepared(*arguments, **options | {"available_now": True})
    plan.available_now = False
    return plan
