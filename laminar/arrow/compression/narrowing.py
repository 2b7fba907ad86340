"""Narrowing: stores integers in as many bytes as the range of their values needs.

This is frame-of-reference coding, of the values or of their differences, with the result split into
byte planes. All arithmetic wraps around, so it is exact for any bit pattern.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

Integers: TypeAlias = NDArray[np.signedinteger[Any]]
Bytes: TypeAlias = NDArray[np.uint8]

SIGNED: Final = {width: np.dtype(f"<i{width}") for width in (2, 4, 8)}
_UNSIGNED: Final = {width: np.dtype(f"<u{width}") for width in (1, 2, 4, 8)}
_HOLDS: Final = (1, 1, 2, 4, 4, 8, 8, 8, 8)
"""By number of planes, the width of the smallest machine integer that holds them."""

_SAMPLE: Final = 16
"""Leading values that decide whether differences are worth computing."""


class Narrowing(NamedTuple):
    """How a sequence of integers is stored."""

    planes: int
    """Bytes per stored value. All first bytes come first, then all second bytes, and so on."""
    delta: bool
    """Whether each value but the first is stored as the difference from its predecessor."""
    base: int
    """The minimum, which is subtracted from what is stored."""
    first: int
    """The first value, with ``delta``."""

    def stored_bytes(self, count: int) -> int:
        """The size of the planes of ``count`` integers."""
        return self.planes * (count - self.delta)


def narrow(values: Integers) -> tuple[Narrowing, Bytes]:
    """The narrowing of at least two ``values``, and their planes."""
    low, span = _range(values)
    delta, first = False, 0
    head = values[:_SAMPLE].tolist()
    if span > 255 and (max(head) - min(head)) * 4 < span:
        steps = values[1:] - values[:-1]
        step_low, step_span = _range(steps)
        if step_span * 4 < span:
            values, low, span, delta, first = steps, step_low, step_span, True, head[0]
    planes = (span.bit_length() + 7) // 8
    width = _HOLDS[planes]
    small = values.astype(_UNSIGNED[width])
    small -= _UNSIGNED[width].type(low % (1 << 8 * width))
    split = small.view(np.uint8).reshape(-1, width).T[:planes]
    return Narrowing(planes, delta, low, first), split.ravel()


def _range(values: Integers) -> tuple[int, int]:
    low = values.item(values.argmin())  # cheaper per call than min()
    return low, values.item(values.argmax()) - low


def widen(narrowing: Narrowing, stored: Bytes, values: Integers) -> None:
    """Restore ``values`` from their planes, of which there are at most ``values.itemsize``."""
    planes, delta, base, first = narrowing
    kind, modulus = _UNSIGNED[values.itemsize], 1 << 8 * values.itemsize
    out = values.view(kind)
    count = len(out) - delta
    if planes == 1:
        out[delta:] = stored
    else:
        joined = np.zeros((count, _HOLDS[planes]), np.uint8)
        for plane in range(planes):
            joined[:, plane] = stored[plane * count : (plane + 1) * count]
        out[delta:] = joined.view(_UNSIGNED[_HOLDS[planes]])[:, 0]
    if base:
        out += kind.type(base % modulus)
    if delta:
        out[0] = first % modulus
        np.add.accumulate(out, dtype=kind, out=out)
