"""The remedy for an optional dependency that is missing."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from contextlib import contextmanager

from laminar.errors import ConfigError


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
    wanted = [line.partition(";")[0].strip() for line in requirements if marker.search(line)]
    if not wanted:
        return f"pip install '.[{extra}]' in a clone of Laminar"
    return shlex.join(["pip", "install", *wanted])


def missing_extra(feature: str, extra: str, cause: ImportError) -> ConfigError:
    """The error to raise when ``feature`` cannot import a library of ``extra``."""
    return ConfigError(f"{_requirement(feature, extra)} ({cause})")


@contextmanager
def imports_of(extra: str) -> Iterator[None]:
    """Add the remedy to the error of a package's own imports.

    The error stays an ``ImportError``, which programs catch around an optional import.
    """
    try:
        yield
    except ModuleNotFoundError as error:
        error.add_note(_requirement("This", extra))
        raise


def _requirement(feature: str, extra: str) -> str:
    return f"{feature} requires the extra `{extra}`: {install_command(extra)}"
