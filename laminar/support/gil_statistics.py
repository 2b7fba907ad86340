"""A snapshot of the waits for the GIL, which :mod:`laminar.support.gil` measures. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

DEFAULT_INTERVAL_S: Final = 0.005
"""Python's switch interval."""


@dataclass(frozen=True, slots=True)
class GilStatistics:
    """The waits for the GIL that were found during transfers, by all nodes of this process."""

    checks: int = 0
    """How often a transfer has released the GIL to measure the wait."""
    waits: int = 0
    """The checks that waited at least a millisecond for another thread."""
    recent_wait_s: float = 0.0
    """The longest wait of the last minute; 0 if there was none."""
    switch_interval_s: float = DEFAULT_INTERVAL_S
    """The current value of ``sys.getswitchinterval()``."""
