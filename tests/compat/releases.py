"""Earlier releases, unpacked from the git history and run in a subprocess.

::

    old = release("964ac68")
    old.run("-c", "import laminar; print(laminar.__version__)")
    subprocess.Popen([*old.laminar, "node", "--id", "a"], env=old.environment)
"""

import atexit
import os
import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import pytest

RELEASES = ("5d7eed5", "964ac68", "d677ae3", "88005f8", "ce2ebc5", "6048c75", "5e09574", "778960c8")
CHECKPOINTING_RELEASES = RELEASES[1:]
"""The releases that have checkpoints, resumable shuffles and cluster metadata."""
MERGING_RELEASES = RELEASES[5:]
"""The releases that merge retained output, and resume ``map_partitions``."""
SEEDING_RELEASES = RELEASES[6:]
"""The releases that have random shuffles, ``map_batches``, pending records and sink receipts."""
STAGING_RELEASES = RELEASES[7:]
"""The releases that have staged sinks, stored output, and earlier versions of watched files."""
PROJECT = Path(__file__).parents[2]
PREVIOUS_RELEASE = "778960c8"


@dataclass(frozen=True)
class Release:
    root: Path
    """Contains ``laminar/``, ``examples/``, ``docs/`` and ``README.md``."""

    python = (sys.executable,)
    laminar = (sys.executable, "-m", "laminar.cli")

    @property
    def environment(self):
        """Makes a process and its children import the release, in any working directory."""
        return os.environ | {"PYTHONPATH": str(self.root), "PYTHONSAFEPATH": "1"}

    def run(self, *arguments, **options):
        """Run Python with ``arguments``, require success and return its standard output."""
        done = subprocess.run(
            [*self.python, *map(str, arguments)],
            env=self.environment,
            capture_output=True,
            text=True,
            check=False,
            **options,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout


def git(commit, *arguments):
    """The output of a git command; skip the test if the history does not have ``commit``."""
    probe = ["git", "-C", PROJECT, "cat-file", "-e", f"{commit}^{{commit}}"]
    if not shutil.which("git") or subprocess.call(probe, stderr=subprocess.DEVNULL):
        reason = f"NOT TESTED without release {commit}: use a git clone with the full history"
        pytest.skip(reason, allow_module_level=True)
    return subprocess.check_output(["git", "-C", PROJECT, *arguments])


@cache
def release(commit):
    """Unpack ``commit`` once per process."""
    archive = git(commit, "archive", commit, "laminar", "examples", "docs", "README.md")
    root = Path(tempfile.mkdtemp(prefix=f"laminar-{commit}-"))
    atexit.register(shutil.rmtree, root)
    subprocess.run(["tar", "-x", "-C", root], input=archive, check=True)
    return Release(root)
