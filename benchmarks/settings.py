"""The settings from the command line."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class Settings:
    """The options of a benchmark run."""

    cache: Path
    """Where generated input is kept from one run to the next."""
    scratch: Path
    """Where outputs and logs go; everything in it may be deleted."""
    repeats: int
    quick: bool
    """Use small inputs, as a smoke test."""

    @property
    def logs(self) -> Path:
        """Where the children's output goes."""
        return self.scratch / "logs"
