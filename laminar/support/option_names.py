"""Names an option in a message as its user has written it: as a flag, or as an argument."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

VARIABLE: Final = "_LAMINAR_FLAGS"
"""Not empty under a command. It is in the environment, so that workers inherit it."""

_ARGUMENTS: Final = {
    "--capacity-timeout": "capacity_timeout_s",
    "--csv-null": "CsvOptions.nulls",
    "--csv-skip": "CsvOptions.skip_lines",
    "--dashboard-listen": "dashboard",
    "--file-size": "file_bytes",
    "--format": "output_format",
    "--input": "inputs",
    "--memory-limit": "memory_limit_bytes",
    "--no-csv-trim": "CsvOptions.trim=False",
    "--no-encryption": "encryption=False",
    "--replace-only": "replace_partitions",
    "--resume-name": "resume",
    "--save-every": "save_every_s",
}
"""The arguments that are not named after their flags."""


def spell(flag: str, value: str | None = None) -> str:
    """``--sort-by`` under a command, and `` `sort_by` `` in Python; with ``value``, if given."""
    if os.environ.get(VARIABLE):
        return flag if value is None else f"{flag} {value}"
    name = flag.replace("--csv-", "CsvOptions.").removeprefix("--").replace("-", "_")
    name = _ARGUMENTS.get(flag, name)
    return f"`{name}`" if value is None else f'{name}="{value}"'


def spell_select() -> str:
    """:func:`spell` of ``--select`` in the readers, which batch jobs share with streams."""
    return "--select" if os.environ.get(VARIABLE) else "`select` (in a stream, `columns`)"


@contextmanager
def spelling(*, as_flags: bool) -> Iterator[None]:
    """Choose the names within the block, for this process and the workers that it starts."""
    before = os.environ.get(VARIABLE, "")
    os.environ[VARIABLE] = "1" if as_flags else ""
    try:
        yield
    finally:
        os.environ[VARIABLE] = before
