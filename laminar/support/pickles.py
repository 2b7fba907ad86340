"""Lets a frozen dataclass gain fields, and still load the pickles of earlier releases."""

from __future__ import annotations

from dataclasses import MISSING, fields
from typing import Any, TypeVar

_Class = TypeVar("_Class", bound=type)


def defaults_when_unpickled(kind: _Class) -> _Class:
    """Give their defaults to the last fields of ``kind``, if a pickle lacks them.

    A decorator above ``dataclass``, which in early Python 3.11 would replace such a method.
    """
    kind.__setstate__ = _restore  # type: ignore[attr-defined]
    return kind


def _restore(instance: Any, state: list[Any]) -> None:
    for position, field in enumerate(fields(instance)):
        if position < len(state):
            value = state[position]
        else:
            value = field.default if field.default_factory is MISSING else field.default_factory()
        object.__setattr__(instance, field.name, value)
