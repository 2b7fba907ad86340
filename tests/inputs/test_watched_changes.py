"""Invariant: whatever happens to files, a watched folder gives each row once, or fails."""

import gzip
import json
import os
import shutil
import time
from itertools import count
from pathlib import Path
from random import Random
from types import SimpleNamespace

import deltalake
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar import CsvOptions, flow
from laminar.errors import ConfigError, InputError
from laminar.flow.connectors.source_context import Outputs
from laminar.flow.connectors.watching import file_filter, lanes, row_samples
from laminar.flow.connectors.watching import source as watching
from tests.flow.interrupting import output
from tests.inputs import tables
from tests.inputs.readers import Stream, poll_at_once
from tests.seeds import seeds

IDS = pa.schema({"id": pa.int64()})


@pytest.fixture(autouse=True)
def clock(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("in").mkdir()
    poll_at_once(monkeypatch)
    clock = SimpleNamespace(**vars(time), ahead_s=0)
    clock.time = lambda: time.time() + clock.ahead_s
    for module in (watching, file_filter):
        monkeypatch.setattr(module, "time", clock)
    return clock


def refused(stream, match, remedy, **options):
    """The rows after the error ``match``, once ``on_repeat`` is set to ``remedy``."""
    with pytest.raises(InputError, match=f'{match}.* may repeat.*on_repeat="{remedy}"'):
        stream.poll()
    stream.restart(2, flow.folder("in", on_repeat=remedy, **options))
    return stream.ids()


@pytest.mark.slow
@seeds(4, 200)
def test_no_change_to_a_file_repeats_its_rows(seed, caplog, monkeypatch):
    monkeypatch.setattr(watching, "LISTED_WHEN_IDLE_MAX", seed % 2)
    random, numbers, files = Random(seed), count(), []
    stream = Stream(flow.folder("in"), "state", workers=2)

    def read():
        if random.random() < 0.5:
            stream.restart(random.randint(1, 3))
        return stream.ids()

    steps = ["add", "grow", "rename", "archive", "replace", "touch", "hide"]
    for step in ["add", *random.choices(steps, k=12)]:
        number, old = next(numbers), random.choice(files or [None])
        new, expected = Path(f"in/{number}/{number}.csv"), []
        new.parent.mkdir()
        if step in ("add", "replace"):
            (new := new if step == "add" else old).write_text(f"id\n{number}\n")
            os.utime(new, (1, 1 + number))
            files, expected = [*{*files, new}], [number]
        elif step == "grow":
            old.write_text(f"{old.read_text()}{number}\n")
            expected = [number]
        elif step == "rename":
            files[files.index(old)] = old.rename(new)
        elif step == "archive":  # as a move in a bucket does
            (new := new.parent / old.relative_to("in")).parent.mkdir(parents=True)
            files[files.index(old)] = shutil.copy(old, new)
            old.unlink()
        elif step == "touch":
            old.touch()
        else:
            Path("in").rename("hidden")
            Path("in").mkdir()
            assert read() == []
            Path("hidden").replace("in")
        files.sort()
        assert (read(), caplog.text) == (expected, ""), step


@pytest.mark.parametrize("kind", ["file", "table"])
def test_what_returns_after_seven_days_is_not_read_again(kind, clock):
    if kind == "table":
        tables.Delta("in/part", IDS, ()).append([{"id": 1}])
    else:
        Path("in/part").mkdir()
        Path("in/part/a.csv").write_text("id\n1\n")
    stream = Stream(flow.folder("in"), "state")
    assert stream.ids() == [1]
    Path("in/part").rename("hidden")
    for clock.ahead_s in (0, 9 * lanes.REMEMBERED_S):
        stream.restart()
        assert stream.ids() == []
    Path("hidden").rename("in/part")
    stream.restart(2)
    assert stream.ids() == []


def test_a_file_that_is_as_old_as_forgotten_ones_is_refused(clock, monkeypatch):
    monkeypatch.setattr(lanes, "MISSING_FILES_KEPT", 1)
    names = [name for n in range(300) if lanes.lane_of(name := f"{n}.csv") == "0"][:2]
    for number, name in enumerate(names):
        put(name, {"id": number})
        os.utime(f"in/{name}", (1, 1 + number))
    stream = Stream(flow.folder("in"), "state")
    assert stream.ids() == [0, 1]
    Path("in").rename("hidden")
    Path("in").mkdir()
    for clock.ahead_s in (0, lanes.REMEMBERED_S + 60):
        stream.restart()
        assert stream.ids() == []
    assert list(stream.positions["0"]["done"]) == names[1:]
    Path("hidden").replace("in")
    put("new.csv", {"id": 2})
    stream.restart()
    assert refused(stream, f"{names[0]} is as old as files that were read", "skip") == [2]


@pytest.mark.parametrize("remedy", ["read", "skip"])
@pytest.mark.parametrize(
    ("name", "doubt"),
    [("a.csv", "is back with content that was read"), ("b.csv", "has the content of a.csv")],
)
def test_a_file_that_may_be_a_new_delivery_is_left_to_the_user(name, doubt, remedy):
    stream = Stream(flow.folder("in"), "state")
    put("a.csv", {"id": 1})
    os.utime("in/a.csv", (1, 1))
    assert stream.ids() == [1]
    Path("in/a.csv").unlink()
    stream.restart()
    assert stream.ids() == []
    put(name, {"id": 1})
    assert refused(stream, f"{name} {doubt}", remedy) == ([1] if remedy == "read" else [])
    stream.restart(source=flow.folder("in"))
    assert stream.ids() == []


def write_ids(name, ids):
    """Replaces a file atomically."""
    if name.endswith(".parquet"):
        pq.write_table(pa.table({"id": ids}), "in/.next")
    else:
        Path("in/.next").write_text("\n".join(map(str, ["id", *ids, ""])))
    Path("in/.next").replace(f"in/{name}")


@pytest.mark.slow
@pytest.mark.parametrize("name", ["orders.csv", "orders.parquet"])
@seeds(6, 100)
def test_a_replaced_file_is_read_if_its_rows_are_new_and_refused_if_it_was_edited(name, seed):
    random, stream = Random(seed), Stream(flow.folder("in"), "state", workers=2)
    for day in range(2):
        write_ids(name, ids := [*range(day * 1000, day * 1000 + random.randint(2, 999))])
        assert stream.ids() == ids
    row = random.randrange(len(ids))
    edits = [
        [*ids[:row], -1, *ids[row + 1 :]],
        [*ids[:row], -1, *ids[row:]],
        [*ids[:row], *ids[row + 1 :]],
        ids[::-1],
        [ids[-1], -1],
        ids[:1],
    ]
    write_ids(name, edited := edits[seed % len(edits)])
    remedy = random.choice(["read", "skip", "move"])
    if remedy == "move":
        with pytest.raises(InputError, match="move it back or out of the folder"):
            stream.poll()
        Path("in", name).unlink()
    else:
        found = refused(stream, f"{name} has rows that were read", remedy)
        assert found == (sorted(edited) if remedy == "read" else [])
    write_ids(name, [5000])
    stream.restart(source=flow.folder("in"))
    assert stream.ids() == [5000]


def test_an_edit_is_noticed_although_other_files_have_added_a_column():
    stream = Stream(flow.folder("in"), "state")
    write_ids("a.csv", [1, 2])
    assert stream.ids() == [1, 2]
    put("b.csv", {"id": 3, "note": "x"})
    assert stream.ids() == [3]
    write_ids("a.csv", [2, 4])
    assert refused(stream, "a.csv has rows that were read", "skip") == []


def test_rows_of_any_type_are_recognised_by_their_sample():
    kinds = [pa.string_view(), pa.binary(), pa.binary(1), pa.dictionary(pa.int8(), pa.string())]
    columns = [pa.array(["a", "b"]).cast(kind) for kind in kinds]
    kinds = [pa.float16(), pa.decimal128(20, 1), pa.duration("s"), pa.timestamp("ns", "Asia/Tokyo")]
    columns += [pa.array([1, 2]).cast(kind) for kind in kinds]
    columns.append(pa.array([b"\xff", b"\xfe"]))
    ignored = [pa.array([[1], [2]]), pa.nulls(2), pa.array([b"\xff" * 16] * 2, pa.uuid())]
    for column in columns:
        rows = pa.record_batch([column, *ignored], names=list("abcd"))
        first = pa.concat_batches([rows[:1]] * 20)
        sample = row_samples.sample_of_rows(first, first, [])
        assert row_samples.has_sampled_row([rows], sample), column.type
        assert not row_samples.has_sampled_row([rows[1:]], sample), column.type


def test_any_change_to_a_file_of_an_earlier_release_is_refused():
    stream = Stream(flow.folder("in"), "state")
    write_ids("a.csv", [1])
    assert stream.ids() == [1]
    del stream.positions[lanes.lane_of("a.csv")]["done"]["a.csv"][3:6]
    write_ids("a.csv", [22])
    stream.restart()
    assert refused(stream, "a.csv has changed since an earlier release", "read") == [22]


def test_a_file_that_grew_and_was_copied_to_a_sibling_folder_is_left_to_the_user():
    for folder in ("new", "done"):
        Path("in", folder).mkdir()
    stream = Stream(flow.folder("in"), "state")
    write_ids("new/a.csv", [1])
    assert stream.ids() == [1]
    write_ids("done/a.csv", [1, 2])
    os.utime("in/done/a.csv", (1, 1))
    Path("in/new/a.csv").unlink()
    assert refused(stream, "done/a.csv has the content of new/a.csv", "skip") == [2]


def test_a_decompressed_copy_is_refused():
    stream = Stream(flow.folder("in"), "state")
    Path("in/a.csv.gz").write_bytes(gzip.compress(b"id\n1\n"))
    assert stream.ids() == [1]
    put("a.csv", {"id": 1})
    assert refused(stream, "a.csv has rows that were read from a.csv.gz", "skip") == []


@pytest.mark.parametrize("other", ["b.csv", "day=2/a.csv"])
def test_equal_content_beside_its_original_or_in_another_partition_is_new(other):
    stream = Stream(flow.folder("in"), "state")
    Path("in/day=2").mkdir()
    for name in ("a.csv", other):
        put(name, {"id": 1})
        assert stream.ids() == [1]


def test_a_new_delivery_is_read_although_a_run_has_found_it_too_young(clock):
    stream = Stream(flow.folder("in", min_age_s=600, on_repeat="read"), "state")
    put("a.csv", {"id": 1})
    os.utime("in/a.csv", (1, 1))
    assert stream.ids() == [1]
    Path("in/a.csv").unlink()
    stream.restart()
    assert stream.ids() == []
    put("a.csv", {"id": 1})
    for clock.ahead_s, expected in ((0, []), (601, [1]), (602, [])):
        stream.restart()
        assert stream.ids() == expected


def tag_as_in_a_bucket(monkeypatch):
    def identified(watcher, name, size_bytes=None):
        return watcher.file(name), [*watcher.stamp(name), Path("in", name).read_text()]

    monkeypatch.setattr(watching.FolderWatcher, "identified", identified)


def name_for(worker, stem, suffix=".csv"):
    """A name that this one of two workers reads."""
    names = (f"{stem}{number}{suffix}" for number in count())
    return next(name for name in names if int(lanes.lane_of(name)) % 2 == worker)


@pytest.mark.parametrize("crashes", [False, True])
def test_a_rotated_file_is_skipped_although_another_worker_has_read_its_successor(crashes):
    current, rotated = name_for(0, "current"), name_for(1, "day")
    stream = Stream(flow.folder("in"), "state", workers=2)
    put(current, {"id": 1})
    assert stream.ids() == [1]
    Path("in", current).rename(f"in/{rotated}")
    put(current, {"id": 2})
    assert stream.ids() == [2]
    if crashes:  # after a checkpoint that has only the first worker's progress
        del stream.positions[lanes.lane_of(rotated)]
        stream.restart(2)
        assert stream.ids() == []


@pytest.mark.parametrize("restarts", [False, True])
def test_an_identical_delivery_under_the_same_name_is_skipped(restarts):
    stream = Stream(flow.folder("in"), "state")
    put("a.csv", {"id": 1})
    os.utime("in/a.csv", (1, 1))
    assert stream.ids() == [1]
    Path("in/a.csv").unlink()
    put("a.csv", {"id": 1})
    if restarts:
        stream.restart()
    assert stream.ids() == []


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("copy", "is_bucket", "is_deleted_later"),
    [
        ("done/a.csv", False, True),
        ("done/a.csv", True, True),
        ("done/a.csv", True, False),
        ("a (1).csv", True, False),
        ("a.csv.gz", False, True),
        ("b.csv.gz", False, False),
        ("done/a.csv.gz", False, False),
        ("a.1.csv.gz", False, False),
    ],
)
def test_a_copy_is_skipped(copy, is_bucket, is_deleted_later, restarts, monkeypatch):
    def read():
        if restarts:
            stream.restart(2)
        return stream.ids()

    if is_bucket:
        tag_as_in_a_bucket(monkeypatch)
    Path("in/done").mkdir()
    put("a.csv", {"id": 1})
    os.utime("in/a.csv", (1, 1))
    stream, content = Stream(flow.folder("in"), "state", workers=2), Path("in/a.csv").read_bytes()
    assert read() == [1]
    Path("in", copy).write_bytes(gzip.compress(content) if copy.endswith(".gz") else content)
    if copy == "a.1.csv.gz":  # gzip keeps the time
        os.utime(f"in/{copy}", (1, 1))
    early = read() if is_deleted_later else []
    Path("in/a.csv").unlink()
    assert early + read() == []


@pytest.mark.parametrize("restarts", [False, True])
def test_replaced_and_linked_files_continue_after_a_move(restarts):
    Path("in/done").mkdir()
    put("a.csv", {"id": 1})
    put("c.csv", {"id": 4})
    stream = Stream(flow.folder("in"), "state", workers=2)
    assert stream.ids() == [1, 4]
    Path("in/done/a.csv").write_text("id\n1\n2\n")
    os.utime("in/done/a.csv", (1, 1))
    Path("in/c.csv").rename("in/done/c.csv")
    Path("in/c.csv").symlink_to("done/c.csv")
    Path("in/a.csv").unlink()
    if restarts:
        stream.restart(2)
    assert stream.ids() == [2]


@pytest.mark.parametrize("restarts", [False, True])
def test_a_copy_is_named_after_waiting_for_its_age(restarts, clock, monkeypatch):
    tag_as_in_a_bucket(monkeypatch)
    put("a.csv", {"id": 1, "note": "x" * 1024})
    os.utime("in/a.csv", (1, 1))
    stream = Stream(flow.folder("in", min_age_s=600), "state")
    assert stream.ids() == [1]
    shutil.move("in/a.csv", "in/b.csv")
    os.utime("in/b.csv")
    assert stream.ids() == []
    clock.ahead_s = 601
    if restarts:
        stream.restart()
    assert refused(stream, "b.csv has the content of a.csv", "skip") == []


@pytest.mark.slow
@pytest.mark.parametrize("is_bucket", [False, True])
def test_deleting_one_of_many_similar_files_is_no_move(is_bucket, caplog, monkeypatch):
    if is_bucket:
        tag_as_in_a_bucket(monkeypatch)
    for day in range(9):
        Path(f"in/{day}").mkdir()
        put(f"{day}/data.csv", {"id": day, "note": "x" * 1024})
    stream = Stream(flow.folder("in"), "state", workers=2)
    assert len(stream.ids()) == 9
    shutil.rmtree("in/0")
    for _ in range(2):
        assert (stream.ids(), caplog.text) == ([], "")
        stream.restart()


@pytest.mark.slow
@pytest.mark.parametrize("is_bucket", [False, True])
@seeds(2, 50)
def test_new_content_gets_no_warning_whatever_it_shares_with_departed_files(
    seed, is_bucket, caplog, monkeypatch
):
    if is_bucket:
        tag_as_in_a_bucket(monkeypatch)
    random, stream = Random(seed), Stream(flow.folder("in"), "state", workers=2)
    for day in range(4):
        shutil.rmtree("in")
        Path(f"in/{day}").mkdir(parents=True)
        ids = list(range(100 + 4 * day, 104 + 4 * day))
        for number, name in zip(ids, random.sample("abcdef", 4), strict=True):
            suffix = ".gz" * (not is_bucket and random.random() < 0.3)
            file, text = Path(f"in/{day}/{name}.csv{suffix}"), f"id,x\n{number},{'x' * 1024}\n"
            file.write_bytes(gzip.compress(text.encode()) if suffix else text.encode())
            os.utime(file, (1, 1))
        if random.random() < 0.5:
            stream.restart(random.randint(1, 3))
        assert (stream.ids(), caplog.text) == (ids, "")


@pytest.mark.parametrize("ids", [[2], [2, 3], [1, 2]])
@pytest.mark.parametrize("is_rotated", [False, True])
def test_the_successor_of_a_departed_file_gives_its_own_rows(ids, is_rotated):
    stream = Stream(flow.folder("in"), "state")
    put("a.csv", {"id": 1})
    os.utime("in/a.csv", (1, 1))
    assert stream.ids() == [1]
    Path("in/a.csv").rename("in/a.1.csv" if is_rotated else "archived")
    if not is_rotated:
        stream.restart()
        assert stream.ids() == []
    Path("in/a.csv").write_text("\n".join(map(str, ["id", *ids, ""])))
    assert stream.ids() == (ids if is_rotated else [number for number in ids if number != 1])


def put_log(name, first):
    """Three row groups, so that a stream can stop inside the file."""
    ids = list(range(first, first + 3))
    pq.write_table(pa.table({"id": ids}), f"in/{name}", row_group_size=1)
    os.utime(f"in/{name}", (1, 1 + first))
    return ids


@pytest.mark.slow
@seeds(6, 300)
def test_partly_read_logs_survive_rotations(seed):
    """Each checkpoint has an arbitrary part of each worker's progress."""
    random, written, read = Random(seed), [], []
    stream = Stream(flow.folder("in"), "state")
    for rotations in range(7):
        for age in reversed(range(rotations)):
            Path(f"in/{age}.parquet").rename(f"in/{age + 1}.parquet")
        written += put_log("0.parquet", len(written))
        for _ in range(random.randint(1, 2)):
            stream.restart(workers := random.randint(1, 3))
            rows = stream.poll(random.randint(1, 2 + rotations), random.randint(1, workers))
            read += rows["id"].to_pylist()
    stream.restart(2)
    assert sorted(read + stream.ids()) == written


def test_rotated_files_are_skipped_although_their_worker_has_missed_several_rotations():
    current, stream = name_for(0, "current"), Stream(flow.folder("in"), "state")
    for number in range(4):
        if number:
            Path("in", current).rename(f"in/{name_for(1, f'day{number}-')}")
        put(current, {"id": number})
        stream.restart(2)
        assert stream.poll(workers=1)["id"].to_pylist() == [number]
    stream.restart(2)
    assert stream.ids() == []


def test_a_running_worker_skips_a_renamed_file_that_another_has_begun():
    current, rotated = (name_for(n, "log", ".parquet") for n in range(2))
    stream = Stream(flow.folder("in"), "state", workers=2)
    put_log(current, 0)
    assert stream.ids(items_max=1) == [0]
    Path("in", current).rename(f"in/{rotated}")
    del stream._workers[0]  # it is still busy with its batch
    assert stream.ids() == []
    stream.restart(2)
    assert stream.ids() == [1, 2]


@pytest.mark.parametrize("place", ["archived", "in/day=2/a.parquet"])
@pytest.mark.parametrize("has_successor", [False, True])
def test_the_remedy_for_a_partly_read_file_that_has_left_works(place, has_successor):
    stream, expected = Stream(flow.folder("in"), "state"), put_log("a.parquet", 0)[1:]
    assert stream.ids(items_max=1) == [0]
    Path("in/day=2").mkdir()
    Path("in/a.parquet").rename(place)
    if has_successor:
        expected += put_log("a.parquet", 3)
    stream.restart()
    with pytest.raises(InputError, match="another name, and move the partly read file back"):
        stream.poll()
    if has_successor:
        Path("in/a.parquet").rename("in/b.parquet")
    Path(place).rename("in/a.parquet")
    stream.restart()
    assert stream.ids() == expected


@pytest.mark.slow
def test_touched_files_are_skipped(caplog):
    stream = Stream(flow.folder("in"), "state")
    for modified_s, expected in ((1, 30), (2, 0)):
        for number in range(30):
            put(f"{number}.csv", {"id": number})
            os.utime(f"in/{number}.csv", (1, modified_s))
        assert len(stream.ids()) == expected
    assert not caplog.text


def test_a_chain_of_rotations_repeats_no_equal_delivery():
    stream = Stream(flow.folder("in"), "state")
    for count_before, value in enumerate([1, 1, 2, 2, 1]):
        for age in reversed(range(count_before)):
            Path(f"in/{age}.csv").rename(f"in/{age + 1}.csv")
        put("0.csv", {"id": value})
        os.utime("in/0.csv", (1, 1 + count_before))
        stream.restart(2)
        assert stream.ids() == [value]


@pytest.mark.parametrize("remedy", ["read", "skip"])
@pytest.mark.parametrize("change", ["rebuilt", "moved", "copied"])
def test_a_table_that_would_be_read_again_is_refused(change, remedy):
    tables.Delta("in/t", IDS, ()).append([{"id": 1}])
    stream = Stream(flow.folder("in"), "state", workers=2)
    assert stream.ids() == [1]
    if change != "rebuilt":
        shutil.copytree("in/t", "in/u")
    if change != "copied":
        shutil.rmtree("in/t")
    doubt = "in/u is the table that was read at t"
    if change == "rebuilt":
        assert stream.ids() == []
        tables.Delta("in/t", IDS, ()).append([{"id": 1}])
        doubt = "in/t has replaced a table"
    assert refused(stream, doubt, remedy) == ([1] if remedy == "read" else [])


def test_a_moved_table_continues_when_it_is_moved_back():
    (table := tables.Delta("in/t", IDS, ())).append([{"id": 1}])
    stream = Stream(flow.folder("in"), "state")
    assert stream.ids() == [1]
    Path("in/t").rename("in/u")
    with pytest.raises(InputError, match="move it back or out of the folder"):
        stream.poll()
    Path("in/u").rename("in/t")
    table.append([{"id": 2}])
    stream.restart()
    assert stream.ids() == [2]


@pytest.mark.slow
@seeds(3, 100)
def test_each_delivery_under_one_name_is_read_once(seed):
    """Deliveries have few different contents, all of one size, and may have a fixed time."""
    random, file = Random(seed), Path("in/current.csv")
    stream, previous = Stream(flow.folder("in", on_repeat="read"), "state", workers=2), None
    for number in range(1, 12):
        value, modified_s = random.randrange(2), number
        if previous is not None and random.random() < 0.5:
            file.rename(f"in/{number}.csv")
        elif previous is not None:
            if value != previous:
                modified_s = file.stat().st_mtime
            file.unlink()
            stream.restart(2)
            assert stream.ids() == []
        put(file.name, {"id": value})
        os.utime(file, (modified_s, modified_s))
        if random.random() < 0.5:
            stream.restart(random.randint(1, 3))
        assert stream.ids() == [value]
        previous = value


@pytest.mark.parametrize("restarts", [False, True])
def test_compressed_and_emptied_files_repeat_no_rows(restarts):
    put("a.csv", {"id": 1})
    put("b.csv", {"id": 2})
    stream = Stream(flow.folder("in"), "state", workers=2)
    assert stream.ids() == [1, 2]
    Path("in/a.csv.gz").write_bytes(gzip.compress(Path("in/a.csv").read_bytes()))
    Path("in/b.1.csv").write_text("id\n2\n3\n")
    Path("in/a.csv").unlink()
    Path("in/b.csv").write_text("")
    if restarts:
        stream.restart(2)
    assert stream.ids() == [3]


def test_a_missing_file_does_not_hide_the_file_of_a_table():
    stream = Stream(flow.folder("in"), "state")
    put("part.parquet", {"id": 1})
    assert stream.ids() == [1]
    Path("in/part.parquet").unlink()
    stream.restart()
    assert stream.ids() == []
    put("part.parquet", {"id": 2})
    deltalake.convert_to_deltalake("in")
    stream.restart()
    assert refused(stream, "part.parquet has the name of a file that was read", "read") == [2]
    stream.restart(source=flow.folder("in"))
    assert stream.ids() == []


def test_each_file_without_any_selected_column_is_named(caplog):
    Path("in/day=1").mkdir()
    stream = Stream(flow.folder("in", columns=["id", "amount", "day"]), "state")
    put("day=1/a.csv", {"id": 1, "amount": 5})
    assert stream.ids() == [1]
    for name in ("day=1/b.jsonl", "day=1/c.jsonl"):
        put(name, {"other": 1})
        assert stream.ids() == [None]
        assert f"the rows of {name} are null" in caplog.text
    put("day=1/d.csv", {"x": 3, "y": 7})
    with pytest.raises(InputError, match="has none of the columns id, amount; it has: x, y"):
        stream.poll()


def test_the_previous_version_of_a_file_is_refused_when_it_is_put_back():
    stream = Stream(flow.folder("in"), "state")
    put("a.csv", {"id": 1})
    assert stream.ids() == [1]
    Path("in/a.csv").rename("previous")
    put("a.csv", {"id": 22})
    assert stream.ids() == [22]
    Path("previous").replace("in/a.csv")
    stream.restart()
    assert refused(stream, "a.csv is back with content", "read") == [1]


@pytest.mark.parametrize("min_age_s", [0, 600])
def test_a_running_job_continues_a_file_that_grew_and_moved_to_another_worker(min_age_s, clock):
    current, rotated = name_for(0, "current"), name_for(1, "day")
    stream = Stream(flow.folder("in", min_age_s=min_age_s), "state", workers=2)
    put(current, {"id": 1})
    clock.ahead_s = 601
    assert stream.ids() == [1]
    clock.ahead_s = 0
    Path("in", current).write_text("id\n1\n2\n")
    Path("in", current).rename(f"in/{rotated}")
    early = [number for _ in range(3) for number in stream.ids()]
    clock.ahead_s = 601
    assert early + stream.ids() == [2]


def test_a_delta_table_that_was_restored_from_a_backup_stops_a_stream():
    table, stream = tables.Delta("in", IDS, ()), Stream(flow.folder("in"), "state")
    shutil.copytree("in", "backup")
    table.append([{"id": 1}])
    assert stream.ids() == [1]
    shutil.rmtree("in")
    Path("backup").rename("in")
    for number in (2, 3):
        table.append([{"id": number}])
        stream.restart()
        with pytest.raises(InputError, match="version 1 has changed"):
            stream.poll()


def test_the_files_of_a_table_whose_log_is_missing_are_not_new():
    tables.Delta("in", IDS, ()).append([{"id": 1}])
    stream = Stream(flow.folder("in"), "state")
    assert stream.ids() == [1]
    Path("in/_delta_log").rename("hidden")
    with pytest.raises(InputError, match="whose log is missing"):
        stream.poll()
    Path("hidden").rename("in/_delta_log")
    stream.restart()
    assert stream.ids() == []
    shutil.rmtree("in")
    Path("in").mkdir()
    assert stream.ids() == []
    put("plain.parquet", {"id": 2})
    os.utime("in/plain.parquet", (1, time.time() + 2))
    assert stream.ids() == [2]


def test_a_file_is_read_once_it_matches_and_is_old_enough(clock):
    stream = Stream(flow.folder("in", pattern="day-*.csv", min_age_s=600), "state")
    Path("in/other.csv").write_text("id\n9\n")
    for text in ("id\n1", "id\n12\n"):
        Path("in/day-1.csv").write_text(text)
        assert stream.ids() == []
    clock.ahead_s = 601
    assert stream.ids() == [12]
    stream.restart(source=flow.folder("in"))
    assert stream.ids() == [9]


@pytest.mark.parametrize(
    "option",
    [
        {"pattern": ""},
        {"pattern": ["*"]},
        {"pattern": "a/*"},
        {"min_age_s": -1},
        {"min_age_s": "1"},
        {"on_repeat": "ignore"},
    ],
)
def test_invalid_filters_are_refused(option):
    with pytest.raises(ConfigError, match=next(iter(option))):
        flow.folder("in", **option)


def put(name, row):
    if name.endswith("parquet"):
        pq.write_table(pa.Table.from_pylist([row]), f"in/{name}")
    else:
        csv = f"{','.join(row)}\n{','.join(map(str, row.values()))}\n"
        Path("in", name).write_text(csv if name.endswith("csv") else json.dumps(row))


@pytest.mark.slow
@pytest.mark.parametrize("suffix", ["csv", "jsonl", "parquet"])
@pytest.mark.parametrize("columns", [["note", "id"], ["note"]])
def test_a_selected_column_that_a_file_lacks_is_null(suffix, columns):
    put(f"a.{suffix}", {"id": 1})
    with pytest.raises(InputError, match="If the column is optional, declare its type"):
        Stream(flow.folder("in", columns=columns), "refused").poll()
    types = {"note": "text"}
    declared = {"json_types": types} if suffix == "jsonl" else {"csv": CsvOptions(types=types)}
    first = Stream(flow.folder("in", columns=columns, **declared), "declared").poll()
    assert (first.column_names, first["note"]) == (columns, pa.chunked_array([[None]], pa.string()))
    put(f"b.{suffix}", {"id": 2, "note": "x"})
    stream = Stream(flow.folder("in", columns=columns), "state")
    assert stream.poll()["note"].to_pylist() == [None, "x"]
    put(f"c.{suffix}", {"id": 3})
    stream.restart(2)
    assert stream.poll()["note"].to_pylist() == [None]


def commit_mapped(version, names, value):
    """Name the physical columns ``p`` (the partition), ``s``, ``s.n`` and ``x``; append a row."""

    def field(stored, kind):
        mapping = {
            "delta.columnMapping.id": ord(stored),
            "delta.columnMapping.physicalName": stored,
        }
        return {"name": names[stored], "type": kind, "nullable": True, "metadata": mapping}

    fields = [field("p", "long"), field("s", {"type": "struct", "fields": [field("n", "long")]})]
    fields += [field("x", "long")] if "x" in names else []
    metadata = {
        "id": "t",
        "format": {"provider": "parquet", "options": {}},
        "partitionColumns": [names["p"]],
        "configuration": {"delta.columnMapping.mode": "name"},
        "schemaString": json.dumps({"type": "struct", "fields": fields}),
    }
    put(name := f"{version}.parquet", {"s": {"n": value}, "x": 0})
    file = {"path": name, "size": Path("in", name).stat().st_size, "modificationTime": -version}
    actions = [
        {"protocol": {"minReaderVersion": 2, "minWriterVersion": 5}},
        {"metaData": metadata},
        {"add": file | {"partitionValues": {"p": str(value)}, "dataChange": True}},
    ]
    Path("in/_delta_log").mkdir(exist_ok=True)
    Path(f"in/_delta_log/{version:020}.json").write_text("\n".join(map(json.dumps, actions)))


def test_unread_delta_rows_have_the_latest_columns():
    names = {"p": "a", "s": "b", "n": "old", "x": "dropped"}
    commit_mapped(0, names, 0)
    stream = Stream(flow.folder("in"), "state")
    assert len(stream.poll()) == 1
    commit_mapped(1, names, 1)
    commit_mapped(2, {"p": "b", "s": "a", "n": "new"}, 2)
    assert stream.poll().to_pylist() == [{"b": n, "a": {"new": n}} for n in (1, 2)]
    ordered = Stream(
        flow.folder("in"), "ordered", outputs=Outputs(needs_order=True, has_one_reader=True)
    )
    assert ordered.poll()["b"].to_pylist() == [0, 1, 2]  # although the files' times decrease


def test_unread_iceberg_rows_have_the_latest_columns(request):
    table = tables.create("iceberg", request, IDS)
    stream = Stream(flow.folder(table.name), "state")
    assert stream.ids() == []
    table.append([{"id": 1}])
    table.table.update_schema().rename_column("id", "number").commit()
    assert stream.poll().to_pylist() == [{"number": 1}]


@pytest.mark.slow
@pytest.mark.parametrize("kind", tables.KINDS)
def test_first_and_last_follow_the_commits_of_a_table_or_fail(kind, request):
    table = tables.create(kind, request, pa.schema({"key": pa.int64(), "id": pa.int64()}))
    for number in range(9):
        table.append([{"key": key, "id": number} for key in (number, number + 1)])
    keyed, notes = flow.read(flow.folder(table.name)).key_by("key"), []
    ends = keyed.aggregate(first=("id", "first"), last=("id", "last"), n="count")
    flow.run(ends.write(flow.parquet("out")), workers=2, available_now=True, on_event=notes.append)
    rows = [row for row in output(Path("out")).sort_by("key").to_pylist() if row["n"] == 2]
    assert [(row["first"], row["last"]) for row in rows] == [(n, n + 1) for n in range(8)]
    assert "first and last" not in "".join(notes)
    table.compact()
    stream = Stream(
        flow.folder(table.name), "compacted", outputs=Outputs(needs_order=True, has_one_reader=True)
    )
    with pytest.raises(InputError, match=r"because rows were rewritten.*any_order\(\)"):
        stream.poll()


def test_a_table_that_several_workers_would_read_in_any_order_is_refused():
    stream = Stream(
        flow.folder("in"),
        "state",
        workers=2,
        outputs=Outputs(needs_order=True, has_one_reader=True),
    )
    tables.Delta("in/t", IDS, ()).append([{"id": 1}])
    with pytest.raises(InputError, match="because several workers read the table"):
        stream.poll()
    stream.restart(1)
    assert stream.ids() == [1]


@pytest.mark.parametrize("log", ["_spark_metadata", ".hoodie"])
def test_files_beside_an_unsupported_commit_log_need_an_option(log):
    Path("in", log).mkdir()
    put("a.parquet", {"id": 1})
    Path("in/day=1").mkdir()
    for path in ("in", "in/day=1"):
        with pytest.raises(InputError, match=f'commit log {log}.*on_repeat="read"'):
            Stream(flow.folder(path), "state")
    assert Stream(flow.folder("in", on_repeat="read"), "state").ids() == [1]
    Path("in", log).rename(f"in/day=1/{log}")
    with pytest.raises(InputError, match=f"commit log {log}"):
        Stream(flow.folder("in"), "other state").poll()


def test_a_file_of_an_unknown_format_stops_a_stream_until_a_pattern_excludes_it():
    put("a.parquet", {"id": 1})
    Path("in/README.md").write_text("text")
    stream = Stream(flow.folder("in"), "state")
    assert stream.ids() == [1]
    Path("in/b.json").write_text('{"id": 2}')
    put("c.parquet", {"id": 3})
    with pytest.raises(InputError, match=r"b.json: unknown file format.*`pattern`"):
        stream.poll()
    stream.restart(source=flow.folder("in", pattern="*.parquet"))
    assert stream.ids() == [3]


def test_a_job_that_may_read_its_own_rows_needs_an_option():
    places = (os.path.abspath("in"),)
    outputs = Outputs(places=places, plain_folders=places, is_filtered=True)
    with pytest.raises(ConfigError, match="may read the rows that it writes"):
        Stream(flow.folder("in"), "state", outputs=outputs)
    put("a.csv", {"id": 1})
    for option in ({"on_repeat": "read"}, {"pattern": "*.csv"}):
        assert Stream(flow.folder("in", **option), "state", outputs=outputs).ids() == [1]
