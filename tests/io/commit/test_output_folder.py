import os
import subprocess
import sys
import types
from pathlib import Path

import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq
import pytest

from laminar.errors import OutputError
from laminar.io.commit import folder_swap, outputs
from laminar.io.commit.file_operations import exchange
from laminar.io.commit.output_folder import Staging
from laminar.io.naming import MANIFEST, STAGED
from laminar.io.target import File

OLD = "part-00000-00ff.parquet"
NEW = "part-00000-12ab.parquet"


def listing(folder):
    return sorted(path.name for path in folder.iterdir())


def staged(out, *, overwrite=False, run_id="12ab", resume=False):
    return Staging(out, run_id, overwrite=overwrite, resume=resume)


def test_nothing_is_visible_before_publishing(tmp_path):
    out = tmp_path / "out"
    with staged(out) as staging:
        (staging.place / "part").write_text("x")
        assert not out.exists()
        assert all(name.startswith(".") for name in listing(tmp_path))
        staging.publish()
    assert listing(out) == ["part"]
    assert listing(tmp_path) == ["out"]


def test_an_unpublished_output_leaves_no_files(tmp_path):
    out = tmp_path / "a" / "b" / "out"
    with staged(out) as staging:
        (staging.place / "part").write_text("x")
    assert listing(tmp_path) == []


def test_an_existing_empty_folder_is_accepted(tmp_path):
    out = tmp_path / "out"
    out.mkdir()
    with staged(out) as staging:
        (staging.place / "part").write_text("x")
        staging.publish()
    assert listing(out) == ["part"]


@pytest.mark.parametrize("overwrite", [False, True])
def test_an_old_output_is_replaced_only_with_overwrite(tmp_path, overwrite):
    out = tmp_path / "out"
    out.mkdir()
    (out / OLD).write_text("x")
    if not overwrite:
        with pytest.raises(OutputError, match="not empty"), staged(out):
            pass
        assert listing(out) == [OLD]
        return
    with staged(out, overwrite=True) as staging:
        (staging.place / "new").write_text("x")
        assert listing(out) == [OLD]
        assert staging.publish() == ()
    assert listing(out) == ["new"]
    assert listing(tmp_path) == ["out"]


def test_a_concurrently_created_output_is_not_replaced(tmp_path):
    out = tmp_path / "out"
    with staged(out) as staging:
        out.mkdir()
        (out / "theirs").write_text("x")
        with pytest.raises(OutputError, match="not empty"):
            staging.publish()
    assert listing(out) == ["theirs"]
    assert listing(tmp_path) == ["out"]


@pytest.mark.parametrize("step", ["staging", "exchange", "move in"])
def test_a_failed_publish_restores_the_old_output(tmp_path, monkeypatch, step):
    out = tmp_path / "out"
    out.mkdir()
    (out / OLD).write_text("x")
    rename = os.rename

    def fail_to_move_in(source, target):
        if "staging" in str(source) and (step == "staging" or target == out):
            raise OSError(28, "No space left on device")
        rename(source, target)

    def fail_to_exchange(*_):
        if step == "exchange":
            raise OSError(28, "No space left on device")
        return False

    monkeypatch.setattr(folder_swap, "exchange", fail_to_exchange)
    monkeypatch.setattr(os, "rename", fail_to_move_in)
    with (
        pytest.raises(OutputError, match="No space left"),
        staged(out, overwrite=True) as staging,
    ):
        staging.publish()
    assert listing(out) == [OLD]
    assert listing(tmp_path) == ["out"]


def test_a_file_at_the_output_path_is_refused(tmp_path):
    out = tmp_path / "out"
    out.write_text("x")
    for overwrite in (False, True):
        with pytest.raises(OutputError, match="not a folder"), staged(out, overwrite=overwrite):
            pass
    with pytest.raises(OutputError, match="Not a directory"), staged(out / "below"):
        pass


def test_leftovers_of_dead_runs_are_removed_and_those_of_live_ones_are_not(tmp_path):
    dead = subprocess.Popen([sys.executable, "-c", ""])
    dead.wait()
    for pid in (dead.pid, os.getppid()):
        (tmp_path / f".out.laminar-staging-{pid}-00ff").mkdir()
    (tmp_path / f".out.laminar-old-{dead.pid}-77").mkdir()
    with staged(tmp_path / "out"):
        pass
    assert set(listing(tmp_path)) == {
        f".out.laminar-staging-{os.getppid()}-00ff",
        f".out.laminar-old-{dead.pid}-77",
    }


def test_a_link_is_followed(tmp_path):
    real = tmp_path / "real"
    real.mkdir()
    (tmp_path / "link").symlink_to(real)
    with staged(Path(tmp_path / "link")) as staging:
        (staging.place / "part").write_text("x")
        staging.publish()
    assert (tmp_path / "link").is_symlink()
    assert listing(real) == ["part"]


@pytest.mark.parametrize(
    "foreign",
    [
        "precious.txt",
        "part-00000.parquet",
        "part-00000-3fa9-c000.snappy.parquet",
        "_SUCCESS",
        ".hidden",
    ],
)
def test_foreign_files_are_never_replaced(tmp_path, foreign):
    out = tmp_path / "out"
    out.mkdir()
    for name in (OLD, foreign):
        (out / name).write_text("x")
    with (
        pytest.raises(OutputError, match=r"cannot replace .*: it holds '" + foreign),
        staged(out, overwrite=True),
    ):
        pass
    assert set(listing(out)) == {OLD, foreign}


def test_folders_and_links_named_like_parts_are_never_replaced(tmp_path):
    for make in (Path.mkdir, lambda path: path.symlink_to(tmp_path)):
        out = tmp_path / make.__name__
        out.mkdir()
        make(out / OLD)
        with pytest.raises(OutputError, match="cannot replace"), staged(out, overwrite=True):
            pass


@pytest.mark.parametrize("mode", ["overwrite", "append"])
def test_files_that_are_added_just_before_the_exchange_stay(tmp_path, monkeypatch, mode):
    def write_first(*folders):
        for name in ("theirs", "part-00000-77.parquet"):
            (out / name).write_text("x")
        return exchange(*folders)

    out = tmp_path / "out"
    out.mkdir()
    (out / OLD).write_text("x")
    with Staging(out, "12ab", **{"overwrite": False, mode: True}) as staging:
        (staging.place / NEW).write_text("x")
        monkeypatch.setattr(folder_swap, "exchange", write_first)
        assert staging.publish() == ()
    kept = {OLD, "part-00000-77.parquet"} if mode == "append" else set()
    assert set(listing(out)) == {NEW, "theirs", *kept}
    assert listing(tmp_path) == ["out"]


@pytest.mark.parametrize("place", [".", "here", "/"])
def test_the_current_folder_and_its_parents_are_refused_as_output(tmp_path, monkeypatch, place):
    (tmp_path / "here" / "below").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "here")
    with (
        pytest.raises(OutputError, match="is or contains the current folder"),
        staged(tmp_path / place, overwrite=True),
    ):
        pass
    assert listing(tmp_path / "here") == ["below"]
    monkeypatch.chdir(tmp_path / "here" / "below")
    with staged(Path("../../out")):
        pass


def test_an_undeletable_old_output_is_refused_at_the_start(tmp_path, monkeypatch):
    out = tmp_path / "out"
    out.mkdir()
    (out / OLD).write_text("x")
    access = os.access
    monkeypatch.setattr(os, "access", lambda path, mode: path != out and access(path, mode))
    with pytest.raises(OutputError, match="no permission"), staged(out, overwrite=True):
        pass
    mounted = types.SimpleNamespace(f_flag=os.ST_RDONLY)
    monkeypatch.setattr(os, "statvfs", lambda path: mounted)
    with pytest.raises(OutputError, match="is mounted read-only"), staged(out, overwrite=True):
        pass
    assert listing(tmp_path) == ["out"]


@pytest.fixture
def mount_point(tmp_path, monkeypatch):
    """An output folder that cannot be renamed, like a mount point."""
    out = tmp_path / "out"
    out.mkdir()
    rename = os.rename

    def refuse_out(source, target):
        if out in (Path(source), Path(target)):
            raise OSError(16, "Device or resource busy")
        rename(source, target)

    monkeypatch.setattr(os, "rename", refuse_out)
    monkeypatch.setattr(outputs, "_is_mount_point", lambda folder: folder == out)
    return out


@pytest.mark.parametrize("overwrite", [False, True])
def test_a_mount_point_is_published_in_place(mount_point, tmp_path, overwrite):
    if overwrite:
        (mount_point / OLD).write_text("x")
        (mount_point / f".laminar-old-{os.getpid()}-77").mkdir()
        (mount_point / f".laminar-old-{os.getpid()}-77" / OLD).write_text("x")
    kept = listing(mount_point)
    with staged(mount_point, overwrite=overwrite) as staging:
        (staging.place / NEW).write_text("x")
        assert listing(tmp_path) == ["out"]
        assert listing(mount_point) == sorted([staging.place.name, *kept])
        assert staging.publish() == ()
    assert listing(mount_point) == [NEW]
    assert listing(tmp_path) == ["out"]


def test_a_failed_run_leaves_a_mount_point_unchanged(mount_point):
    (mount_point / OLD).write_text("x")
    with staged(mount_point, overwrite=True) as staging:
        (staging.place / NEW).write_text("x")
    assert listing(mount_point) == [OLD]


def test_leftovers_of_dead_runs_in_a_mount_point_are_removed(mount_point):
    dead = subprocess.Popen([sys.executable, "-c", ""])
    dead.wait()
    for pid in (dead.pid, os.getpid(), os.getppid()):  # our pid: from an earlier container
        (mount_point / f".laminar-staging-{pid}-00ff").mkdir()
    with staged(mount_point) as staging:
        (staging.place / NEW).write_text("x")
        staging.publish()
    assert listing(mount_point) == [f".laminar-staging-{os.getppid()}-00ff", NEW]


def fail_rename_to(monkeypatch, name, error):
    rename = os.rename

    def stop(source, target):
        if Path(target).name == name:
            raise error
        rename(source, target)

    monkeypatch.setattr(os, "rename", stop)


def test_a_failed_in_place_publish_is_rolled_back(mount_point, monkeypatch):
    (mount_point / OLD).write_text("x")
    fail_rename_to(monkeypatch, "part-00001-12ab.parquet", OSError(5, "Input/output error"))
    with staged(mount_point, overwrite=True) as staging:
        for number in range(3):
            (staging.place / f"part-{number:05}-12ab.parquet").write_text("x")
        with pytest.raises(OutputError, match="Input/output error"):
            staging.publish()
    assert listing(mount_point) == [OLD]


def test_a_killed_in_place_publish_leaves_an_unreadable_output(mount_point, monkeypatch):
    class Killed(BaseException):
        pass

    table = pa.table({"x": [1]})
    (mount_point / OLD).write_text("x")
    staging = staged(mount_point, overwrite=True).__enter__()
    for number in range(2):
        pq.write_table(table, staging.place / f"part-{number:05}-12ab.parquet")
    with monkeypatch.context() as patch:
        fail_rename_to(patch, "part-00001-12ab.parquet", Killed())
        with pytest.raises(Killed):
            staging.publish()
    assert [name for name in listing(mount_point) if not name.startswith(".")] == [
        NEW,
        "part-unfinished.parquet",
    ]
    with pytest.raises(pa.ArrowInvalid, match="part-unfinished"):
        ds.dataset(mount_point).to_table()
    with pytest.raises(OutputError, match="incomplete output of a killed run"), staged(mount_point):
        pass
    with staged(mount_point, overwrite=True, run_id="34cd") as staging:
        (staging.place / "part-00000-34cd.parquet").write_text("x")
        staging.publish()
    assert listing(mount_point) == ["part-00000-34cd.parquet"]


@pytest.mark.parametrize("place", ["beside", "inside"])
def test_a_stopped_run_keeps_its_finished_files(request, place):
    out = request.getfixturevalue("tmp_path") / "out"
    if place == "inside":
        request.getfixturevalue("mount_point")
    with staged(out) as staging:
        (staging.place / NEW).write_text("x")
        (staging.place / MANIFEST).write_text("x")
        left = staging.place
    assert listing(left) == [MANIFEST, NEW]
    with staged(out, run_id="34cd", resume=True) as staging:
        assert staging.resumed
        assert not left.exists()
        assert listing(staging.place) == [MANIFEST, NEW + STAGED]
        (staging.place / "part-00001-34cd.parquet").write_text("x")
        staging.publish([File(NEW, 0, 1, 1, "")])
    assert listing(out) == [NEW, "part-00001-34cd.parquet"]


def test_overwrite_discards_the_checkpoint_of_a_stopped_run(tmp_path):
    for run_id in ("12ab", "34cd"):
        with staged(tmp_path / "out", overwrite=True, run_id=run_id) as staging:
            assert not staging.resumed
            assert listing(staging.place) == []
            (staging.place / MANIFEST).write_text("x")
    assert len(listing(tmp_path)) == 1


def test_a_folder_is_fixed_if_its_parent_is_not_writable(tmp_path, monkeypatch):
    assert not outputs.is_fixed(tmp_path)
    monkeypatch.setattr(os, "access", lambda path, mode: path != tmp_path.parent)
    assert outputs.is_fixed(tmp_path)


@pytest.mark.skipif(sys.platform != "linux", reason="where this is a mount point")
def test_mount_points_are_detected():
    assert outputs.is_fixed(Path("/proc"))


def test_two_runs_of_one_process_append_concurrently(tmp_path):
    out = tmp_path / "out"
    with (
        Staging(out, "00ff", overwrite=False, append=True) as first,
        Staging(out, "12ab", overwrite=False, append=True) as second,
    ):
        for staging, name in ((first, OLD), (second, NEW)):
            assert staging.place.exists()
            (staging.place / name).write_text("x")
            staging.publish()
    assert listing(out) == [OLD, NEW]


def test_an_append_restores_the_output_that_a_killed_run_had_moved_aside(tmp_path, monkeypatch):
    out = tmp_path / "out"
    out.mkdir()
    (out / OLD).write_text("x")
    killed = Staging(out, "34cd", overwrite=False, append=True).__enter__()
    with monkeypatch.context() as patch:
        patch.setattr(folder_swap, "exchange", lambda *_: False)
        fail_rename_to(patch, "out", KeyboardInterrupt())
        with pytest.raises(KeyboardInterrupt):
            killed.publish()
    with Staging(out, "12ab", overwrite=False, append=True) as staging:
        (staging.place / NEW).write_text("x")
        staging.publish()
    assert listing(out) == [OLD, NEW]
    assert listing(tmp_path) == ["out"]


def test_an_output_that_lost_a_staged_file_is_not_published(tmp_path):
    with staged(tmp_path / "out") as staging, pytest.raises(OutputError, match="was deleted"):
        staging.publish([File(NEW, 0, 1, 1, "")])
    assert listing(tmp_path) == []
