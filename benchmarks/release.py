"""Runs Laminar from this project, or from a commit that is unpacked from the git history."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from benchmarks.errors import PeerMissing

PROJECT = Path(__file__).parents[1]


@contextmanager
def unpacked(commit: str) -> Iterator[Path]:
    """A temporary folder with the package at ``commit``. Raises :class:`PeerMissing`."""
    try:
        archive = subprocess.check_output(["git", "archive", commit, "laminar"], cwd=PROJECT)
    except (OSError, subprocess.CalledProcessError) as error:
        raise PeerMissing(f"release {commit} requires a full git clone") from error
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
        yield Path(folder)


def importing(*folders: Path) -> list[str]:
    """A command prefix that makes Python and its children import from ``folders`` first."""
    path = ":".join(map(str, (*folders, PROJECT)))
    return ["env", f"PYTHONPATH={path}", "PYTHONSAFEPATH=1"]


def command(*folders: Path) -> list[str]:
    """The command ``laminar``, imported from ``folders`` first."""
    return [*importing(*folders), sys.executable, "-m", "laminar.cli"]
