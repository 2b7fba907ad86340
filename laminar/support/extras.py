"""The remedy for an optional dependency that is missing."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from contextlib import contextmanager


def install_command(extra: str) -> str:
    """A command that installs the requirements of ``extra``.

    It names them, and not Laminar: no index has Laminar, and its wheel or clone may be gone.
    """
    from importlib import metadata

    try:
        requirements = metadata.requires("laminar-fabric") or []
    except metadata.PackageNotFoundError:
        requirements = []
    marker = re.compile(rf"""extra == ['"]{re.escape(extra)}['"]""")
    wanted = [it.partition(";")[0].strip() for it in requirements if marker.search(it)]
    if not wanted:
        return f"pip install '.[{extra}]' in a clone of Laminar"
    return shlex.join(["pip", "install", *wanted])


@contextmanager
def imports_of(extra: str) -> Iterator[None]:
    """Add the remedy to the error of an import that needs ``extra``."""
    try:
        yield
    except ModuleNotFoundError as error:
        error.add_note(f"This requires the extra `{extra}`: {install_command(extra)}")
        raise
