"""The plans that a worker has loaded. The tasks of a stage share one, and so its broadcast tables.

Invariant: no partition of a loaded plan runs twice, since operators keep state. A plan is shared
only by tasks that read the same rows as its broadcasts.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from itertools import count
from threading import Condition, Lock
from typing import Any, Final

WAIT_S: Final = 0.1


@dataclass(slots=True, eq=False)
class Loaded:
    """The first task loads ``plan`` while it holds ``lock``."""

    key: Hashable
    broadcast_bytes: int
    prefix: str
    """Starts the names of its files."""
    plan: Any = None
    kept: ExitStack = field(default_factory=ExitStack)
    lock: Lock = field(default_factory=Lock)
    started: set[int] = field(default_factory=set)
    users: int = 0
    spilled_bytes: int = 0


class LoadedPlans:
    """The broadcasts of all plans in use take at most ``broadcast_bytes``, unless one plan's do."""

    def __init__(self, broadcast_bytes: int) -> None:
        self._bytes_max = broadcast_bytes
        self._plans: list[Loaded] = []
        self._changed = Condition()
        self._numbers = count()

    @contextmanager
    def using(
        self, key: Hashable, partition: int, broadcast_bytes: int, check: Callable[[], None]
    ) -> Iterator[Loaded]:
        """Wait until there is room for the plan; ``check`` raises if that is of no more use."""
        with self._changed:
            while (loaded := self._find(key, partition, broadcast_bytes)) is None:
                check()
                self._changed.wait(WAIT_S)
            loaded.users += 1
            loaded.started.add(partition)
        try:
            yield loaded
        except BaseException:
            loaded.key = None  # DataFusion would repeat the error of a shared build side
            raise
        finally:
            with self._changed:
                loaded.users -= 1
                self._changed.notify_all()

    def _find(self, key: Hashable, partition: int, broadcast_bytes: int) -> Loaded | None:
        for loaded in self._plans:
            if loaded.key == key and partition not in loaded.started:
                return loaded
        self.close_idle()
        held = sum(loaded.broadcast_bytes for loaded in self._plans)
        if held and broadcast_bytes and held + broadcast_bytes > self._bytes_max:
            return None
        self._plans.append(Loaded(key, broadcast_bytes, f"input-{next(self._numbers)}-"))
        return self._plans[-1]

    def close_idle(self) -> None:
        """Free the plans that no task uses."""
        with self._changed:
            for loaded in [it for it in self._plans if not it.users]:
                self._plans.remove(loaded)
                loaded.plan = None
                loaded.kept.close()
