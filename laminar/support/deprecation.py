"""Deprecation warnings, attributed to the user's code."""

from __future__ import annotations

import sys
import warnings
from types import FrameType
from typing import Final

_INTERNAL: Final = frozenset({"laminar", "importlib", "contextlib", "dataclasses"})


def deprecated(name: str, advice: str) -> None:
    """Warn that ``name`` is deprecated; ``advice`` names the replacement.

    Python's default filters hide a warning that is attributed to a library, so it is attributed to
    the first caller outside Laminar.
    """
    level = 1
    frame: FrameType | None = sys._getframe()
    while frame and frame.f_globals.get("__name__", "").partition(".")[0] in _INTERNAL:
        # warnings.warn does not count the frames of the import machinery.
        level += "importlib._bootstrap" not in frame.f_code.co_filename
        frame = frame.f_back
    warnings.warn(f"{name} is deprecated: {advice}", DeprecationWarning, stacklevel=level)
