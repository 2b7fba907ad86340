import itertools
import os
import shutil
from unittest.mock import patch

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar import flow
from laminar.errors import InputError
from laminar.flow.connectors.source_context import as_first_run
from laminar.flow.connectors.watching import watcher as folder_watcher
from laminar.flow.connectors.watching.lanes import lane_of


@pytest.fixture
def folder(tmp_path):
    """Three files of 1000 numbers in row groups of 300."""
    for file in range(3):
        add(tmp_path, f"{file}.parquet", range(file * 1000, file * 1000 + 1000))
    return tmp_path


def add(folder, name, numbers):
    table = pa.table({"n": pa.array(numbers, pa.int64()), "text": [str(n) for n in numbers]})
    pq.write_table(table, folder / f".{name}", row_group_size=300)
    os.rename(folder / f".{name}", folder / name)


def initial_positions(source):
    return dict.fromkeys(source.splits())


def numbers(items):
    return [n for _, _, batch in items for n in batch["n"].to_pylist()]


def test_all_rows_are_read_once_from_any_position(folder):
    source, _ = flow.files(folder / "*.parquet", columns=["n"]).planned()
    items = list(source.read(initial_positions(source)))
    assert numbers(items) == list(range(3000))
    assert items[0][2].schema.names == ["n"]
    for stop in range(0, len(items), 3):
        positions = initial_positions(source) | {split: at for split, at, _ in items[:stop]}
        assert numbers(source.read(positions)) == numbers(items[stop:])


def test_workers_share_the_splits(folder):
    source, _ = flow.files(folder).planned()
    splits = source.splits()
    shares = [numbers(source.read(dict.fromkeys(splits[worker::2]))) for worker in range(2)]
    assert sorted(itertools.chain(*shares)) == list(range(3000))
    assert shares == [sorted(share) for share in shares]  # time order is preserved
    assert min(map(len, shares)) > 1000


def test_fingerprints_identify_a_changed_file(folder):
    before = flow.files(folder).planned()[1]
    assert flow.files(folder).planned()[1] == before
    add(folder, "1.parquet", range(1000))
    after = flow.files(folder).planned()[1]
    assert [name for name in before if before[name] != after[name]] == [str(folder / "1.parquet")]


def test_csv_files_and_partition_columns_are_read(tmp_path):
    (tmp_path / "day=3").mkdir()
    (tmp_path / "day=3" / "a.csv").write_text("n,text\n1,x\n2,y\n")
    source, _ = flow.files(tmp_path, columns=["day", "n"]).planned()
    ((_, _, batch),) = source.read(initial_positions(source))
    assert batch.to_pylist() == [{"day": 3, "n": 1}, {"day": 3, "n": 2}]


def test_a_missing_column_is_named(folder):
    with pytest.raises(InputError, match="has no column 'm'; it has: n, text"):
        flow.files(folder, columns=["m"]).planned()


def test_a_folder_is_read_as_it_grows(folder):
    source, _ = flow.folder(folder).planned()
    reading = source.read(initial_positions(source))
    items = list(itertools.takewhile(lambda item: item is not None, reading))
    assert sorted(numbers(items)) == list(range(3000))
    assert next(reading) is None
    add(folder, "later.parquet", range(3000, 3100))
    assert numbers([next(reading)]) == list(range(3000, 3100))


@pytest.mark.slow
def test_a_folder_resumes_from_any_position(folder):
    source, _ = flow.folder(folder).planned()
    until_idle = lambda at: itertools.takewhile(lambda item: item is not None, source.read(at))  # noqa: E731
    items = list(until_idle(initial_positions(source)))
    for stop in range(len(items) + 1):
        positions = initial_positions(source) | {split: at for split, at, _ in items[:stop]}
        assert numbers(until_idle(positions)) == numbers(items[stop:])


def test_a_removed_file_is_remembered_if_finished_and_an_error_otherwise(folder):
    source, _ = flow.folder(folder).planned()
    items = list(
        itertools.takewhile(lambda item: item is not None, source.read(initial_positions(source)))
    )
    done = initial_positions(source) | {split: at for split, at, _ in items}
    started = initial_positions(source) | {items[0][0]: items[0][1]}
    os.unlink(folder / "0.parquet")
    with pytest.raises(InputError, match=r"0\.parquet: moved away before it was fully read"):
        next(source.read(started))
    reading = source.read(done)
    assert next(reading) is None
    name = next(name for i in itertools.count() if lane_of(name := f"{i}.x.parquet") == items[0][0])
    add(folder, name, range(10))
    assert list(next(reading)[1]["done"]) == ["0.parquet", name]


def test_a_file_that_changed_since_the_checkpoint_is_refused(folder):
    source, _ = flow.folder(folder).planned()
    first = next(source.read(initial_positions(source)))
    add(folder, "0.parquet", range(5000, 6000))
    with pytest.raises(InputError, match="changed since the last checkpoint"):
        list(itertools.islice(source.read(initial_positions(source) | {first[0]: first[1]}), 9))


def test_a_replaced_file_is_read_again_and_a_touched_file_is_not(folder):
    source, _ = flow.folder(folder).planned()
    reading = source.read(initial_positions(source))
    done = initial_positions(source) | {
        split: at for split, at, _ in itertools.takewhile(bool, reading)
    }
    os.utime(folder / "1.parquet", (1, 1))
    add(folder, "0.parquet", range(5000, 6000))
    for each in (reading, source.read(done)):
        assert numbers(itertools.takewhile(bool, each)) == list(range(5000, 6000))


def test_a_half_read_file_comes_before_an_older_one_that_would_take_its_position(folder):
    source, _ = flow.folder(folder).planned()
    lane, at, _ = next(source.read(initial_positions(source)))
    name = next(name for i in itertools.count() if lane_of(name := f"{i}.x.parquet") == lane)
    add(folder, name, range(10))
    os.utime(folder / name, (1, 1))
    assert numbers([next(source.read({lane: at}))]) == list(range(300, 600))


@pytest.mark.parametrize("stat_calls", [1, 2])
def test_a_file_may_be_moved_away_while_the_folder_is_listed(folder, monkeypatch, stat_calls):
    source, _ = flow.folder(folder).planned()
    stat, counted = os.stat, itertools.count(1)

    def remove(path, **options):
        if str(path).endswith("0.parquet") and next(counted) == stat_calls:
            os.unlink(path)
        return stat(path, **options)

    monkeypatch.setattr(os, "stat", remove)
    assert len(numbers(itertools.takewhile(bool, source.read(initial_positions(source))))) == 2000


def test_a_change_in_only_the_first_row_of_a_file_is_detected(tmp_path):
    source, _ = flow.folder(tmp_path, on_repeat="read").planned()
    reading = source.read(initial_positions(source))
    for first in (1, 2):
        (tmp_path / "a.csv").write_text(f"n\n{first}\n" + "0\n" * 50_000)
        os.utime(tmp_path / "a.csv", (first, first))
        assert sum(numbers(itertools.takewhile(bool, reading))) == first


def test_a_symlink_to_a_file_of_the_folder_is_not_read_again(folder):
    source, _ = flow.folder(folder).planned()
    reading = source.read(initial_positions(source))
    assert len(numbers(itertools.takewhile(bool, reading))) == 3000
    for name in ("00.parquet", "latest.parquet"):
        (folder / name).symlink_to("1.parquet")
    assert next(reading) is None


@pytest.fixture
def months(tmp_path):
    for month in range(1, 13):
        (tmp_path / f"month={month}").mkdir()
        add(tmp_path / f"month={month}", "data.parquet", [month])
        os.utime(tmp_path / f"month={month}/data.parquet", (1, 1))
    return tmp_path


@pytest.mark.parametrize("kind", [flow.files, flow.folder])
def test_numbered_files_are_read_in_natural_order(months, kind):
    source, _ = kind(months).planned()
    assert numbers(itertools.takewhile(bool, source.read(initial_positions(source)))) == list(
        range(1, 13)
    )


def test_a_resumed_job_keeps_the_file_order_of_its_first_run(months):
    with as_first_run(None, legacy=True):
        source, _ = flow.files(months).planned()
    positions = initial_positions(source) | {"0": [0, 1], "1": [1, 1]}
    assert numbers(source.read(positions)) == [11, 12, *range(2, 10)]


def test_subfolders_may_be_added_and_removed(months):
    watcher = folder_watcher.FolderWatcher(str(months))
    assert len(watcher.poll()) == 12
    shutil.rmtree(months / "month=1")
    (months / "month=2/day=1").mkdir()
    add(months / "month=2/day=1", "a.parquet", [1])
    assert watcher.poll() == ["month=2/day=1/a.parquet"]
    assert "month=1/data.parquet" not in watcher
    shutil.rmtree(months)
    with pytest.raises(InputError, match="No such file"):
        watcher.poll()


def test_an_idle_poll_does_not_depend_on_the_number_of_finished_files(tmp_path, monkeypatch):
    monkeypatch.setattr(folder_watcher, "SETTLE_S", 0)
    for number in range(640):
        (tmp_path / f"{number}.csv").touch()
    watcher = folder_watcher.FolderWatcher(str(tmp_path))
    assert len(watcher.poll()) == 640
    with patch("os.stat", wraps=os.stat) as stat, patch("os.scandir") as scandir:
        assert watcher.poll() == []
    assert (stat.call_count, scandir.call_count) == (1 + folder_watcher.RECHECKS_PER_POLL, 0)
    (tmp_path / "7.csv").write_text("overwritten in place")
    assert [name for _ in range(10) for name in watcher.poll()] == ["7.csv"]


@pytest.mark.parametrize("source", [flow.files, flow.folder])
def test_a_selected_column_that_a_file_has_twice_is_refused(tmp_path, source):
    pq.write_table(pa.table([[1], [2]], names=["n", "n"]), tmp_path / "twice.parquet")

    def read():
        planned, _ = source(tmp_path, columns=["n"]).planned()
        return next(planned.read(dict.fromkeys(planned.splits())))

    with pytest.raises(InputError, match="has 2 columns named 'n'"):
        read()
