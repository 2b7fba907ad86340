"""A job that release 0.1 started keeps its files, although other names are hidden now."""

import pyarrow as pa
import pytest
from deltalake import DeltaTable, write_deltalake

from laminar import flow
from laminar.batch.planner.planning import make_plan
from laminar.batch.planner.request import PlanRequest
from laminar.batch.request.spec import JobSpec
from laminar.flow.connectors.source_context import as_first_run
from laminar.io.read.discovery import find_sources
from laminar.io.read.plan import Rules
from laminar.io.read.sources import Kinds


def write(root, *names):
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text("n\n1\n")


@pytest.mark.parametrize("scheme", ["", "file://"])
@pytest.mark.parametrize(
    ("pattern", "names"),
    [
        ("", ["a.csv", "d/e.csv"]),
        ("/*.csv", ["_b.csv", "a.csv"]),
        ("/d/**/*.csv", ["d/_tmp/f.csv", "d/e.csv"]),
        ("/d/**", ["d/e.csv", "d/_tmp/f.csv"]),
    ],
)
def test_resumed_jobs_keep_their_files(tmp_path, scheme, pattern, names):
    write(tmp_path / "in", "a.csv", "_b.csv", "_k=1/c.csv", "d/e.csv", "d/_tmp/f.csv")
    root = f"{scheme}{tmp_path}/in"
    earlier = [f"{root}/{name}" for name in names]
    with as_first_run(dict.fromkeys(earlier), legacy=True):
        source, _ = flow.files(root + pattern).planned()
    assert [piece.source for [piece] in source.pieces] == earlier
    spec = JobSpec(inputs=(root + pattern,), by=("n",), out=tmp_path / "out", workers=1)
    division = tuple((name, (0,), 4) for name in earlier)
    plan = make_plan(spec, resumed=PlanRequest(spec, division=division, rules=Rules.RELEASE_0_1))
    assert [split.source for split in plan.splits] == earlier


def test_new_files_are_found_and_skipped_folders_are_noted(tmp_path):
    write(tmp_path, "a.csv", "new.csv", "_k=1/c.csv")
    kinds = Kinds()
    found = find_sources(
        [str(tmp_path)], kinds, rules=Rules.RELEASE_0_1, earlier=[f"{tmp_path}/a.csv"]
    )
    assert [file.name for file in found] == [f"{tmp_path}/a.csv", f"{tmp_path}/new.csv"]
    assert "are skipped, as in the job's first run" in min(kinds.notes)


def test_deleted_files_of_a_table_are_not_kept(tmp_path):
    write_deltalake(tmp_path, pa.table({"n": [1, 2]}))
    DeltaTable(tmp_path).delete("n = 1")
    earlier = map(str, tmp_path.glob("*.parquet"))
    found = find_sources([f"{tmp_path}/*.parquet"], rules=Rules.RELEASE_0_1, earlier=earlier)
    assert [file.name for file in found] == DeltaTable(tmp_path).file_uris()
