"""An in-memory store that injects faults into object creation, for simulations.

The faults are those of real stores; :class:`StoreFaults` lists them. Reads of existing objects
always succeed.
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
    """Probabilities (0 to 1) of the faults in creating an object; at most one occurs per call.

    Raises :class:`~laminar.errors.ConfigError` if one is out of range or their sum exceeds 1.
    """

    refused: float = 0.0
    """Nothing is created: the disk is full, or the service throttles."""
    answer_lost: float = 0.0
    """The object is created, but the caller gets an error."""
    late: float = 0.0
    """The caller gets an error, and the object appears later, unless the name is taken by then."""
    sync_failed: float = 0.0
    """Syncing fails: the object may or may not exist, and the caller's process must exit."""
    torn: float = 0.0
    """Torn write: the caller gets an error, and a partial object remains, as after a crash."""

    def __post_init__(self) -> None:
        chances = [getattr(self, field.name) for field in fields(self)]
        if min(chances) < 0 or sum(chances) > 1:
            raise ConfigError(f"probabilities must be non-negative and sum to at most 1: {self}")


class FaultyStore:
    """An in-memory store whose faults are determined by ``rng``. Not thread-safe."""

    def __init__(self, rng: Random, faults: StoreFaults = StoreFaults()) -> None:
        self.faults = faults
        """Reassign it to start or stop injecting faults."""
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
        """Complete some of the delayed writes."""
        still = []
        for name, content in self._late:
            if self._rng.random() < 0.5:
                still.append((name, content))
            else:
                self._objects.setdefault(name, content)
        self._late = still
