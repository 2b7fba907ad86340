"""Stops a job on real workers after half of its input, so that a test can resume it."""

from itertools import islice, repeat

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar import flow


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


def run_first_half(job, rows, folder, **options):
    """Run until ``rows`` have been read and checkpointed in ``folder / "state"``."""
    checkpoints = set()

    def interrupt(progress):
        if progress.rows_read >= rows:
            checkpoints.add(progress.checkpoint)
        if len(checkpoints) > 2:
            raise Interrupted

    with pytest.raises(Interrupted):
        flow.run(
            job, store=folder / "state", on_progress=interrupt, checkpoint_every_s=0.2, **options
        )


def output(folder):
    tables = [pq.read_table(file) for file in folder.glob("[!._]*.parquet")]
    return pa.concat_tables(tables, promote_options="default") if tables else pa.table({})
