"""Conversions between instants and wall-clock times, also in years for which Arrow has no rules."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any, Final
from zoneinfo import ZoneInfo

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.flow.operators.grouping import Ints, integers
from laminar.flow.operators.times import TICKS_PER_SECOND
from laminar.partition.gather import array_of

HOUR_US: Final = 3600 * 10**6
_RULES_US: Final = [
    int(datetime(year, 1, 1, tzinfo=UTC).timestamp()) * 10**6 for year in (2037, 9999)
]
_compute: Any = pc  # pyarrow's stubs lack most of its functions


def wall_clock(instants: Any) -> Any:
    """The local times of a timestamp array with a zone."""
    return _corrected(instants, _compute.local_timestamp(instants), instants.type.tz, to_local=True)


def in_zone(local: Any, zone: str) -> Any:
    """The inverse of :func:`wall_clock`. Raises ``ValueError`` for a time that clocks skip."""
    instants = _corrected(local, _compute.assume_timezone(local, zone), zone, to_local=False)
    if not wall_clock(instants).equals(local):
        raise ValueError(f"the local time does not exist in {zone}")
    return instants


def _corrected(given: Any, converted: Any, zone: str, *, to_local: bool) -> Any:
    ticks = TICKS_PER_SECOND[given.type.unit]
    # Only the seconds matter. Times beyond the rules are not corrected, so they may be clipped.
    before, after = (
        np.clip(integers(times) // ticks, -(10**12), 10**12) * 10**6 for times in (given, converted)
    )
    shifts = (by_rule(before, after, zone, to_local=to_local) - after) // 10**6 * ticks
    return _compute.add(converted, array_of(shifts).view(pa.duration(given.type.unit)))


def by_rule(times: Ints, converted: Ints, name: str, *, to_local: bool) -> Ints:
    """Correct ``converted`` from 2037 on, where Arrow's list of clock changes ends."""
    far = (times >= _RULES_US[0]) & (times < _RULES_US[1])
    if not far.any() or name[0] in "+-":
        return converted
    zone, step = ZoneInfo(name), HOUR_US // 4  # clocks change at a full quarter of an hour
    quarters, indices = np.unique(times[far] // step, return_inverse=True)
    shifts = []
    for quarter in quarters.tolist():
        time = datetime.fromtimestamp(quarter * step // 1_000_000, UTC)
        moved = time.astimezone(zone).replace(tzinfo=UTC) if to_local else time.replace(tzinfo=zone)
        shifts.append((moved - time) // timedelta(microseconds=1))
    converted = converted.copy()
    converted[far] = times[far] + np.array(shifts)[indices]
    return converted
