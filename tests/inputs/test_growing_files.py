"""Invariant: each row of a file that grows, rotates or is compressed is read once, and whole."""

import bz2
import gzip
import json
import os
import shutil
import threading
import time
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from random import Random

import pyarrow.parquet as pq
import pytest

from laminar import CsvOptions, flow
from laminar.errors import InputError
from laminar.flow.connectors.watching import last_line
from laminar.flow.connectors.watching import source as watching
from laminar.flow.connectors.watching.names import originals, unrotated
from laminar.support.birth_time import birth_ns
from tests.flow.interrupting import output
from tests.inputs.readers import Stream, poll_at_once
from tests.inputs.test_watched_changes import name_for
from tests.seeds import seeds


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("in/done").mkdir(parents=True)
    poll_at_once(monkeypatch)
    monkeypatch.setattr(last_line, "QUIET_S", 0)


def append(name, text):
    with Path("in", name).open("ab") as file:
        file.write(text if isinstance(text, bytes) else text.encode())


def compress(path):
    Path(f"{path}.gz").write_bytes(gzip.compress(Path(path).read_bytes()))
    Path(path).unlink()


class Job(Stream):
    """Only a checkpoint commits rows and positions, and a crash loses all others."""

    def __init__(self, workers):
        self.committed, self._pending, self._checkpointed = [], [], {}
        super().__init__(flow.folder("in"), "state", workers)

    @property
    def checkpointed(self):
        return self._checkpointed

    @property
    def is_within_file(self):
        return any("begun" in at for at in (*self.positions.values(), *self.checkpointed.values()))

    def step(self, items_max=None, workers=None):
        self._pending += self.poll(items_max, workers)["id"].to_pylist()

    def checkpoint(self):
        self.committed += self._pending
        self._pending, self._checkpointed = [], dict(self.positions)

    def crash(self, workers, **options):
        self._pending, self.positions = [], dict(self.checkpointed)
        self.restart(workers, **options)

    def catch_up(self):
        for _ in range(3):
            self.step()
            self.checkpoint()


class Log:
    """A program that keeps its file open, and may have written only half of its last line."""

    def __init__(self, random, name, numbers, written):
        self._random, self._numbers, self._written = random, numbers, written
        self.path, self._rotations = Path("in", name), count(1)
        self._file, self._rest = None, ""
        self.rotated = []

    def write(self):
        text, self._rest = self._rest, ""
        if self._file is None:
            self._file = self.path.open("a")
            text = "id\n" if self.path.suffix == ".csv" else ""
        for _ in range(self._random.randint(1, 6)):
            self._written.append(number := next(self._numbers))
            text += f"{number}\n" if self.path.suffix == ".csv" else f'{{"id": {number}}}\n'
        cut = len(text) - self._random.choice([0, 0, 1, 3])
        self._file.write(text[:cut])
        self._file.flush()
        self._rest = text[cut:]

    def close(self):
        if self._file is not None:
            with self._file:
                self._file.write(self._rest)
        self._file, self._rest = None, ""

    def rotate(self, *, copies):
        if self._file is None:
            return
        self.close()
        number, path = next(self._rotations), self.path
        names = [f"{path.name}.{number}", f"{path.stem}-{number}{path.suffix}"]
        names += [] if copies else [f"done/{self._random.random()}{path.suffix}"]
        self.rotated.append(Path("in", self._random.choice(names)))
        if copies:
            shutil.copy(path, self.rotated[-1])
            path.write_text("")
        else:
            path.rename(self.rotated[-1])


@pytest.mark.slow
@pytest.mark.parametrize("is_scheduled", [False, True])
@seeds(10, 500)
def test_each_row_of_rotating_logs_is_committed_once(seed, is_scheduled, monkeypatch):
    monkeypatch.setattr("laminar.io.read.readers.TEXT_BLOCK_BYTES_MAX", 16)
    monkeypatch.setattr(watching, "LISTED_WHEN_IDLE_MAX", seed % 2)
    random, numbers, written = Random(seed), count(1000), []
    logs = [Log(random, name, numbers, written) for name in ("app.csv", "events.jsonl")]
    job = Job(workers := random.randint(1, 3))
    with ExitStack() as stack:
        for log in logs:
            stack.callback(log.close)
        for _ in range(30):
            log, action = random.choice(logs), random.choice("wwwrrcz")
            if action == "w":
                log.write()
            elif action in "rc":
                log.rotate(copies=action == "c")
            elif log.rotated and not job.is_within_file:
                compress(log.rotated.pop(0))
            if is_scheduled or random.random() < 0.2:
                job.crash(workers := random.randint(1, 3), available_now=is_scheduled)
                job.step(1, workers=0 if is_scheduled else None)
            for worker in random.sample(range(workers), random.randint(0, workers)):
                job.step(random.choice([1, 2, None]), slice(worker, worker + 1))
            if not is_scheduled and action == "w":
                job.step()  # see the test of a file that one worker has never listed
            if random.random() < 0.5:
                job.checkpoint()
    if is_scheduled:
        job.crash(2, available_now=True)
    job.catch_up()
    assert sorted(job.committed) == written


def test_a_worker_waits_for_the_checkpoint_that_shows_how_far_a_renamed_file_was_read():
    current, rotated, job = name_for(0, "current"), name_for(1, "day"), Job(2)
    append(current, "id\n1\n")
    job.catch_up()
    append(current, "2\n")
    job.step()
    append(current, "3\n")
    Path("in", current).rename(f"in/{rotated}")
    assert job.ids() == []
    job.catch_up()
    assert job.committed == [1, 2, 3]


@pytest.mark.parametrize("is_checkpointed", [False, True])
def test_a_renamed_file_that_its_new_worker_never_listed_is_continued_or_named(is_checkpointed):
    current, rotated, job = name_for(0, "current"), name_for(1, "day"), Job(2)
    job.catch_up()
    append(current, "id\n1\n")
    job.step(workers=1)
    if is_checkpointed:
        job.checkpoint()
    append(current, "2\n")
    Path("in", current).rename(f"in/{rotated}")
    if is_checkpointed:
        job.catch_up()
        assert job.committed == [1, 2]
    else:
        with pytest.raises(InputError, match=f"{rotated} was renamed from {current}"):
            job.catch_up()


def test_a_log_that_is_copied_and_emptied_before_its_first_checkpoint_is_read_once():
    current, job = name_for(0, "app"), Job(2)
    append(current, "id\n1\n")
    job.step()
    append(current, "2\n")
    shutil.copy(f"in/{current}", f"in/{name_for(1, f'{current}.', '')}")
    Path("in", current).write_text("")
    job.catch_up()
    assert job.committed == [1, 2]


@pytest.mark.slow
def test_a_running_job_follows_a_log_that_is_written_and_rotated_while_it_is_read():
    class Done(Exception):
        pass

    def write():
        random = Random(0)
        log = Log(random, "app.csv", count(1000), written)
        for turn in range(1, 120):
            log.write()
            if turn % 30 == 0:
                log.rotate(copies=False)
            time.sleep(0.03)
        log.close()

    def watch(progress):
        if writer.ident is None and progress.checkpoint:
            writer.start()
        elif writer.ident and not writer.is_alive() and len(output(Path("out"))) >= len(written):
            raise Done

    written, writer = [], threading.Thread(target=write)
    job = flow.read(flow.folder("in")).write(flow.parquet("out"))
    with pytest.raises(Done):
        flow.run(job, workers=2, checkpoint_every_s=0.2, on_progress=watch)
    flow.run(job, workers=3, available_now=True)
    assert sorted(output(Path("out"))["id"].to_pylist()) == written


@pytest.mark.parametrize(
    ("name", "content", "cut"),
    [
        ("a.csv", b"id\n1\n2345\n", 7),
        ("a.csv", b"\xef\xbb\xbfid\r\n1\r\n2345\r\n", 12),
        ("a.csv", b"id\r1\r2345", 7),
        ("a.csv", "id\n1\n2345\n".encode("utf-16"), 16),
        ("a.jsonl", b'{"id": 1}\n{"id": 2345}', 19),
        ("a.jsonl", b'[\n {"id": 1},\n {"id": 2345}\n]', 24),
    ],
)
def test_no_part_of_a_row_is_read_while_its_file_is_written(name, content, cut, caplog):
    stream = Stream(flow.folder("in"), "state")
    with Path("in", name).open("wb", buffering=0) as file:
        file.write(content[:cut])
        early = stream.ids()
        assert caplog.text.count(f"{name} has no line end") == 1
        file.write(content[cut:])
    assert early + stream.ids() == [1, 2345]


def test_the_last_row_is_read_when_its_file_is_closed_without_a_line_end():
    stream = Stream(flow.folder("in"), "state")
    with Path("in/a.csv").open("wb", buffering=0) as file:
        file.write(b"id\n1\n2")
        assert stream.ids() == [1]
    assert stream.ids() == [2]
    append("a.csv", "\n3")
    stream.restart(available_now=True)
    assert stream.ids() == [3]


def test_a_whole_json_object_does_not_wait_for_its_line_end():
    with Path("in/a.jsonl").open("wb", buffering=0) as file:
        file.write(b'{"id": 1}')
        assert Stream(flow.folder("in"), "state").ids() == [1]


@pytest.mark.parametrize("grows", [False, True])
def test_only_time_tells_if_the_system_does_not_show_writers(grows, monkeypatch):
    monkeypatch.setattr(last_line, "_is_open_for_writing", lambda _: None)
    monkeypatch.setattr(last_line, "QUIET_IF_UNKNOWN_S", 0.3)
    if grows:
        monkeypatch.setattr(last_line.time, "sleep", lambda _: append("a.csv", "3\n"))
    append("a.csv", "id\n1\n2")
    stream = Stream(flow.folder("in"), "state")
    assert stream.ids() + stream.ids() == [1, 23 if grows else 2]


def test_the_header_of_a_growing_file_decides_no_types():
    stream = Stream(flow.folder("in"), "state")
    for text, expected in (("id\n", []), ("1\n", [1])):
        append("a.csv", text)
        assert stream.ids() == expected


def test_a_line_that_grows_after_it_was_read_fails_the_job_until_it_is_skipped():
    stream = Stream(flow.folder("in"), "state")
    append("a.csv", "id\n1\n2")
    assert stream.ids() == [1, 2]
    append("a.csv", "3\n4\n")
    with pytest.raises(InputError, match=r"continues the last line of a\.csv"):
        stream.poll()
    stream.restart(source=flow.folder("in", on_repeat="skip"))
    assert stream.ids() == [4]


@pytest.mark.parametrize("is_counted", [False, True])
def test_rows_are_counted_as_the_reader_counts_them(is_counted):
    """Releases up to 0.7 recorded only the size and the hash of a file."""
    source = flow.folder("in", csv=CsvOptions(skip_lines=1), bad_rows="bad")
    stream = Stream(source, "state")
    append("a.csv", 'title\nid,note\n1,"x\ny"\n\nbad\n2,z\n')
    append("b.jsonl", '{"id": 3, "note": "x"}\n\n{bad\n')
    assert stream.ids() == [1, 2, 3]
    for position in () if is_counted else stream.positions.values():
        for version in position["done"].values():
            del version[3:6]
    append("a.csv", "4,w\n")
    append("b.jsonl", '{"id": 5, "note": "x"}\n')
    compress("in/b.jsonl")
    stream.restart(2)
    assert stream.ids() == [4, 5]
    assert json.loads(Path("bad/a.csv.jsonl").read_text())["line"] == 6


def test_a_compressed_file_continues_with_its_next_member():
    stream = Stream(flow.folder("in"), "state")
    for text, expected in ((b"id\n1\n", [1]), (b"2\n", [2])):
        append("a.csv.gz", gzip.compress(text))
        assert stream.ids() == expected


@pytest.mark.parametrize("is_read", [False, True])
def test_a_file_that_is_being_compressed_is_read_once(is_read):
    stream = Stream(flow.folder("in"), "state", workers=2)
    append("a.csv", "id\n1\n2\n")
    early, packed = stream.ids() if is_read else [], gzip.compress(b"id\n1\n2\n")
    for part in (b"", packed[:15], packed[15:]):
        append("a.csv.gz", part)
        early += stream.ids()
    Path("in/a.csv").unlink()
    stream.restart(3)
    assert early + stream.ids() == [1, 2]


def test_a_growing_file_with_two_hard_links_is_read_once():
    stream = Stream(flow.folder("in"), "state", workers=2)
    append("b.csv", "id\n1\n")
    assert stream.ids() == [1]
    os.link("in/b.csv", "in/a.csv")
    append("b.csv", "2\n")
    assert stream.ids() == [2]
    Path("in/b.csv").unlink()
    append("a.csv", "3\n")
    assert stream.ids() == [3]


def test_rotated_names_that_an_earlier_release_ignored_are_not_read_after_an_upgrade():
    stream = Stream(flow.folder("in", pattern="*.csv"), "state")
    append("app.csv", "id\n2\n")
    assert stream.ids() == [2]
    for position in stream.positions.values():
        for version in position["done"].values():
            del version[3:6]
    append("app.csv.2", "id\n1\n")
    os.utime("in/app.csv.2", (1, 1))
    append("app.csv", "3\n")
    Path("in/app.csv").rename("in/app.csv.1")
    stream.restart()
    assert stream.ids() == [3]


@pytest.mark.slow
def test_windows_count_the_rows_of_a_growing_file_once(monkeypatch):
    counts = flow.read(flow.folder("in")).event_time("ts").key_by("k").window(10)
    job = counts.aggregate(n="count").write(flow.parquet("out"))
    append("a.csv", "k,ts\n")
    for seconds in ((1, 2), (3, 11), (21,)):
        append("a.csv", "".join(f"1,2026-01-01T00:00:{second:02}Z\n" for second in seconds))
        flow.run(job, workers=2, available_now=True)
    assert pq.read_table("out").sort_by("window")["n"].to_pylist() == [3, 1]


def scheduled(workers=1, **options):
    stream = Stream(flow.folder("in", **options), "state")
    stream.restart(workers, available_now=True)
    return stream


def next_run(stream, **options):
    stream.restart(available_now=True, source=flow.folder("in", **options))
    return sorted(stream.ids())


def replace(name, text):
    time.sleep(0.02)  # the clock of files is coarse
    append(".new", text)
    Path("in/.new").rename(Path("in", name))


@pytest.mark.parametrize("workers", [1, 3])
def test_files_with_related_names_and_equal_first_rows_are_independent(workers):
    for name, ids in (("a.csv", "12"), ("a_north.csv", "11"), ("a_south.csv", "13")):
        append(name, "\n".join(["id", *ids, ""]))
    append("done/a.csv.gz", gzip.compress(b"id\n1\n4\n"))
    assert sorted(scheduled(workers).ids()) == [1, 1, 1, 1, 1, 2, 3, 4]


@pytest.mark.parametrize(("choice", "expected"), [("read", [1]), ("skip", [])])
def test_an_equal_file_with_a_related_name_is_left_to_the_user(choice, expected):
    append("a.csv", "id\n1\n")
    stream = scheduled()
    assert stream.ids() == [1]
    append("done/a.csv", "id\n1\n")
    with pytest.raises(InputError, match=r"has the content of a\.csv"):
        next_run(stream)
    assert next_run(stream, on_repeat=choice) == expected


@pytest.mark.parametrize(
    ("name", "original"),
    [
        ("a-2.csv", "kept"),
        ("a-2.csv", "grown"),
        ("a-2.csv", "long gone"),
        ("done/a.csv.gz", "kept"),
    ],
)
def test_a_related_file_that_shares_the_start_of_another_is_left_to_the_user(name, original):
    append("a.csv", "id\n1\n")
    stream = scheduled()
    assert stream.ids() == [1]
    if original == "long gone":
        Path("in/a.csv").rename("away.csv")
        assert next_run(stream) == []
    elif original == "grown":
        append("a.csv", "2\n3\n")
        assert next_run(stream) == [2, 3]
    content = b"id\n1\n2\n"
    append(name, gzip.compress(content) if name.endswith(".gz") else content)
    os.utime(f"in/{name}", (0, time.time() + 5))
    with pytest.raises(InputError, match=r"has the content of a\.csv"):
        next_run(stream)
    assert next_run(stream, on_repeat="read") == [1, 2]


def test_a_new_file_with_the_inode_of_a_deleted_one_is_no_continuation():
    append("a.csv", "id\n1\n")
    stream = scheduled()
    assert stream.ids() == [1]
    Path("in/a.csv").unlink()
    time.sleep(0.02)  # the clock of files is coarse
    append("b.csv", "id\n1\n2\n")
    if birth_ns("in/b.csv") is None:
        pytest.skip("the file system does not record when a file was created")
    for position in stream.positions.values():
        for version in position["done"].values():
            version[2] = Path("in/b.csv").stat().st_ino
    with pytest.raises(InputError, match=r"has the content of a\.csv"):
        next_run(stream)
    assert next_run(stream, on_repeat="read") == [1, 2]


def test_snapshots_are_read_whole_on_request_unless_they_continue_the_latest():
    stream = scheduled()
    for ids, expected in (("1", [1]), ("2", [2]), ("13", [1, 3]), ("13", [1, 3]), ("134", [4])):
        replace("a.csv", "\n".join(["id", *ids, ""]))
        assert next_run(stream, on_repeat="read") == expected


def test_a_log_is_compressed_a_rotation_later_while_its_successor_has_its_inode():
    job = Job(1)
    for number in range(0, 12, 3):
        append("app.jsonl", f'{{"id": {number}}}\n')
        job.catch_up()
        append("app.jsonl", f'{{"id": {number + 1}}}\n{{"id": {number + 2}}}\n')
        if number:
            packed = gzip.compress(Path("in/app.jsonl.1").read_bytes())
            append(f"app.jsonl.{number + 2}.gz", packed)
        shutil.copy("in/app.jsonl", "in/app.jsonl.1")
        Path("in/app.jsonl").write_text("")
        job.catch_up()
    assert job.committed == list(range(12))


def test_a_log_with_a_declared_format_is_followed_through_its_rotation():
    options = {"input_format": "json", "pattern": "*.log"}
    append("app.log", '{"id": 1}\n')
    stream = scheduled(**options)
    assert stream.ids() == [1]
    append("app.log", '{"id": 2}\n')
    shutil.copy("in/app.log", "in/app.log.1")
    Path("in/app.log").write_text('{"id": 3}\n')
    assert next_run(stream, **options) == [2, 3]


def test_compressed_copies_elsewhere_are_skipped_and_other_compressions_are_refused():
    Path("in/new").mkdir()
    append("new/a.csv", "id\n1\n")
    append("b.csv.gz", gzip.compress(b"id\n2\n"))
    stream = scheduled()
    assert sorted(stream.ids()) == [1, 2]
    append("done/a.csv.gz", gzip.compress(b"id\n1\n"))
    assert next_run(stream) == []
    append("b.csv.bz2", bz2.compress(b"id\n2\n"))
    with pytest.raises(InputError, match=r"has rows that were read from b\.csv\.gz"):
        next_run(stream)


def test_a_replacement_is_compared_by_its_columns_and_nested_fields():
    stream = scheduled()
    for number in (1, 2):
        replace("a.jsonl", json.dumps({"id": 0, "data": {"number": number}}) + "\n")
        assert next_run(stream) == [0]
    replace("b.csv", "id\n1\n")
    assert next_run(stream) == [1]
    replace("b.csv", "id,note\n1,x\n2,x\n")
    with pytest.raises(InputError, match="with other columns"):
        next_run(stream)
    Path("in/b.csv").rename("in/done/other.tmp")
    append("b-2.csv", "id,note\n3,x\n")
    assert next_run(stream) == [3]


def test_names_of_rotated_files_and_copies():
    for name in ("a.csv.1", "a.csv-20260114", "a.csv.2026-01-14_10"):
        assert (unrotated(name), unrotated(f"{name}.gz")) == ("a.csv", "a.csv.gz")
    for copy in ("x/a.csv.gz", "x/a.1.csv.zst", "x/a (1).csv", "x/old/a.csv", "y/z/x/a.csv.1"):
        assert "x/a.csv" in originals(copy)
    for other in ("x/a1.csv", "y/a.csv", "x/day=1/a.csv", "x/a.csv"):
        assert "x/a.csv" not in originals(other)
