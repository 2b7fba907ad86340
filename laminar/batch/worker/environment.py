"""The set-up and folder checks that batch workers share with those of ``laminar shuffle``."""

from __future__ import annotations

import logging
import os
import platform
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryFile

import pyarrow as pa

from laminar.errors import OutputError, SpillError
from laminar.hosting.host import raise_file_limit
from laminar.support.access import make_own_folder
from laminar.support.option_names import spell

FRAME_BYTES_MAX = 2**31 - 1
"""The maximum frame size. A row must fit in one frame, and can be as large as Arrow allows."""

HEAP_BLOCK_BYTES = 8 << 20
"""A worker allocates and frees a block of this size when it starts.

glibc then reuses smaller blocks instead of unmapping them: see M_MMAP_THRESHOLD in mallopt(3). That
saves the page faults of numpy's temporary arrays.
"""


def set_up_process() -> None:
    """Configure the threads, the open files, the heap and the logs of a worker process."""
    pa.set_cpu_count(1)
    pa.set_io_thread_count(2)
    raise_file_limit()
    bytes(HEAP_BLOCK_BYTES)
    # The driver shows this process's logs, and reports lost workers and failing links itself.
    logging.getLogger("laminar").setLevel(logging.ERROR)


def check_shared(folder: Path) -> None:
    """Raise :class:`~laminar.errors.OutputError` unless this machine has the job's output folder.

    The driver has just created ``folder`` under a unique name, so a worker that finds the folder
    shares its file system.
    """
    if not os.access(folder, os.W_OK):
        # Name a folder that the user knows, not a hidden staging folder.
        visible_parent = next(path for path in folder.parents if not path.name.startswith("."))
        raise OutputError(
            f"the worker on {platform.node()} cannot write to {visible_parent}: workers on several "
            "machines require a shared output folder"
        )


def usable_spill_dirs(folders: Sequence[str], warn: Callable[[str], object]) -> list[Path]:
    """Return the user's ``folders`` that can hold a file, after creating the missing ones.

    The list is rotated by the process id, to spread the files of code that uses only the first
    folder. Raises :class:`~laminar.errors.SpillError` if there are folders, but none is usable.
    """
    usable = []
    failures = []
    for folder in map(Path, folders):
        try:
            with suppress(FileExistsError):  # for a file, the next line has the clearer error
                make_own_folder(folder)
            TemporaryFile(dir=folder).close()
        except OSError as error:
            failures.append(f"{folder}: {error.strerror or error}")
        else:
            usable.append(folder)
    if failures:
        message = f"{platform.node()} cannot spill to {'; nor to '.join(failures)}"
        if not usable:
            raise SpillError(
                f"{message}; pass a {spell('--spill-dir')} that every worker can write to"
            )
        warn(f"warning: {message}; it uses the other folders of {spell('--spill-dir')}")
    first = os.getpid() % max(1, len(usable))
    return usable[first:] + usable[:first]
