"""Lets a function's forked pool call the functions and classes of the job's script.

``multiprocessing`` sends these by name, but a worker has only copies, perhaps several of one name,
and no module that holds them. A fork has the same copies, so they are sent by number instead.

That takes a reducer on ``ForkingPickler``, which a worker gets only when its function forks. Names
in ``__main__`` would not do: a spawned pool would be sent them too, and hang on a name it lacks.
"""

from __future__ import annotations

import os
import sys
import weakref
from collections.abc import Iterable
from functools import partial
from itertools import count
from typing import Any, Final, NoReturn, TypeVar

from laminar.errors import FunctionError

T = TypeVar("T")


class _Definitions:
    """The functions and classes that this process has received by value."""

    def __init__(self) -> None:
        self.is_worker = False
        self._numbers = count()
        self._by_id: dict[int, tuple[int, weakref.ref[Any]]] = {}
        """An id may be used again, but a number is not."""
        self._children_are_forks = True
        """Whether the latest child is a fork. Any other would die of a number, and hang a pool."""
        os.register_at_fork(before=self._on_fork)

    def add(self, definition: object) -> None:
        if (key := id(definition)) not in self._by_id:
            reference = weakref.ref(definition, lambda _: self._by_id.pop(key))
            self._by_id[key] = next(self._numbers), reference

    def find(self, key: int, number: int) -> object:
        entry = self._by_id.get(key)
        return entry[1]() if entry and entry[0] == number else None

    def _on_fork(self) -> None:
        self._children_are_forks = True
        if self._by_id and "multiprocessing" in sys.modules:
            from multiprocessing.context import get_spawning_popen
            from multiprocessing.reduction import ForkingPickler

            self._spawning_popen = get_spawning_popen
            ForkingPickler.reducer_override = self._reduce  # type: ignore[method-assign,assignment]

    def _reduce(self, value: Any) -> Any:
        if self._spawning_popen() is not None:
            self._children_are_forks = False
        if self._children_are_forks and (entry := self._by_id.get(id(value))):
            return _inherited, (id(value), entry[0], getattr(value, "__name__", "a function"))
        return NotImplemented


_DEFINITIONS: Final = _Definitions()


def share_script_with_forks() -> None:
    """Call this in a worker. The driver also loads functions, but has the script itself."""
    _DEFINITIONS.is_worker = True


def received(function: T, definitions: Iterable[object]) -> T:
    """Runs when ``function`` is unpickled, with the ``definitions`` that it has brought along."""
    if _DEFINITIONS.is_worker:
        for definition in definitions:
            _DEFINITIONS.add(definition)
    return function


def _inherited(key: int, number: int, name: str) -> object:
    found = _DEFINITIONS.find(key, number)
    return partial(_refuse, name) if found is None else found  # a pool reports only a call's error


def _refuse(name: str, /, *_: object, **__: object) -> NoReturn:
    raise FunctionError(
        f"this pool was started before the worker received {name}: create the pool in the "
        f"function, or define {name} in a module"
    )
