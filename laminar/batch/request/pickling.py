"""Pickles a user's function. The module is imported on demand, because cloudpickle loads slowly."""

from __future__ import annotations

import io
import marshal
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache, lru_cache
from operator import attrgetter
from types import CodeType
from typing import Any, Final

import cloudpickle

_CACHED_FUNCTION: Final = type(cache(id))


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


def pickled(function: object) -> bytes:
    """Raises ``TypeError`` or ``pickle.PicklingError``."""
    FunctionPickler(file := io.BytesIO()).dump(function)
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
