"""Invariant: a run's staging folder is safe while it runs, and resumable once it is killed.

Both hold whichever process has the pid in the folder's name.
"""

import errno
import fcntl
import os
import subprocess
import sys
from contextlib import contextmanager

import pytest

from laminar.io.commit.output_folder import Staging
from laminar.io.naming import MANIFEST
from laminar.io.target import File

PART = "part-00000-00ff.parquet"
NO_SUCH_PID = 2**22 + 1

RUN = f"""
import os, pathlib, sys
from laminar.io.commit.output_folder import Staging

os.getpid = lambda: int(sys.argv[2])  # as in another pid namespace
with Staging(pathlib.Path(sys.argv[1]), "00ff", overwrite=False, append=True) as staging:
    (staging.place / {PART!r}).write_text("rows")
    staging.save(b"checkpoint")
    print(flush=True)
    sys.stdin.read()
    staging.publish()
"""

PIDS = {"ours": os.getpid, "another_process": os.getppid, "unused": lambda: NO_SUCH_PID}


@contextmanager
def running(out, pid):
    """A run with a checkpoint, which publishes at the end of the block."""
    command = [sys.executable, "-c", RUN, out, str(pid)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline()
        yield process


@pytest.mark.parametrize("pid", PIDS)
def test_a_killed_run_is_resumed(tmp_path, pid):
    out = tmp_path / "out"
    with running(out, PIDS[pid]()) as process:
        process.kill()
    with Staging(out, "12ab", overwrite=False, resume=True) as staging:
        assert staging.resumed
        assert staging.saved() == b"checkpoint"
        staging.publish([File(PART, 0, 1, 1, "")])
    assert (os.listdir(tmp_path), os.listdir(out)) == (["out"], [PART])


@pytest.mark.parametrize("pid", PIDS)
def test_a_running_job_keeps_its_folder(tmp_path, pid):
    out = tmp_path / "out"
    with running(out, PIDS[pid]()) as process:
        for resume in (False, True):
            with Staging(out, "12ab", overwrite=False, append=True, resume=resume) as staging:
                assert not staging.resumed
    assert process.returncode == 0
    assert os.listdir(out) == [PART]


@pytest.mark.parametrize("pid", PIDS)
def test_without_file_locks_the_pid_decides(tmp_path, monkeypatch, pid):
    def flock(*_):
        raise OSError(errno.ENOLCK, "No locks available")

    monkeypatch.setattr(fcntl, "flock", flock)
    left = tmp_path / f".out.laminar-staging-{PIDS[pid]()}-00ff"
    left.mkdir()
    (left / MANIFEST).touch()
    with Staging(tmp_path / "out", "12ab", overwrite=False, resume=True) as first:
        assert first.resumed is (pid != "another_process")
        with Staging(tmp_path / "out", "34cd", overwrite=False, resume=True) as second:
            assert not second.resumed
        assert first.place.exists()
