"""Pickles a user's function. The module is imported on demand, because cloudpickle loads slowly."""

from __future__ import annotations

import io
import marshal
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache, lru_cache
from operator import attrgetter
from types import CodeType, FunctionType
from typing import Any, Final

import cloudpickle

from laminar.batch.worker.script_code import received

_CACHED_FUNCTION: Final = type(cache(id))
_DEFINITIONS: Final = (FunctionType, type, _CACHED_FUNCTION)


class FunctionPickler(cloudpickle.Pickler):  # type: ignore[misc]
    """Also sends the ``functools.cache`` functions of a script, each with an empty cache."""

    def reducer_override(self, value: Any) -> Any:
        """The hook of ``pickle.Pickler``."""
        if isinstance(value, CodeType):
            # cloudpickle drops the file names of code, which tracebacks and stacks need.
            with suppress(ValueError):  # a library has put other objects among its constants
                return marshal.loads, (marshal.dumps(value),)
        if isinstance(value, _CACHED_FUNCTION) and not _is_importable(value):
            return _cached, (value.__wrapped__, value.cache_parameters())
        return super().reducer_override(value)


class _Sender(FunctionPickler):
    """Pickles itself as its function, followed by the definitions that this sends by value."""

    def __init__(self, file: io.BytesIO, function: object) -> None:
        super().__init__(file)
        self._function = function
        self._definitions: list[object] = []

    def reducer_override(self, value: Any) -> Any:
        if value is self:  # the list is complete by the time that it is pickled
            return received, (self._function, self._definitions)
        reduced = super().reducer_override(value)
        if reduced is not NotImplemented and isinstance(value, _DEFINITIONS):
            self._definitions.append(value)
        return reduced


def pickled(function: object) -> bytes:
    """Raises ``TypeError`` or ``pickle.PicklingError``."""
    sender = _Sender(file := io.BytesIO(), function)
    sender.dump(sender)
    sender.clear_memo()  # a cycle would keep the function's values alive
    return file.getvalue()


def _cached(function: Callable[..., object], parameters: dict[str, Any]) -> object:
    return lru_cache(**parameters)(function)


def _is_importable(function: Any) -> bool:
    module = getattr(function, "__module__", "__main__")
    if module == "__main__" or module in cloudpickle.list_registry_pickle_by_value():
        return False
    try:
        return attrgetter(function.__qualname__)(sys.modules.get(module)) is function
    except AttributeError:
        return False
