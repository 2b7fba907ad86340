"""Picks a deterministic sample of files or splits, for checks that cannot afford to read all."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import TypeVar

T = TypeVar("T")


def evenly_spaced(items: Sequence[T], count_max: int) -> Sequence[T]:
    """At most ``count_max`` of ``items`` at equal distances, starting with the first."""
    step = max(1, math.ceil(len(items) / count_max))
    return items[::step]
