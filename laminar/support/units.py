"""Numbers as people read them."""

from __future__ import annotations

from typing import Final

_UNITS: Final = ("KiB", "MiB", "GiB", "TiB")


def count(number: float) -> str:
    """``6,001,215``."""
    return f"{round(number):,}"


def size(number: float) -> str:
    """``512 bytes``, ``31.2 MiB``, ``1.4 GiB``."""
    if number < 1024:
        return f"{round(number)} bytes"
    for unit in _UNITS:
        number /= 1024
        if number < 1024 or unit == _UNITS[-1]:
            break
    return f"{number:,.1f} {unit}" if number < 100 else f"{number:,.0f} {unit}"


def rate(rows_per_second: float) -> str:
    """``2.1 M rows/s``, ``350 k rows/s``, ``12 rows/s``."""
    if rows_per_second >= 1e6:
        return f"{rows_per_second / 1e6:.1f} M rows/s"
    if rows_per_second >= 1e4:
        return f"{rows_per_second / 1e3:.0f} k rows/s"
    return f"{count(rows_per_second)} rows/s"


def duration(seconds: float) -> str:
    """``40 ms`` and ``2.9 s`` below a minute, ``1:04`` and ``2:00:07`` above."""
    if 0 < seconds < 0.095:
        return f"{max(1, round(1000 * seconds))} ms"
    if seconds < 60:
        return f"{seconds:.1f} s"
    minutes, rest = divmod(round(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    return f"{hours}:{minutes:02}:{rest:02}" if hours else f"{minutes}:{rest:02}"


def plural(number: int, noun: str) -> str:
    """``1 file``, ``16 files``."""
    return f"{count(number)} {noun}" + ("" if number == 1 else "s")
