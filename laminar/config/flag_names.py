"""Rewords an error for a caller in Python.

The checks that commands and functions share name an option by its flag, as do the workers, which do
not know who has started their job.
"""

from __future__ import annotations

import re
from contextvars import ContextVar
from typing import Final

from laminar.errors import FunctionError, LaminarError

keeps_flags: Final = ContextVar("keeps_flags", default=False)
"""Set by a command, whose errors name flags even if it calls a public function."""

_SAME_NAME: Final = """
    advertise append bad-rows by compression dashboard folder-types hash input-format interface
    json-types on out overwrite partition-by partitions ports replace-partitions replace-rows report
    resume row-group-rows scheduler seed select shuffle-store sort-by spill-dir split-hot-keys table
    threads union-by-name where wire-compression workers
"""
_ARGUMENTS: Final = {
    **{f"--{flag}": flag.replace("-", "_") for flag in _SAME_NAME.split()},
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
_FLAG: Final = r"""(?<!\w)'[^']*'|"[^"]*"|(?<![\w/=.-])--[a-z]+(?:-[a-z]+)*(?![\w/-])"""
"""A flag that is not a part of a path; or quoted text, which is the user's and stays as it is."""


def reword_for_python(error: LaminarError, module: str) -> None:
    """Replace the flags in the message of ``error`` by the arguments that ``module`` has."""
    if keeps_flags.get() or isinstance(error, FunctionError):  # that quotes the user's own error
        return
    arguments = _ARGUMENTS | ({"--select": "columns"} if module.startswith("laminar.flow") else {})

    def argument(found: re.Match[str]) -> str:
        flag = found[0]
        if flag in arguments:
            return f"`{arguments[flag]}`"
        if flag.startswith("--csv-"):
            return f"`CsvOptions.{flag.removeprefix('--csv-').replace('-', '_')}`"
        return flag

    if error.args and isinstance(error.args[0], str):
        message = re.sub(r" \(--(input|shuffle-store)\)", "", error.args[0])  # after their names
        message = message.replace("columns, separated by commas", "columns")
        message = re.sub(r"--(on|hash) (ray|dask|kubernetes|spark|iceberg)\b", r'\1="\2"', message)
        error.args = (re.sub(_FLAG, argument, message), *error.args[1:])
