import os
from itertools import takewhile
from types import SimpleNamespace

import duckdb
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar import flow
from laminar.errors import NewerFormatError, OutputError
from laminar.flow.connectors import parquet_sink


def rows(*numbers):
    return pa.record_batch({"n": pa.array(numbers, pa.int64())})


@pytest.fixture
def sink(tmp_path):
    return flow.parquet(tmp_path / "out").planned(resuming=False)


def visible_files(sink):
    return sorted(name for name in os.listdir(sink.path) if not name.startswith("."))


def test_rows_are_visible_only_after_the_commit(sink):
    transaction = sink.begin(1, "a-1")
    transaction.write(rows(1, 2))
    transaction.write(rows(3))
    prepared = transaction.prepare()
    assert visible_files(sink) == []
    for _ in range(2):  # again, after a failure
        sink.commit([prepared])
        assert visible_files(sink) == ["000001-a-1.parquet"]
    assert pq.read_table(sink.path)["n"].to_pylist() == [1, 2, 3]


def test_every_file_is_complete_before_fsync(sink, monkeypatch):
    """Bytes that Python still buffers at the fsync, such as a footer, are lost on power failure."""
    synchronised = []
    monkeypatch.setattr(os, "fsync", lambda file: synchronised.append(os.fstat(file)))
    transaction = sink.begin(1, "a-1")
    transaction.write(rows(1))
    sink.commit([transaction.prepare()])
    sizes = {file.st_ino: file.st_size for file in synchronised}
    for file in list(os.scandir(sink.path)):
        assert sizes[file.stat().st_ino] == file.stat().st_size


def test_a_rename_lost_in_a_crash_is_repeated(sink):
    transaction = sink.begin(1, "a-1")
    transaction.write(rows(1, 2))
    prepared = transaction.prepare()
    sink.commit([prepared])
    os.rename(f"{sink.path}/{prepared}.parquet", f"{sink.path}/.flow-{prepared}")
    sink.abandon(2, [prepared])
    sink.commit([prepared])
    assert pq.read_table(sink.path)["n"].to_pylist() == [1, 2]


def test_published_files_may_be_deleted(sink):
    for number in (1, 2):
        transaction = sink.begin(1, f"a-{number}")
        transaction.write(rows(number))
        prepared = transaction.prepare()
        sink.commit([prepared])
        os.unlink(os.path.join(sink.path, f"{prepared}.parquet"))
    sink.abandon(2, [prepared])
    sink.commit([prepared])  # again, after a failure
    assert visible_files(sink) == []
    sink.abandon(3, [])
    assert [files for _, _, files in os.walk(sink.path) if files] == []


def test_no_rows_make_no_file(sink):
    assert sink.begin(1, "a-1").prepare() is None
    assert os.listdir(sink.path) == []


def test_a_missing_prepared_file_is_an_error(sink):
    transaction = sink.begin(1, "a-1")
    transaction.write(rows(1))
    prepared = transaction.prepare()
    os.unlink(os.path.join(sink.path, f".flow-{prepared}"))
    with pytest.raises(OutputError, match="holds unpublished rows of a committed"):
        sink.commit([prepared])


def test_abandon_removes_files_of_earlier_epochs_except_pending_commits(sink):
    transactions = [sink.begin(epoch, "a-1") for epoch in (1, 2, 3)]
    for transaction in transactions:
        transaction.write(rows(1))
    prepared = [transaction.prepare() for transaction in transactions]
    sink.abandon(3, [prepared[1]])
    sink.commit(prepared[1:])
    assert visible_files(sink) == ["000002-a-1.parquet", "000003-a-1.parquet"]
    assert not [name for name in os.listdir(sink.path) if name.endswith("a-1")]


def test_a_new_job_requires_an_empty_folder(tmp_path, sink):
    transaction = sink.begin(1, "a-1")
    transaction.write(rows(1))
    sink.commit([transaction.prepare()])
    flow.parquet(sink.path).planned(resuming=True)
    with pytest.raises(OutputError, match="is not empty, and this job has no checkpoint"):
        flow.parquet(sink.path).planned(resuming=False)
    (tmp_path / "file").touch()
    with pytest.raises(OutputError, match="cannot write to"):
        flow.parquet(tmp_path / "file").planned(resuming=False)


def test_a_changed_column_type_is_refused(sink):
    transaction = sink.begin(1, "a-1")
    transaction.write(rows(1))
    with pytest.raises(OutputError, match=r"had the columns n int64, and now have n double"):
        transaction.write(pa.record_batch({"n": [1.5]}))


def test_columns_keep_their_types(sink):
    columns = {
        "view": pa.array(["a", None], pa.string_view()),
        "category": pa.array(["a", "b"]).dictionary_encode(),
        "at": pa.array([1, -(2**62)], pa.timestamp("ns", "Europe/Amsterdam")),
        "took": pa.array([1, None], pa.duration("ms")),
        "large": pa.array([0, 2**64 - 1], pa.uint64()),
        "nested": pa.array([[{"n": 1}], None]),
    }
    transaction = sink.begin(1, "a-1")
    transaction.write(pa.record_batch(columns))
    sink.commit([transaction.prepare()])
    assert pq.read_table(sink.path) == pa.table(columns)


def test_a_prepared_file_is_never_overwritten(sink):
    first, second = sink.begin(1, "a-1"), sink.begin(1, "a-1")
    first.write(rows(1))
    second.write(rows(2))
    prepared = first.prepare()
    with pytest.raises(OutputError, match="File exists"):
        second.prepare()
    sink.commit([prepared])
    assert pq.read_table(sink.path)["n"].to_pylist() == [1]


def checkpoint(sink, number, *batches, last=False):
    transaction = sink.begin(1, f"a-{number}")
    for batch in batches:
        transaction.write(batch)
    sink.commit([transaction.finish() if last else transaction.prepare()])


def contents(sink):
    return [pq.read_table(f"{sink.path}/{name}")["n"].to_pylist() for name in visible_files(sink)]


def test_a_file_spans_checkpoints_until_it_is_old_enough(tmp_path, monkeypatch):
    clock = SimpleNamespace(monotonic=lambda: 0)
    monkeypatch.setattr(parquet_sink, "time", clock)
    sink = flow.parquet(tmp_path, file_age_s=60).planned(resuming=False)
    checkpoint(sink, 1, rows(1))
    checkpoint(sink, 2, rows(2))
    assert contents(sink) == []
    clock.monotonic = lambda: 60
    checkpoint(sink, 3)
    checkpoint(sink, 4, rows(3))
    assert contents(sink) == [[1, 2]]
    checkpoint(sink, 5, rows(4), last=True)
    assert contents(sink) == [[1, 2], [3, 4]]
    assert [path.name for path in tmp_path.glob(".*")] == [".flow-published"]


def test_files_are_rolled_by_size(tmp_path):
    sink = flow.parquet(tmp_path, file_bytes=20_000, file_age_s=3600).planned(resuming=False)
    numbers = [pow(3, n, 2**61 - 1) for n in range(21_000)]
    checkpoint(sink, 1, rows(*numbers))
    sizes = [path.stat().st_size for path in tmp_path.glob("*.parquet")]
    assert 20_000 <= min(sizes) <= max(sizes) < 45_000
    checkpoint(sink, 2, last=True)
    assert [n for file in contents(sink) for n in file] == numbers


def test_one_file_for_each_derived_folder(tmp_path, monkeypatch):
    monkeypatch.setattr("laminar.io.write.segments.ROW_GROUP_ROWS", 1)
    sink = flow.parquet(tmp_path, partition_by="date(t) as day").planned(resuming=False)
    batch = pa.record_batch({"t": pa.array(range(0, 20 * 86400, 86400), pa.timestamp("s"))})
    checkpoint(sink, 1, batch, batch)
    query = f"select count(*), count(distinct filename) from '{tmp_path}/*/*.parquet' where day=t"
    assert duckdb.sql(query).fetchall() == [(40, 20)]


def test_a_too_long_partition_folder_name_fails_before_the_checkpoint(tmp_path):
    transaction = flow.parquet(tmp_path, partition_by="p").begin(1, "a-1")
    transaction.write(pa.record_batch({"n": [1], "p": ["x" * 300]}))
    with pytest.raises(OutputError, match="is too long"):
        transaction.prepare()


def test_a_newer_format_is_refused(sink):
    with pytest.raises(NewerFormatError, match="file sink format version 4"):
        sink.abandon(2, [{"version": 4}])


def watched(folder):
    source, _ = flow.folder(folder).planned()
    items = takewhile(bool, source.read(dict.fromkeys(source.splits())))
    return [item[2] for item in items]


def test_categories_and_indexes_of_watched_files(sink, tmp_path):
    (tmp_path / "in").mkdir()
    frame = pd.DataFrame({"c": map(str, range(400))}).rename_axis("row")
    for n, part in enumerate((frame[:100], frame[100:200], frame[200:])):
        part.astype("category").to_parquet(tmp_path / f"in/{n}.parquet")
    checkpoint(sink, 1, *watched(tmp_path / "in"))
    pd.testing.assert_frame_equal(pd.read_parquet(sink.path).astype(str).sort_index(), frame)


def test_variants_of_watched_files_survive_merging(tmp_path):
    (tmp_path / "in").mkdir()
    for name in "ab":
        duckdb.sql(f"select {{{name}: 1}}::variant v").to_parquet(f"{tmp_path}/in/{name}.parquet")
    sink = flow.parquet(tmp_path / "out", file_age_s=3600).planned(resuming=False)
    checkpoint(sink, 1, *watched(tmp_path / "in"))
    checkpoint(sink, 2, *watched(tmp_path / "in"), last=True)
    assert duckdb.sql(f"from '{sink.path}/*.parquet'").fetchall() == [({"a": 1},), ({"b": 1},)] * 2
