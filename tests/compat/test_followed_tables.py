"""A job of release 0.3, which read a table file by file, continues by its log."""

import pyarrow as pa
import pytest
from deltalake import DeltaTable, write_deltalake

from tests.compat.releases import PROJECT, Release, release
from tests.flow.interrupting import output

JOB = """
import sys, time
from pathlib import Path
import pyarrow.parquet as pq
from laminar import flow

class Done(Exception):
    pass

def stop(progress):
    rows = sum(pq.read_metadata(it).num_rows for it in Path("out").glob("[!.]*.parquet"))
    if rows >= int(sys.argv[2]):
        checkpoints.add(progress.checkpoint)
    if len(checkpoints) > 3:
        raise Done

checkpoints, job = set(), flow.read(flow.folder("t")).write(flow.parquet("out"))
try:
    flow.run(job, workers=int(sys.argv[1]), checkpoint_every_s=0.1, on_progress=stop)
except Done:
    pass
"""


@pytest.mark.slow
def test_a_checkpoint_with_the_files_of_a_delta_table_resumes(tmp_path):
    def append(*ids):
        for number in ids:
            write_deltalake(tmp_path / "t", pa.table({"id": [number]}), mode="append")

    append(0, 1, 2)
    release("88005f8").run("-c", JOB, 1, 3, cwd=tmp_path)
    append(3)
    DeltaTable(tmp_path / "t").optimize.compact()
    append(4)
    Release(PROJECT).run("-c", JOB, 2, 5, cwd=tmp_path)
    assert sorted(output(tmp_path / "out")["id"].to_pylist()) == list(range(5))
    assert not list(tmp_path.glob("out/*.published"))
