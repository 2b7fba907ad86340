"""Byte sizes as users write them."""

from __future__ import annotations

import re
from typing import Final, TypeVar

from laminar.errors import ConfigError

_T = TypeVar("_T")

_SIZE: Final = re.compile(r"(\d{1,30}(?:\.\d+)?)\s*([kmgt]?)(i?)(b?)")
_POWERS: Final = {"": 0, "k": 1, "m": 2, "g": 3, "t": 4}


def is_size(name: str) -> bool:
    """Whether the argument or setting ``name`` is a number of bytes."""
    return "bytes" in name.split("_") or name == "memory_limit"


def parse_size(size: float | str, argument: str = "") -> int:
    """``512MiB``, ``1GiB``, ``2g`` or plain bytes, as bytes; ``MB`` and ``GB`` are decimal.

    Raises :class:`~laminar.errors.ConfigError` for anything else, which names the ``argument``.
    """
    match = _SIZE.fullmatch(str(size).strip().lower())
    if match is None:
        subject = f"{argument} is " if argument else ""
        raise ConfigError(f"{subject}not a size: {size!r} (write 512MiB or 1GiB)")
    number, unit, binary, suffix = match.groups()
    return int(float(number) * (1000 if suffix and not binary else 1024) ** _POWERS[unit])


def size_bytes(size: str | _T, argument: str) -> int | _T:
    """Parse a size that is text. The caller checks any other value."""
    return parse_size(size, argument) if isinstance(size, str) else size
