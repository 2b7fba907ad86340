"""The check of outputs accepts the healthy jobs of release 0.5, which had no such check."""

import shutil
from pathlib import Path

import pytest

from laminar.errors import OutputError
from tests.compat.releases import release
from tests.flow.scheduled.test_deployments import deploy
from tests.flow.scheduled.test_restores import Loader, in_folder, swap

__all__ = ["in_folder"]

pytestmark = pytest.mark.interop

PROGRAM = """
import sys
from pathlib import Path
from laminar import flow
kind, values = sys.argv[1:]
for value in values:
    Path(f"in/{value}.csv").write_text(f"value\\n{value}\\n")
    job = flow.read(flow.folder("in")).write(getattr(flow, kind)("out"))
    flow.run(job, workers=1, available_now=True, checkpoint_every_s=3600)
"""


def run_release(kind, values):
    release("6048c75").run("-c", PROGRAM, kind, values, cwd=Path.cwd())


def test_a_job_that_started_over_beside_its_predecessors_marks_continues(request):
    run_release("parquet", "ab")
    shutil.rmtree("state")
    for file in Path("out").glob("*.parquet"):
        file.unlink()
    run_release("parquet", "c")
    job = Loader("parquet", request)
    assert job.run().workers == 0
    job.run("d")
    assert job.run().workers == 0
    job.check("abcd")


def test_a_file_of_a_consumer_is_not_taken_for_a_commit(request):
    run_release("parquet", "aaa")  # runs without rows delete the marks
    assert not list(Path("out").glob(".flow-published/*"))
    next(Path("out").glob("*.parquet")).rename("out/20260301-compacted-0.parquet")
    job = Loader("parquet", request)
    job.run("b")
    job.check("ab")


def test_containers_with_equal_jobs_and_store_paths_keep_sharing_a_table(request):
    def change_container():
        for volume in ("in", "state"):
            Path(f"other-{volume}").mkdir(exist_ok=True)
            swap(volume, f"other-{volume}")

    for value in "ab":
        run_release("delta", value)
        change_container()
    job = Loader("delta", request)
    for value in "cdef":
        job.run(value)
        change_container()
    job.check("abcdef")


def test_a_job_of_the_last_release_is_recognised_in_another_folder(request, tmp_path):
    deploy(tmp_path, "first")
    named = PROGRAM.replace("workers=1", 'workers=1, name="orders"')
    release("5e09574").run("-c", named, "delta", "a", cwd=Path.cwd())
    with pytest.raises(OutputError, match="has no record of"):
        Loader("delta", request).run(name="orders", store="other")
    deploy(tmp_path, "second")
    job = Loader("delta", request)
    job.run("b", name="orders")
    job.check("ab")
    assert "warning" not in "".join(job.notes)
