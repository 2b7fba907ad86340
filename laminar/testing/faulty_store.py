"""A store in memory on which creating an object goes wrong, for simulations.

What it does wrong is what stores do: :class:`StoreFaults` has each case. Reading what is there
works always.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, fields
from random import Random

import pyarrow as pa

from laminar.errors import (
    ConfigError,
    CorruptObjectError,
    NotDurableError,
    NotFoundError,
    StoreError,
)
from laminar.storage.store import Data, check_name, check_same, parts_of


@dataclass(frozen=True, slots=True)
class StoreFaults:
    """Chances (0 to 1) of what happens instead of creating an object; at most one does.

    Raises :class:`~laminar.errors.ConfigError` when they are no chances, or more than 1 together.
    """

    refused: float = 0.0
    """Nothing is created: the disk is full, or the service throttles."""
    answer_lost: float = 0.0
    """The object is there, and the caller gets an error."""
    late: float = 0.0
    """The caller gets an error, and the object appears later, unless the name is taken by then."""
    sync_failed: float = 0.0
    """The disk cannot keep it; the object is there or not, and the caller's process must end."""
    torn: float = 0.0
    """The caller gets an error, and a part of the object is there: the disk lied, and crashed."""

    def __post_init__(self) -> None:
        chances = [getattr(self, field.name) for field in fields(self)]
        if min(chances) < 0 or sum(chances) > 1:
            raise ConfigError(f"probabilities must be non-negative and sum to at most 1: {self}")


class FaultyStore:
    """Objects in memory; the same ``rng`` makes the same faults. Not for several threads."""

    def __init__(self, rng: Random, faults: StoreFaults = StoreFaults()) -> None:
        self.faults = faults
        """Set it anew to begin or end a time of trouble."""
        self.happened: Counter[str] = Counter()
        """How often each fault occurred."""
        self._rng = rng
        self._objects: dict[str, bytes] = {}
        self._late: list[tuple[str, bytes]] = []

    def create(self, name: str, data: Data | Sequence[Data]) -> None:
        content = b"".join(parts_of(data))
        self._deliver_late()
        if check_name(name) in self._objects:
            check_same(name, pa.py_buffer(self._objects[name]), content)
            return
        fault = self._draw()
        if fault is None:
            self._objects[name] = content
            return
        self.happened[fault] += 1
        if fault == "late":
            self._late.append((name, content))
        elif fault == "torn":
            self._objects[name] = content[: self._rng.randrange(len(content) or 1)]
        elif fault == "answer_lost" or (fault == "sync_failed" and self._rng.random() < 0.5):
            self._objects[name] = content
        kind = NotDurableError if fault == "sync_failed" else StoreError
        raise kind(f"cannot write {name}: {fault}")

    def read(self, name: str, start: int = 0, size: int | None = None) -> pa.Buffer:
        self._deliver_late()
        if check_name(name) not in self._objects:
            raise NotFoundError(f"{name} does not exist")
        content = self._objects[name][start:]
        if size is not None and size > len(content):
            raise CorruptObjectError(f"{name} is torn: {size - len(content):,} bytes are missing")
        return pa.py_buffer(content[:size])

    def names(self, prefix: str = "") -> list[str]:
        self._deliver_late()
        return sorted(name for name in self._objects if name.startswith(prefix))

    def delete(self, name: str) -> None:
        self._objects.pop(check_name(name), None)

    def _draw(self) -> str | None:
        drawn = self._rng.random()
        for field in fields(self.faults):
            drawn -= getattr(self.faults, field.name)
            if drawn < 0:
                return field.name
        return None

    def _deliver_late(self) -> None:
        """Let some of the objects that are late arrive."""
        still = []
        for name, content in self._late:
            if self._rng.random() < 0.5:
                still.append((name, content))
            else:
                self._objects.setdefault(name, content)
        self._late = still
