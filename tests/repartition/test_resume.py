"""Stopped runs resume from their checkpoint."""

import hashlib
import os

import anyio
import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.batch.request.sizing import Sizing
from laminar.batch.request.spec import JobSpec
from laminar.errors import InputError, NewerFormatError
from laminar.io.naming import MANIFEST
from laminar.io.output_options import OutputOptions
from laminar.repartition.coordinator.job import run_job
from tests.repartition.stopping import checkpointed_file, stop_at_first_checkpoint
from tests.wiring import TEST_LIMIT_S


@pytest.fixture
def anyio_backend():
    return "asyncio"


def spec(folder, **changes):
    given = {"inputs": (str(folder / "in"),), "by": ("id",), "out": folder / "out"}
    return JobSpec(**{**given, "workers": 2, "partitions": 5, "save_every_s": 0.01, **changes})


@pytest.fixture(scope="module")
def rows(orders):
    return pa.concat_tables([orders] * 50)


@pytest.fixture
async def stopped(rows, write, tmp_path):
    """A folder with an input, and the checkpoint of a run that was stopped half-way."""
    return await stop_a_run(rows, write, tmp_path)


async def stop_a_run(rows, write, tmp_path, **changes):
    write(rows.slice(0, 60_000), tmp_path / "in" / "a.parquet", row_group_size=1_000)
    write(rows.slice(60_000), tmp_path / "in" / "b.parquet", row_group_size=1_000)
    await stop_at_first_checkpoint(spec(tmp_path, **changes))
    return tmp_path


@pytest.mark.slow
async def test_a_run_resumes_from_its_checkpoint(stopped, rows, multiset):
    seen = []
    with anyio.fail_after(TEST_LIMIT_S):
        summary = await run_job(spec(stopped, resume=True), seen.append)
    assert summary.rows == len(rows)
    assert summary.notes[0].startswith("resumed: ")
    assert seen[-1].rows_read == seen[-1].rows_total <= len(rows)
    assert sorted(os.listdir(stopped)) == ["in", "out"]
    files = os.listdir(stopped / "out")
    assert MANIFEST not in files
    assert len({name.split("-")[2][:8] for name in files}) == 2  # of both runs
    assert multiset((stopped / "out").iterdir()) == multiset(rows)


@pytest.mark.parametrize(("before", "now"), [(1, 6), (4, 2)])
@pytest.mark.slow
async def test_a_run_with_default_workers_resumes_on_another_machine(
    rows, write, multiset, tmp_path, before, now
):
    await stop_a_run(rows, write, tmp_path, threads=before)
    with anyio.fail_after(TEST_LIMIT_S):
        summary = await run_job(
            spec(tmp_path, resume=True, sizing=Sizing(), workers=1, threads=now)
        )
    assert summary.notes[0].startswith("resumed: ")
    assert (summary.workers, summary.threads) == (2, now // 2)
    assert multiset((tmp_path / "out").iterdir()) == multiset(rows)


@pytest.mark.slow
async def test_sorted_files_in_folders_are_resumed(rows, write, multiset, tmp_path):
    writing = OutputOptions(partition_by=("status",), sort_by=("day",), split_hot_keys=True)
    await stop_a_run(rows, write, tmp_path, writing=writing, by=("status",))
    with anyio.fail_after(TEST_LIMIT_S):
        summary = await run_job(spec(tmp_path, writing=writing, by=("status",), resume=True))
    assert any(note.startswith("resumed: ") for note in summary.notes)
    found = duckdb.read_parquet(str(tmp_path / "out/*/*"), hive_partitioning=True)
    names = rows.column_names
    assert multiset(found.select(*names).to_arrow_table()) == multiset(rows)
    for path in (tmp_path / "out").glob("*/*"):
        days = pq.ParquetFile(path).read()["day"].to_pylist()
        assert days == sorted(days)


@pytest.mark.slow
async def test_a_run_without_resume_starts_over(stopped, rows, multiset, caplog):
    with anyio.fail_after(TEST_LIMIT_S):
        await run_job(spec(stopped))
    assert "starting over" in caplog.text
    assert sorted(os.listdir(stopped)) == ["in", "out"]
    assert multiset((stopped / "out").iterdir()) == multiset(rows)


CHANGES = {
    "`partitions` was 5 and is 4": lambda folder: {"partitions": 4},
    "`resume` was not given and is tue": lambda folder: {"resume": "tue"},
    "b.parquet has changed": lambda folder: os.utime(folder / "in" / "b.parquet"),
    "is missing or was modified": lambda folder: os.truncate(checkpointed_file(folder), 1_000),
}


@pytest.mark.slow
@pytest.mark.parametrize("reason", CHANGES)
async def test_a_checkpoint_that_does_not_fit_is_discarded(stopped, rows, multiset, reason):
    options = {"resume": True} | (CHANGES[reason](stopped) or {})
    with anyio.fail_after(TEST_LIMIT_S):
        summary = await run_job(spec(stopped, **options))
    (note,) = summary.notes
    assert note.startswith("starting over")
    assert note.endswith(reason)
    assert sorted(os.listdir(stopped)) == ["in", "out"]
    assert multiset((stopped / "out").iterdir()) == multiset(rows)


async def test_a_run_that_cannot_be_planned_keeps_the_checkpoint(stopped):
    with anyio.fail_after(TEST_LIMIT_S), pytest.raises(InputError, match="misspelled"):
        await run_job(spec(stopped, resume=True, by=("misspelled",)))
    assert checkpointed_file(stopped).exists()


async def test_a_newer_manifest_is_refused_and_left_untouched(tmp_path):
    body = b'{"format": 99}'
    checksum = hashlib.blake2b(body, digest_size=16).hexdigest().encode()
    files = {MANIFEST: checksum + b"\n" + body, "part-00000-ab.parquet.staged": b"rows"}
    left = tmp_path / f".out.laminar-staging-{os.getpid()}-ab"
    left.mkdir()
    for name, content in files.items():
        (left / name).write_bytes(content)
    with pytest.raises(NewerFormatError, match="resume manifest format version 99"):
        await run_job(spec(tmp_path, resume=True, workers=1))
    assert {path.name: path.read_bytes() for path in tmp_path.glob(".out*/*")} == files


async def test_resume_without_a_checkpoint_starts_from_scratch(orders, write, multiset, tmp_path):
    write(orders, tmp_path / "in" / "a.parquet")
    await run_job(spec(tmp_path, resume=True))
    assert multiset((tmp_path / "out").iterdir()) == multiset(orders)
