"""A query during which one worker is killed."""

import os
import signal

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

import laminar
from tests.query.workers import duckdb_alone

QUERY = """
select a.k, count(*) n, max(b.v) v from t a join t b on a.id = b.k group by 1 order by 2 desc, 1
"""


def write_input(folder, rows):
    rng = np.random.default_rng(5)
    (folder / "t").mkdir()
    for part in range(4):
        columns = {"id": np.arange(part, 4 * rows, 4), "k": rng.integers(0, rows, rows)}
        pq.write_table(
            pa.table({**columns, "v": rng.random(rows)}), folder / "t" / f"{part}.parquet"
        )
    return {"t": folder / "t"}


def check_kill(inputs, out, is_due, victim=0, **options):
    """Kill a worker at the first snapshot that ``is_due``; returns whether the query noticed."""
    killed = []

    def kill(snapshot):
        if not killed and is_due(snapshot) and snapshot.pids[victim]:
            killed.append(snapshot.pids[victim])
            os.kill(killed[0], signal.SIGKILL)

    summary = laminar.sql(QUERY, inputs, out=out, on_progress=kill, **options)
    found = pa.concat_tables(map(pq.read_table, sorted(out.iterdir())))
    assert found.equals(duckdb_alone(QUERY, inputs))
    assert summary.workers == 2
    return any("starting a replacement" in note for note in summary.notes)
