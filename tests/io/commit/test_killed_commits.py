"""A run is killed at each step of its commit, and another run follows.

Invariant: a glob over the parent folder gives the old rows or the new rows, or has a marker. The
next run repairs that, and a table's folder then has no file that the table lacks.
"""

import os
import secrets
import shutil
from contextlib import ExitStack, nullcontext, suppress
from itertools import count

import deltalake
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.errors import OutputError
from laminar.io.commit import file_operations, folder_swap
from laminar.io.commit.hidden_folders import HiddenFolders, hide_files
from laminar.io.commit.output_folder import Staging, locked_parts
from laminar.io.naming import LOCK, STAGED
from laminar.io.target import File
from laminar.support.forks import Descriptor
from tests.iceberg_catalog import catalog
from tests.io.commit.committers import Delta, Iceberg, Steps, batch_commit
from tests.storage import moto_server

__all__ = ["catalog"]


class Killed(BaseException):
    pass


def begin(stack, out, ids, folder="", **options):
    """Stage one file for each id. Returns the output and the files."""
    run_id = secrets.token_hex(4)
    staging = stack.enter_context(Staging(out, run_id, **{"overwrite": False} | options))
    (staging.place / folder).mkdir(parents=True, exist_ok=True)
    names = [f"{folder}part-{number:05}-{run_id}.parquet" for number in range(len(ids))]
    for name, value in zip(names, ids, strict=True):
        pq.write_table(pa.table({"id": [value]}), staging.place / f"{name}{STAGED}")
    staging.save(b"manifest")
    return staging, [File(name, 0, 1, 1, "") for name in names]


def run(*arguments, **options):
    with ExitStack() as stack:
        staging, files = begin(stack, *arguments, **options)
        staging.publish(files)


def is_killed_at(step, *arguments, **options):
    """From that step on, the run changes no file. Its locks are released, as by its death."""
    steps = count()

    def stopping(function):
        def call(*call_arguments, **call_options):
            if next(steps) >= step:
                raise Killed
            return function(*call_arguments, **call_options)

        return call

    with pytest.MonkeyPatch.context() as patch, suppress(Killed):
        for name in ("rename", "link", "unlink", "rmdir", "mkdir"):
            patch.setattr(os, name, stopping(getattr(os, name)))
        patch.setattr(folder_swap, "exchange", stopping(folder_swap.exchange))
        run(*arguments, **options)
        return False
    return True


def visible(root):
    paths = list(root.rglob("*.parquet"))
    if any("unfinished" in path.name for path in paths):
        return None
    return sorted(pq.ParquetFile(path).read()["id"][0].as_py() for path in paths)


@pytest.fixture(autouse=True)
def no_syncs(monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)


@pytest.fixture
def without_exchange(monkeypatch):
    """As on NFS, and in the releases that did not exchange folders."""
    monkeypatch.setattr(folder_swap, "exchange", lambda *_: False)


PLACES = {"outer": ("lake", "day=1/"), "inner": ("lake/day=1", "")}


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["overwrite", "append"])
@pytest.mark.parametrize("killed", PLACES)
@pytest.mark.parametrize("following", PLACES)
@pytest.mark.parametrize("can_exchange", [True, False])
def test_the_next_run_repairs_a_folder(tmp_path, mode, killed, following, can_exchange, request):
    if not can_exchange:
        request.getfixturevalue("without_exchange")
    after = [3, 4] if mode == "overwrite" else [1, 2, 3, 4]
    for step in count():
        root = tmp_path / str(step)
        run(root / "lake/day=1", [1, 2])
        out, folder = PLACES[killed]
        if not is_killed_at(step, root / out, [3, 4], folder, **{mode: True}):
            break
        seen = visible(root)
        assert seen in ([1, 2], after, None), step
        out, folder = PLACES[following]
        run(root / out, [5], folder, append=True)
        allowed = [seen] if seen else [[1, 2], after]
        assert visible(root) in [[*ids, 5] for ids in allowed], step
    assert step > 10


@pytest.mark.slow
@pytest.mark.parametrize(
    ("folder", "mode", "can_exchange"),
    [
        ("y=1/d=1/", {}, True),
        ("y=1/d=1/", {"replace_partitions": True}, True),
        ("y=1/d=3/", {}, False),
        ("y=2/d=1/", {"replace_partitions": True}, False),
    ],
)
def test_other_partitions_stay_in_place_at_each_step(tmp_path, folder, mode, can_exchange, request):
    if not can_exchange:
        request.getfixturevalue("without_exchange")
    after = [2, 3] if mode and folder == "y=1/d=1/" else [1, 2, 3]
    for step in count():
        out = tmp_path / f"{step}/lake"
        run(out, [1], "y=1/d=1/")
        run(out, [2], "y=1/d=2/", append=True)
        untouched = {path: path.stat().st_ino for path in (out, *out.glob("*/d=2/**/*"))}
        is_killed = is_killed_at(step, out, [3], folder, append=True, **mode)
        assert {path: path.stat().st_ino for path in untouched} == untouched, step
        seen = visible(out)
        assert seen == after or (is_killed and seen == [1, 2]), step
        run(out, [4], "y=9/d=9/", append=True)
        assert (visible(out.parent), os.listdir(out.parent)) == ([*seen, 4], ["lake"]), step
        if not is_killed:
            break


@pytest.mark.parametrize("mode", ["overwrite", "append"])
def test_the_whole_output_exists_at_each_step(tmp_path, mode):
    for step in count():
        out = tmp_path / f"{step}/out"
        run(out, [1])
        is_killed = is_killed_at(step, out, [2], **{mode: True})
        after = [2] if mode == "overwrite" else [1, 2]
        assert visible(out) == after or (is_killed and visible(out) == [1]), step
        if not is_killed:
            break


def test_a_repair_on_another_machine_fences_a_run_before_its_exchange(tmp_path, monkeypatch):
    def repair_first(*folders):
        with monkeypatch.context() as patch:
            patch.setattr("laminar.io.commit.outputs.is_abandoned", lambda *_, **__: True)
            patch.setattr("laminar.io.commit.outputs.delete_output", hide_files)  # slow to finish
            patch.setattr(shutil, "rmtree", lambda _: None)
            HiddenFolders(out).recover(overwrites=False)
        return file_operations.exchange(*folders)

    run(out := tmp_path / "out", [1])
    monkeypatch.setattr(folder_swap, "exchange", repair_first)
    with pytest.raises(OutputError, match="cannot publish"):
        run(out, [2], append=True)
    assert visible(out) == [1]


@pytest.mark.parametrize("inner", ["", "day=1"])
def test_no_commit_begins_while_a_planner_reads_the_output(tmp_path, inner):
    run(tmp_path / "lake", [1], "day=1/")
    with locked_parts(tmp_path / "lake" / inner) as names:
        assert file_operations.is_locked(tmp_path / f".lake{LOCK}")
        assert [(tmp_path / "lake" / inner / name).exists() for name in names] == [True]
    with locked_parts(tmp_path / "missing/lake") as names:
        assert (names, os.listdir(tmp_path)) == ([], ["lake"])


@pytest.fixture
def moved_aside(tmp_path, without_exchange):
    """An output with the id 1, which a killed run has renamed."""
    out = tmp_path / "first/out"
    for step in count():
        shutil.rmtree(out.parent, ignore_errors=True)
        run(out, [1])
        assert is_killed_at(step, out, [2], append=True)
        if not out.exists():
            break
    return out


def test_empty_folders_do_not_displace_an_output(moved_aside):
    (moved_aside / "day=2").mkdir(parents=True)
    run(moved_aside / "day=2", [3])
    assert visible(moved_aside.parent) == [1, 3]


def test_an_append_does_not_choose_between_two_outputs(moved_aside, tmp_path):
    run(tmp_path / "backup", [7])
    (tmp_path / "backup").rename(moved_aside)
    with pytest.raises(OutputError, match="has been written since"):
        run(moved_aside, [3], append=True)
    run(moved_aside, [3], overwrite=True)
    assert visible(moved_aside.parent) == [3]


def test_a_killed_repair_is_repaired(moved_aside, tmp_path):
    for step in count():
        root = shutil.copytree(tmp_path / "first", tmp_path / str(step))
        if not is_killed_at(step, root / "out", [], append=True):
            break
        assert visible(root) in ([1], None), step
        run(root / "out", [3], append=True)
        assert (visible(root), os.listdir(root)) == ([1, 3], ["out"]), step


def test_success_discards_the_work_of_a_run_that_is_killed_later(tmp_path):
    out = tmp_path / "live/out"
    with ExitStack() as stack:
        begin(stack, out, [1], overwrite=True)
        run(out, [2], overwrite=True)
        shutil.copytree(out.parent, tmp_path / "killed")
    assert os.listdir(out.parent) == ["out"]
    with Staging(tmp_path / "killed/out", "0", overwrite=True, resume=True) as staging:
        assert not staging.resumed


@pytest.mark.slow
@pytest.mark.parametrize(
    "other", [{}, {"ids": [2.75]}, {"partitions": 3}, {"by": "value"}, {"hash": "spark"}], ids=str
)
def test_overlapping_first_appends_must_fit_each_other(tmp_path, other, monkeypatch):
    def append(ids=range(20), **options):
        rows = pa.table({"id": ids, "value": [0] * len(ids)})
        options = {"by": "id", "partitions": 2, "workers": 1} | options
        laminar.run_shuffle(rows, out=tmp_path / "out", append=True, **options)

    def publish_second(staging, *arguments):
        monkeypatch.setattr(Staging, "publish", publish)
        append()
        return publish(staging, *arguments)

    publish = Staging.publish
    monkeypatch.setattr(Staging, "publish", publish_second)
    with pytest.raises(OutputError, match="cannot append") if other else nullcontext():
        append(**other)
    ids = pq.read_table(tmp_path / "out")["id"].to_pylist()
    assert sorted(ids) == sorted([*range(20)] * (1 if other else 2))


@pytest.mark.parametrize(
    ("mode", "is_fixed"), [("overwrite", False), ("append", False), ("overwrite", True)]
)
def test_an_output_that_is_nested_during_the_commit_stays(tmp_path, mode, is_fixed, monkeypatch):
    def nest_first(*arguments):
        monkeypatch.setattr(Staging, "_replace_output", replace_output)
        run(tmp_path / "out/inner", [2])
        replace_output(*arguments)

    run(tmp_path / "out", [1])
    replace_output = Staging._replace_output
    monkeypatch.setattr(Staging, "_replace_output", nest_first)
    monkeypatch.setattr("laminar.io.commit.outputs.is_fixed", lambda _: is_fixed)
    with pytest.raises(OutputError, match="another writer has just added 'inner'"):
        run(tmp_path / "out", [3], **{mode: True})
    assert visible(tmp_path) == [1, 2]


def test_the_lock_file_of_another_user_is_locked_too(tmp_path, monkeypatch):
    def read_only(path, flags):
        if flags & os.O_RDWR:  # the tests may run as root
            raise PermissionError
        return Descriptor(path, flags)

    monkeypatch.setattr(file_operations, "Descriptor", read_only)
    with file_operations.file_lock(tmp_path / "lock"):
        assert file_operations.is_locked(tmp_path / "lock")


@pytest.fixture(scope="module")
def service():
    with moto_server.MotoServer() as server:
        yield server


@moto_server.missing
@pytest.mark.slow
@pytest.mark.parametrize("kind", [Delta, Iceberg])
@pytest.mark.parametrize("has_committed", [False, True])
def test_the_next_run_deletes_only_files_that_were_never_committed(
    kind, has_committed, request, service, tmp_path
):
    store = kind(request, Steps())
    store.new_target()
    batch_commit(store, [1], folder="out")()
    with pytest.MonkeyPatch.context() as patch:
        name = "_orphans_of" if has_committed else "_commit"
        patch.setattr(f"laminar.io.commit.table_commit.{name}", lambda *_: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            batch_commit(store, [2], folder="out")()
    batch_commit(store, [3], folder="out")()
    ids = [1, 2, 3] if has_committed else [1, 3]
    assert sorted(store.read()["id"].to_pylist()) == ids
    if kind is Delta:
        names = service.objects(f"{store.place.removeprefix('s3://lake/')}/out/")
    else:
        names = [path.name for path in tmp_path.glob("shop.*/out/**/*") if path.is_file()]
    assert len(set(names) - {"_IN_A_TABLE", "_SUCCESS"}) == len(ids)


@moto_server.missing
@pytest.mark.slow
def test_a_paused_run_cannot_commit_files_that_a_later_run_deletes(request, monkeypatch):
    store = Delta(request, Steps())
    store.new_target()
    store.append([1])
    commit = deltalake.DeltaTable.create_write_transaction

    def commit_late(*arguments, **options):
        monkeypatch.setattr(deltalake.DeltaTable, "create_write_transaction", commit)
        batch_commit(store, [3], folder="out")()
        commit(*arguments, **options)

    monkeypatch.setattr(deltalake.DeltaTable, "create_write_transaction", commit_late)
    with pytest.raises(OutputError, match=r"committed nothing.*has taken over"):
        batch_commit(store, [2], folder="out")()
    assert sorted(store.read()["id"].to_pylist()) == [1, 3]
