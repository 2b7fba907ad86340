"""Invariant: a job that is deployed elsewhere continues, or is refused if rows may repeat."""

import os
import shutil
import time
from pathlib import Path

import pyarrow as pa
import pytest
from deltalake import write_deltalake

from laminar import flow
from laminar.errors import InputError, OutputError
from laminar.flow.connectors.watching import source as watching
from tests.flow.scheduled.test_restores import Loader, in_folder
from tests.iceberg_catalog import catalog

__all__ = ["catalog", "in_folder"]

pytestmark = pytest.mark.slow


def deploy(root, release, links=("in", "state", "out")):
    """Enter a new working directory, with links to shared folders."""
    (root / release).mkdir()
    os.chdir(root / release)
    for name in links:
        (root / name).mkdir(exist_ok=True)
        Path(name).symlink_to(root / name)


@pytest.mark.parametrize("kind", ["parquet", "delta"])
def test_a_job_continues_in_a_folder_with_links(kind, request, tmp_path, monkeypatch):
    monkeypatch.setattr(watching, "LISTED_WHEN_IDLE_MAX", 0)  # so that the store has segments
    deploy(tmp_path, "first")
    Loader(kind, request).run("a")
    shutil.copytree("out", tmp_path / "backup")
    deploy(tmp_path, "second")
    shutil.rmtree(tmp_path / "first")
    job = Loader(kind, request)
    job.run("b")
    job.check("ab")
    assert not [note for note in job.notes if "warning" in note or "continues" in note]

    (tmp_path / "in").rename(tmp_path / "larger-disk")
    Path("in").unlink()
    Path("in").symlink_to(tmp_path / "larger-disk")
    assert job.run().workers == 0

    deploy(tmp_path, "third")
    with pytest.raises(InputError, match="the input changed"):  # its link leads elsewhere
        Loader(kind, request).run()
    Path("in").unlink()
    Path("in").symlink_to(tmp_path / "larger-disk")
    (tmp_path / "out").rename(tmp_path / "latest")
    (tmp_path / "backup").rename(tmp_path / "out")
    Loader(kind, request).refused("lacks rows")


@pytest.mark.parametrize("given", ["in", "in/*.csv", "in/a.csv"])
def test_fixed_files_are_recognised_through_other_links(given, tmp_path):
    def run():
        return flow.run(flow.read(flow.files(given)).write(flow.parquet("out")), workers=1)

    Path("in/a.csv").write_text("value\na\n")
    deploy(tmp_path, "first")
    run()
    deploy(tmp_path, "second")
    assert run() is None
    Path("in/a.csv").write_text("value\nchanged\n")
    with pytest.raises(InputError, match=r"a\.csv changed"):
        run()


@pytest.mark.parametrize("kind", ["delta", "iceberg"])
def test_a_named_job_without_its_store_is_refused_at_any_path(kind, request, tmp_path):
    job = Loader(kind, request, out=str(tmp_path / "out"))
    deploy(tmp_path, "first", ["in"])
    job.run("a", name="orders")
    deploy(tmp_path, "second", ["in"])
    with pytest.raises(OutputError, match=r"has no record of.*give it another name"):
        job.run("b", name="orders")
    job.check("a")
    job.run(name="orders", allow_duplicates=True)
    job.run("c", name="orders")
    job.check("aabc")
    os.chdir(tmp_path / "first")
    with pytest.raises(OutputError, match="has no record of"):
        job.run(name="orders")


def test_the_default_name_with_another_store_only_warns(request):
    job = Loader("delta", request)
    job.run("a")
    job.run(store="other")
    job.check("aa")
    assert "its rows now repeat" in "".join(job.notes)


@pytest.mark.parametrize(("name", "store"), [("job", "state"), ("orders", "other")])
def test_a_job_without_its_store_runs_only_if_all_files_are_newer(name, store, request):
    job = Loader("delta", request)
    job.run("a", name=name)
    shutil.rmtree("state")
    Path("in/b.csv").write_text("value\nb\n")
    for modified_s in (os.stat("in/a.csv").st_mtime, time.time() + 3600):
        for file in ["in/a.csv"] if modified_s < time.time() else ["in/a.csv", "in/b.csv"]:
            os.utime(file, (modified_s, modified_s))
        with pytest.raises(OutputError, match="has no record of"):
            job.run(name=name, store=store)
    Path("in/a.csv").unlink()
    job.run("b", name=name, store=store)
    job.check("ab")
    assert "All input is newer" in "".join(job.notes)
    job.notes.clear()
    job.run("c", name=name, store=store)
    job.check("abc")
    assert "warning" not in "".join(job.notes)


@pytest.mark.parametrize("kind", ["files", "table"])
def test_a_named_job_is_refused_although_its_input_has_grown(kind, request):
    def run(value):
        if kind == "files":
            Path(f"in/{value}.csv").write_text(f"value\n{value}\n")
        else:
            write_deltalake("in", pa.table({"value": [value]}), mode="append")
        source = flow.files("in") if kind == "files" else flow.folder("in")
        job = flow.read(source).write(loader.sink)
        flow.run(job, workers=1, name="orders", store=value, available_now=True)

    loader = Loader("delta", request)
    run("a")
    with pytest.raises(OutputError, match="has no record of"):
        run("b")
    loader.check("a")


def test_an_empty_folder_does_not_replace_a_lost_store(request):
    job = Loader("delta", request)
    job.run("a")
    shutil.rmtree("state")
    Path("in/a.csv").rename("unmounted.csv")
    assert job.run() is None
    with pytest.raises(OutputError, match="has no record of"):
        flow.run(flow.read(flow.folder("in")).write(job.sink), workers=1)
    Path("unmounted.csv").rename("in/a.csv")
    with pytest.raises(OutputError, match="has no record of"):
        job.run()
    job.check("a")


def test_jobs_of_one_name_with_other_patterns_share_a_table(request):
    def run(pattern, store):
        job = flow.read(flow.folder("in", pattern=pattern)).write(loader.sink)
        flow.run(job, workers=1, name="orders", store=store, available_now=True)

    loader = Loader("delta", request)
    for value in "ab":
        Path(f"in/{value}.csv").write_text(f"value\n{value}\n")
    run("a*", "first")
    run("b*", "second")
    for pattern in "a*", None:
        with pytest.raises(OutputError, match="has no record of"):
            run(pattern, "third")
    loader.check("ab")
