"""Coverage feedback for native code: pyarrow's messages count as branches.

Atheris sees which Python branches ran, and pyarrow is one call. Its error messages show
how far an input got, so each new message, digits aside, takes a branch of its own here.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Callable

PLACES = 512
_NUMBERS = re.compile(r"-?\d+|0x[0-9a-f]+|[^\x20-\x7e]+")


def _no_op(place: int) -> None:
    """No-op outside the fuzzer."""


_visit: Callable[[int], None] = _no_op


def note(message: str) -> None:
    """Record a message that an input caused in the library."""
    _visit(zlib.crc32(_NUMBERS.sub("#", message).encode()) % PLACES)


def guide(instrument: Callable[[Callable[[int], None]], Callable[[int], None]]) -> None:
    """From now on :func:`note` reaches one of many branches, made visible by ``instrument``."""
    lines = ["def visit(place):"]
    for place in range(PLACES):
        lines += [f"    if place == {place}:", f"        return {place}"]
    namespace: dict[str, Callable[[int], None]] = {}
    exec("\n".join(lines), namespace)
    global _visit  # noqa: PLW0603 - the fuzzer runs alone in its process
    _visit = instrument(namespace["visit"])
