import pytest

from laminar.errors import OutputError
from laminar.io.commit.outputs import delete_begun, files_in
from laminar.io.naming import MANIFEST


def test_unfinished_files_of_a_lost_worker_are_deleted(tmp_path):
    names = [f"part-{partition:05}-{run}.parquet" for partition in range(4) for run in ("1a", "2b")]
    names += [f"day=3/c=us/{name}" for name in names]
    (tmp_path / "day=3" / "c=us").mkdir(parents=True)
    for name in [*names, MANIFEST]:
        (tmp_path / name).touch()
    finished = {"part-00001-1a.parquet", "day=3/c=us/part-00003-2b.parquet"}
    delete_begun(tmp_path, range(1, 4, 2), finished)
    left = {name for name in names if "-00000-" in name or "-00002-" in name}
    assert set(files_in(tmp_path)) == left | finished | {MANIFEST}
    with pytest.raises(OutputError, match="cannot clean up"):
        delete_begun(tmp_path / "nowhere", range(4), ())
