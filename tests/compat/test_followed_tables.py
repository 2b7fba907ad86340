"""Jobs of earlier releases, which stored other positions in a table, continue by its log."""

import json

import pyarrow as pa
import pytest
from deltalake import DeltaTable, write_deltalake

from laminar import flow
from tests.compat.releases import PROJECT, Release, release
from tests.flow.interrupting import output
from tests.inputs.readers import Stream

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
@pytest.mark.parametrize("commit", ["88005f8", "ce2ebc5"])
def test_a_checkpoint_with_the_files_of_a_delta_table_resumes(tmp_path, commit):
    def append(*ids):
        for number in ids:
            write_deltalake(tmp_path / "t", pa.table({"id": [number]}), mode="append")

    append(0, 1, 2)
    release(commit).run("-c", JOB, 1, 3, cwd=tmp_path)
    append(3)
    DeltaTable(tmp_path / "t").optimize.compact()
    append(4)
    Release(PROJECT).run("-c", JOB, 2, 5, cwd=tmp_path)
    assert sorted(output(tmp_path / "out")["id"].to_pylist()) == list(range(5))
    assert not list(tmp_path.glob("out/*.published"))


POSITIONS = """
import itertools, json
from laminar import flow

source, _ = flow.folder("t").planned()
items = itertools.takewhile(bool, source.read(dict.fromkeys(source.splits())))
steps = [(split, at, batch["id"].to_pylist() if len(batch) else []) for split, at, batch in items]
open("steps.json", "w").write(json.dumps(steps))
"""


@pytest.mark.slow
def test_cursors_of_release_0_4_within_a_commit_resume(tmp_path):
    write_deltalake(tmp_path / "t", pa.table({"id": range(30), "p": range(30)}), partition_by="p")
    release("ce2ebc5").run("-c", POSITIONS, cwd=tmp_path)
    steps = json.loads((tmp_path / "steps.json").read_text())
    for count in (1, 15, 29, 40):
        stream = Stream(flow.folder(tmp_path / "t"), tmp_path / f"state-{count}")
        stream.positions = {split: position for split, position, _ in steps[:count]}
        stream.restart(2)
        assert stream.ids() == sorted(number for *_, ids in steps[count:] for number in ids)
