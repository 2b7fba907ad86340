"""Laminar's own files are private or open to a team, and results follow the umask."""

import errno
import os
import stat
from contextlib import closing
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar import flow
from laminar.batch.worker.environment import usable_spill_dirs
from laminar.cli.commands import metadata as metadata_command
from laminar.errors import StoreError
from laminar.io.commit.hidden_folders import HiddenFolders
from laminar.io.commit.output_folder import Staging
from laminar.io.naming import MANIFEST
from laminar.io.write.block_files import block_folder
from laminar.node.incarnation_file import IncarnationFile
from laminar.storage.local.disk import FolderDisk

ROWS = pa.table({"id": range(4), "p": [0, 1] * 2})
STRANGER = 65534
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="NOT TESTED: only root can change owners")


@pytest.fixture(params=[0o022, 0o002], ids=["022", "002"])
def umask(request, tmp_path, monkeypatch):
    previous = os.umask(request.param)
    (tmp_path / "work").mkdir()
    monkeypatch.chdir(tmp_path / "work")
    yield request.param
    os.umask(previous)


def mode(path):
    return stat.S_IMODE(os.stat(path).st_mode)


def folder(name, bits):
    os.makedirs(name)
    os.chmod(name, bits)
    return Path(name)


def reach(root, shift):
    """For each file below ``root``: the access that the group (3) or others (0) have to it."""
    access = {}
    for file in filter(Path.is_file, root.rglob("*")):
        parents = [root / parent for parent in file.relative_to(root).parents]
        can_enter = all(mode(parent) >> shift & 1 for parent in parents)
        access[file] = mode(file) >> shift & 6 if can_enter else 0
    return set(access.values())


def store(path):
    laminar.open_store(path).create("job/checkpoints/1", b"rows")
    yield


def stored_shuffle(path):
    laminar.write_shuffle("s", ROWS, store=path)
    yield


def replica(path):
    with closing(FolderDisk(path)) as disk:
        disk.replace("log", b"entries")
    yield


def staged_input(path):
    with block_folder(str(path)) as staged:
        Path(staged, "rows").touch()
        yield


OWN_FILES = pytest.mark.parametrize("write", [store, stored_shuffle, replica, staged_input])


@OWN_FILES
def test_a_new_folder_is_private_but_not_its_parent(write, umask):
    for _ in write(Path("parent/own")):
        assert (mode("parent"), mode("parent/own")) == (0o777 & ~umask, 0o700)


@OWN_FILES
@pytest.mark.parametrize("bits", [0o755, 0o1777, 0o750, 0o775, 0o2770, 0o2755, 0o777], ids=oct)
def test_an_existing_folder_keeps_its_mode_and_determines_access(write, bits, umask):
    root = folder("own", bits)
    group = 0 if bits in (0o755, 0o1777) else (bits & ~umask) >> 3 & 6
    for _ in write(root):
        assert mode(root) == bits
        if write is staged_input and group:  # Arrow creates its files, with the umask
            group = 6 & ~umask >> 3
        assert reach(root, 3) == {group}
        assert reach(root, 0) == {4 if bits == 0o777 else 0}


def test_other_own_files_are_private(umask):
    os.chmod(".", 0o755)
    usable_spill_dirs(["spill"], pytest.fail)
    IncarnationFile("incarnation").begin(1)
    metadata_command._save(folder("team", 0o2775) / "backup", b"metadata")
    assert [*map(mode, ["spill", "incarnation", "team/backup"])] == [0o700, 0o600, 0o600]


@pytest.mark.parametrize(
    ("bits", "name", "staged"),
    [
        (0o755, "out", 0o700),
        (0o1777, "out", 0o700),
        (0o755, "day=1", 0o777),  # readers of the parent list its hidden folders
        (0o2775, "out", 0o770),
    ],
)
@pytest.mark.parametrize("exists", [False, True])
def test_staging_is_private_unless_others_list_it(bits, name, staged, exists, umask):
    out = folder("lake", bits) / name
    if exists:
        folder(out, bits & stat.S_ISGID | 0o755)
        umask = 0o022
    with Staging(out, "0a1b2c3d", overwrite=False) as staging:
        staging.save(b"manifest")
        assert mode(staging.place) & 0o777 == staged & ~umask
        assert mode(staging.place / MANIFEST) & ~0o020 == (0o640 if bits == 0o2775 else 0o600)
        staging.publish()
    assert mode(out) & 0o777 == 0o777 & ~umask


def output(path):
    with Staging(path, "0a1b2c3d", overwrite=True):
        yield


def sink(path):
    yield flow.parquet(path)


@as_root
@pytest.mark.parametrize("write", [store, stored_shuffle, replica, staged_input, output, sink])
@pytest.mark.parametrize("is_link", [False, True])
def test_a_folder_that_a_stranger_has_planted_is_refused(write, is_link, tmp_path):
    planted, target = folder(tmp_path / "tmp", 0o1777) / "own", folder(tmp_path / "target", 0o777)
    planted.symlink_to(target) if is_link else target.rename(planted)
    os.lchown(planted, STRANGER, STRANGER)
    with pytest.raises(laminar.LaminarError, match="another user has created"):
        next(write(planted))
    assert not list(planted.iterdir())


@as_root
def test_the_folder_of_a_shuffle_is_not_adopted_from_a_stranger(tmp_path):
    shared = folder(tmp_path / "tmp", 0o1777)
    laminar.write_shuffle("s", ROWS, store=shared)
    os.chown(next(shared.iterdir()), STRANGER, STRANGER)
    with pytest.raises(StoreError, match="another user has created"):
        laminar.write_shuffle("s", ROWS, store=shared)


@as_root
def test_the_staging_folder_of_a_stranger_is_not_resumed(tmp_path):
    out = folder(tmp_path / "tmp", 0o1777) / "out"
    with Staging(out, "0a1b2c3d", overwrite=False, resume=True) as killed:
        killed.save(b"manifest")
    assert HiddenFolders(out).resumable(resume=True) == killed.place
    os.chown(killed.place, STRANGER, STRANGER)
    assert HiddenFolders(out).resumable(resume=True) is None


@as_root
def test_an_output_that_root_replaces_keeps_its_owner(tmp_path):
    out = folder(tmp_path / "out", 0o700)
    os.chown(out, STRANGER, STRANGER)
    with Staging(out, "0a1b2c3d", overwrite=True) as staging:
        staging.publish()
    assert (out.stat().st_uid, mode(out)) == (STRANGER, 0o700)


def test_an_output_is_replaced_where_its_owner_cannot_be_set(tmp_path, monkeypatch):
    def refuse(*_):
        raise OSError(errno.EINVAL, "the owner is not mapped")

    monkeypatch.setattr(os, "chown", refuse)
    out = folder(tmp_path / "out", 0o770)
    with Staging(out, "0a1b2c3d", overwrite=True) as staging:
        staging.publish()
    assert mode(out) == 0o770


@as_root
def test_the_folder_of_a_teammate_is_used(tmp_path):
    shared = folder(folder(tmp_path / "tmp", 0o1777) / "team", 0o2770)
    os.chown(shared, STRANGER, os.getegid())
    next(store(shared))
    assert reach(shared, 3) <= {4, 6}


@pytest.mark.slow
@pytest.mark.fresh_processes  # forks of the shared process would have its umask
def test_results_follow_the_umask(umask):
    Path("in.csv").write_text("id,p\n1,0\n2\n3,1\n")
    pq.write_table(ROWS, "in.parquet")
    own = {"workers": 1, "spill_dir": "spill"}
    options = {"partition_by": "p", "bad_rows": "results/bad/rows", "report": "results/report.html"}
    os.mkdir("results")
    laminar.run_shuffle("in.csv", by="id", out="results/a/shuffle", **options, **own)
    laminar.sql(
        "select p, count(*) as n from t group by p",
        {"t": ROWS},
        table="delta:results/b/delta",
        shuffle_store="shuffles",
        **own,
    )
    rows = flow.read(flow.files("in.parquet"))
    sinks = flow.parquet("results/c/stream"), flow.database("results/d/shop.db", "t")
    flow.run(flow.combine(*map(rows.write, sinks)), workers=1, store="results/c/state")
    for path in ("results/c/state", "spill", "shuffles"):
        assert mode(path) == 0o700
    for path in Path("results").rglob("*"):
        if "state" not in path.parts:
            assert mode(path) == (0o777 if path.is_dir() else 0o666) & ~umask, path


@pytest.mark.slow
@pytest.mark.parametrize("option", ["overwrite", "append"])
def test_an_output_keeps_the_modes_of_its_folders(option, tmp_path):
    out = folder(tmp_path / "out", 0o2750)
    folder(out / "p=0", 0o700)
    laminar.run_shuffle(ROWS, by="id", out=out, partition_by="p", workers=1, **{option: True})
    assert (mode(out), mode(out / "p=0") & 0o777) == (0o2750, 0o700)
    assert pq.read_table(out).num_rows == len(ROWS)
