"""Prepares a worker to run the user's functions as the driver would.

Every worker gets the driver's ``sys.path`` and log levels. It also gets the user's modules that it
could not import by itself.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from dataclasses import dataclass

from laminar.batch.worker.without_pandas import reveal_pandas
from laminar.hosting.user_modules import install_modules, pack_modules
from laminar.hosting.worker_output import log_levels, set_log_levels


@dataclass(frozen=True, slots=True)
class UserCode:
    """The driver's module search path and log levels."""

    path: tuple[str, ...]
    modules: str
    """The user's modules, as :func:`~laminar.hosting.user_modules.pack_modules` returns them."""
    log_levels: Mapping[str, int]

    @classmethod
    def of_this_process(cls, *, is_remote: bool) -> UserCode:
        """Capture the driver's current environment."""
        path = tuple(map(str, sys.path))
        modules = pack_modules(is_remote=is_remote)
        return cls(path, modules, log_levels())

    def install(self) -> None:
        """Apply the driver's environment to this worker process."""
        install_modules(self.modules)
        set_log_levels(self.log_levels)
        sys.path[:] = dict.fromkeys([*self.path, *sys.path])  # without duplicates
        reveal_pandas()
