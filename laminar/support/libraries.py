"""Recognises the values of an optional library, without importing it."""

from __future__ import annotations

import sys


def is_instance(value: object, library: str, class_name: str) -> bool:
    """Importing the library is slow, and another thread may be in the middle of it."""
    return isinstance(value, getattr(sys.modules.get(library), class_name, ()))


def library_of(kind: type) -> str:
    """The top-level package that defines a class."""
    return kind.__module__.partition(".")[0]
