"""Earlier releases as contestants, unpacked from the git history."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from benchmarks.contest import Contestant, Sample, Trial
from benchmarks.errors import PeerMissing

PROJECT = Path(__file__).parents[1]
BASELINE = "d677ae3"
"""The last release without worker threads, wire compression and encryption."""
PREVIOUS = "Laminar 0.2.0"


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


def previous(trial: Callable[[Path], Sample], name: str = PREVIOUS) -> Contestant:
    """The baseline release; ``trial`` is given the folder that contains its package."""

    @contextmanager
    def start() -> Iterator[Trial]:
        with unpacked(BASELINE) as root:
            # Compiled as an installed package is, or the first trial would pay for it.
            compile_all = [sys.executable, "-m", "compileall", "-q", str(root)]
            subprocess.run(compile_all, check=True)
            yield partial(trial, root)

    return Contestant(name, start)
