"""Invariant checks for fuzz targets."""

from __future__ import annotations


class InvariantError(Exception):
    """An invariant does not hold; the message says which."""


def expect(holds: object, invariant: str) -> None:
    """Raise :class:`InvariantError` unless ``holds``. No assertion: those can be switched off."""
    if not holds:
        raise InvariantError(invariant)
