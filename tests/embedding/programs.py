"""Runs a program in a new interpreter, for what would disturb the tests' own process."""

import os
import subprocess
import sys
from pathlib import Path

from laminar.hosting.local import environment

ROOT = str(Path(__file__).parents[2])


def run_program(source, folder, *arguments, timeout_s=90):
    """Run ``source`` in ``folder``. Its temporary files are in ``folder / "tmp"``."""
    (folder / "tmp").mkdir(exist_ok=True)
    (folder / "program.py").write_text(source)
    variables = environment() | {"TMPDIR": str(folder / "tmp")}
    variables["PYTHONPATH"] += os.pathsep + ROOT
    return subprocess.run(
        [sys.executable, "program.py", *arguments],
        cwd=folder,
        env=variables,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=timeout_s,
        check=False,
    )


def output_of(source, folder, *arguments):
    """The lines that a program prints. It must succeed without a word on standard error."""
    ended = run_program(source, folder, *arguments)
    assert (ended.returncode, ended.stderr) == (0, ""), ended.stdout + ended.stderr
    return ended.stdout.splitlines()


FORKING = '''
import gc, os, signal, sys, warnings
import pyarrow as pa
import laminar

warnings.filterwarnings("ignore", ".*fork", DeprecationWarning)
ROWS = pa.table({"k": range(1000)})


def fork():
    """In the parent, wait for the child, which must succeed, and return False."""
    if pid := os.fork():
        assert os.waitpid(pid, 0)[1] == 0
        return False
    signal.alarm(60)
    return True


def assert_refused(**calls):
    for name, call in calls.items():
        try:
            call()
        except laminar.ClosedError as error:
            assert "belongs to the parent process" in str(error), (name, error)
            assert "create another one" in str(error)
        else:
            raise AssertionError(f"{name} was not refused")
'''
"""The start of a program that forks."""
