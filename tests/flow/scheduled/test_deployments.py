"""Invariant: a job that is deployed elsewhere continues, or is refused if rows may repeat."""

import os
import shutil
from pathlib import Path

import pyarrow as pa
import pytest
from deltalake import DeltaTable, write_deltalake

from laminar import flow
from laminar.errors import InputError, OutputError
from laminar.flow.connectors.watching import source as watching
from tests.flow.scheduled.test_restores import Loader, in_folder, servers
from tests.iceberg_catalog import catalog

__all__ = ["catalog", "in_folder", "servers"]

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


@pytest.mark.sampled
@pytest.mark.parametrize("name", ["job", "orders"])
@pytest.mark.parametrize("kind", ["delta", "iceberg", "kafka"])
def test_a_job_without_its_store_is_refused_at_any_path(kind, name, request, tmp_path):
    job = Loader(kind, request, out=str(tmp_path / "out"))
    deploy(tmp_path, "first", ["in"])
    job.run("a", name=name)
    deploy(tmp_path, "second", ["in"])
    with pytest.raises(OutputError, match=r"has no record of.*give it another name"):
        job.run("b", name=name)
    job.check("a")
    job.run(name=name, allow_duplicates=True)
    job.run("c", name=name)
    job.check("aabc")
    os.chdir(tmp_path / "first")
    with pytest.raises(OutputError, match="has no record of"):
        job.run(name=name)


@pytest.mark.parametrize(("name", "store"), [("job", "state"), ("orders", "other")])
def test_newer_files_do_not_replace_a_lost_store(name, store, request):
    job = Loader("delta", request)
    job.run("a", name=name)
    shutil.rmtree("state")
    with pytest.raises(OutputError, match="give it another name"):
        job.run("a", name=name, store=store)  # copied again
    Path("in/a.csv").unlink()
    job.run("b", name="another", store=store)
    job.check("ab")


@pytest.mark.parametrize("has_written", [False, True])
def test_a_store_is_refused_after_another_one_has_taken_its_place(has_written, request):
    job = Loader("delta", request)
    job.run("a" * has_written)
    if has_written:
        DeltaTable("out").delete()
    job.run("b", store="other")
    job.refused("has no record of")
    job.check("a" * has_written + "b")


def test_unnamed_jobs_are_told_apart_by_the_names_of_their_functions(request):
    def orders(start):
        yield from [pa.record_batch({"value": ["a"]})][start:]

    def refunds(start):
        yield from [pa.record_batch({"value": ["b"]})][start:]

    def run(function, store):
        job = flow.read(flow.batches(function)).write(loader.sink)
        flow.run(job, workers=1, store=store)

    loader = Loader("delta", request)
    run(orders, "first")
    run(refunds, "second")
    with pytest.raises(OutputError, match="has no record of"):
        run(orders, "third")
    loader.check("ab")


@pytest.mark.parametrize("name", ["job", "orders"])
@pytest.mark.parametrize("kind", ["files", "table"])
def test_a_job_is_refused_although_its_input_has_grown(kind, name, request):
    def run(value):
        if kind == "files":
            Path(f"in/{value}.csv").write_text(f"value\n{value}\n")
        else:
            write_deltalake("in", pa.table({"value": [value]}), mode="append")
        source = flow.files("in") if kind == "files" else flow.folder("in")
        job = flow.read(source).write(loader.sink)
        flow.run(job, workers=1, name=name, store=value, available_now=True)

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
    job.refused()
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
