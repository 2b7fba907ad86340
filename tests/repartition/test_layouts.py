"""End-to-end runs with options for the files: sorted, in folders, of a target size."""

import collections
import re

import anyio
import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.batch.planner.planning import make_plan
from laminar.batch.request.spec import JobSpec
from laminar.errors import OutputError
from laminar.io.memory_budget import FIXED_PART_BYTES
from laminar.io.naming import partition_of
from laminar.io.output_options import OutputOptions
from laminar.repartition.coordinator.job import run_job
from laminar.repartition.planner.preview import preview


@pytest.fixture
def anyio_backend():
    return "asyncio"


def spec(source, out, writing=None, **changes):
    given = {"inputs": (str(source),), "out": out, "workers": 1, "partitions": 4}
    return JobSpec(**{**given, "writing": writing or OutputOptions(), **changes})


def rows_of(relation):
    return collections.Counter(relation.project("id, status, note, price, day").fetchall())


@pytest.mark.slow
async def test_partition_folders_round_trip(orders, write, tmp_path):
    """Also when Laminar reads them, and when they replace an earlier output."""
    source = write(orders, tmp_path / "in.parquet", row_group_size=100)
    writing = OutputOptions(partition_by=("status",), sort_by=("day",))
    for _ in range(2):
        await run_job(spec(source, tmp_path / "a", writing, overwrite=True))
    files = [path.relative_to(tmp_path / "a") for path in (tmp_path / "a").rglob("*.parquet")]
    assert sorted(str(file.parent) for file in files) == [
        "status=closed",
        "status=lost",
        "status=open",
    ]
    expected = rows_of(duckdb.from_arrow(orders))
    hive = {"hive_partitioning": True}
    assert rows_of(duckdb.read_parquet(str(tmp_path / "a/**/*.parquet"), **hive)) == expected
    await run_job(spec(tmp_path / "a", tmp_path / "b", by=("id",)))
    assert rows_of(duckdb.read_parquet(str(tmp_path / "b/*.parquet"))) == expected
    (tmp_path / "a" / "status=lost" / "mine").touch()
    with pytest.raises(OutputError, match="it holds 'status=lost/mine', which is not output"):
        await run_job(spec(source, tmp_path / "a", writing, overwrite=True))


@pytest.mark.slow
async def test_a_hot_key_is_reported_and_split_across_workers_on_request(tmp_path):
    rows = 60_000
    ids = np.where(np.arange(rows) % 2, 7, np.arange(rows))
    table = pa.table({"id": ids, "row": np.arange(rows)})
    pq.write_table(table, tmp_path / "in.parquet", row_group_size=3_000)
    for split in (False, True):
        out = tmp_path / f"{split}"
        options = OutputOptions(split_hot_keys=split)
        summary = await run_job(spec(tmp_path / "in.parquet", out, options, by=("id",), workers=2))
        partitions = collections.defaultdict(set)
        sizes = collections.defaultdict(list)
        found = []
        for path in out.iterdir():
            part = pq.read_table(path)
            for key in part["id"].unique().to_pylist():
                partitions[key].add(partition_of(path.name))
            sizes[partition_of(path.name)].append(part.num_rows)
            found += part["row"].to_pylist()
        assert sorted(found) == list(range(rows))
        assert {len(of) for of in partitions.values()} == {1}
        (hot,) = partitions[7]
        assert sorted(sizes) == list(range(4))
        assert [len(sizes[number]) for number in range(4) if number != hot] == [1, 1, 1]
        assert len(sizes[hot]) == (2 if split else 1)
        notes = "; ".join(summary.notes)
        assert re.search("about (49|5.)% of all rows have id = 7", notes)
        assert ("`split_hot_keys` spreads them over all" in notes) != split
        assert (f"partition {hot} has about 6" in notes) == split
    assert max(sizes[hot]) < 1.3 * min(sizes[hot])


APPENDED = OutputOptions(append=True)


@pytest.mark.slow
@pytest.mark.parametrize("folders", [(), ("status",)])
async def test_files_are_appended_to_an_earlier_output(orders, write, tmp_path, folders):
    first, second = tmp_path / "1.parquet", tmp_path / "2.parquet"
    write(orders.slice(0, 900), first)
    write(orders.slice(900), second)
    out = tmp_path / "out"
    writing = OutputOptions(append=True, partition_by=folders)
    await run_job(spec(first, out, writing, by=("id",)))
    before = {path: path.stat().st_ino for path in out.rglob("*.parquet")}
    await run_job(spec(second, out, writing, by=("id",)))
    assert len(list(out.rglob("*.parquet"))) == 2 * len(before)
    assert {path: path.stat().st_ino for path in before} == before
    found = duckdb.read_parquet(str(out / "**/*.parquet"), hive_partitioning=True)
    assert rows_of(found) == rows_of(duckdb.from_arrow(orders))
    assert sorted(path.name for path in tmp_path.iterdir()) == ["1.parquet", "2.parquet", "out"]


@pytest.fixture(scope="module")
def earlier(orders, tmp_path_factory):
    """The options of a finished run, with other inputs next to its output."""
    folder = tmp_path_factory.mktemp("earlier")
    pq.write_table(orders, folder / "in.parquet")
    pq.write_table(orders.drop_columns("price"), folder / "other.parquet")
    narrow = orders.set_column(0, "id", orders["id"].cast(pa.int32()))
    pq.write_table(narrow, folder / "narrow.parquet")
    job = {"source": folder / "in.parquet", "out": folder / "out", "by": ("id",)}
    job["writing"] = APPENDED
    anyio.run(run_job, spec(**job))
    return job


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"by": ("note",)}, "was written with a different `by` or `partitions`"),
        ({"partitions": 3}, "written with `partitions` 4"),
        ({"partitions": 5}, "written with `partitions` 4"),
        ({"output_format": "arrow"}, "has a different `output_format`"),
        (
            {"writing": OutputOptions(append=True, partition_by=("status",))},
            "does not match the `partition_by` layout",
        ),
        ({"source": "other.parquet"}, "has different columns"),
        (
            {"source": "narrow.parquet"},
            "has column 'id' as int64, but the new rows have it as int32",
        ),
    ],
)
def test_an_incompatible_append_is_refused(earlier, monkeypatch, changes, message):
    monkeypatch.chdir(earlier["out"].parent)
    make_plan(spec(**earlier))
    with pytest.raises(OutputError, match=f"cannot append to .*{message}"):
        make_plan(spec(**{**earlier, **changes}))


def test_a_dry_run_previews_the_run(orders, write, tmp_path):
    source = write(orders, tmp_path / "in.parquet")
    writing = OutputOptions(partition_by=("status",))
    found = preview(spec(source, tmp_path / "new" / "out", writing))
    assert (found.files, found.rows, found.partitions) == (1, 2_000, 4)
    assert found.schema == {
        "id": "int64",
        "note": "string",
        "price": "decimal128(15, 2)",
        "day": "date32[day]",
    }
    assert found.memory_bytes == (1 << 30) + FIXED_PART_BYTES
    assert found.spilled_bytes > 2_000 * 8
    assert list(tmp_path.iterdir()) == [source]
    (tmp_path / "out").mkdir()
    (tmp_path / "out" / "mine").touch()
    with pytest.raises(OutputError, match="not empty"):
        preview(spec(source, tmp_path / "out", writing))


@pytest.mark.nightly
@pytest.mark.fresh_processes
async def test_a_partition_is_sorted_in_little_memory(tmp_path):
    """The partition is five times the limit: half of all rows have one key."""
    rows = 8_000_000
    rng = np.random.default_rng(3)
    columns = {name: rng.integers(0, 1 << 62, rows) for name in "abcdefgh"}
    columns["id"] = np.where(rng.random(rows) < 0.5, 7, rng.integers(0, 1000, rows))
    pq.write_table(pa.table(columns), tmp_path / "in.parquet", use_dictionary=False)
    del columns
    limit = 64 << 20
    writing = OutputOptions(sort_by=("a desc", "b"))
    more = {"by": ("id",), "memory_limit_bytes": limit}
    summary = await run_job(spec(tmp_path / "in.parquet", tmp_path / "out", writing, **more))
    sizes = []
    for path in (tmp_path / "out").iterdir():
        file = pq.ParquetFile(path)
        sizes.append(file.metadata.num_rows * 9 * 8)
        last = np.iinfo(np.int64).max
        for batch in file.iter_batches(columns=["a"]):
            values = batch.column(0).to_numpy()
            assert values[0] <= last
            assert (np.diff(values) <= 0).all()
            last = values[-1]
    assert max(sizes) > 4 * limit
    assert summary.peak_rss_bytes <= limit + FIXED_PART_BYTES
