"""A digest that changes when a user edits a function.

A pickle cannot serve: it has only the name of an importable function, and differs from run to run
for others. The digest covers the code, and the plain values and the user's code that it names.
Manifests store it, so it must not change.
"""

from __future__ import annotations

import hashlib
import heapq
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import date, timedelta
from decimal import Decimal
from functools import cache, partial
from pathlib import PurePath
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final

from laminar.hosting.user_modules import counts_in_digest

VALUES_MAX: Final = 20_000
"""A larger lookup table is covered only in part."""

_PLAIN: Final = (str, bytes, int, float, complex, type(None), Decimal, date, timedelta, PurePath)
_WRAPPERS: Final = (staticmethod, classmethod, type(cache(id)))


def digest_of(function: object) -> str:
    """Equal in every run of one program; comments and line numbers do not count."""
    return digest_of_values(values_of(function))


def digest_of_values(values: Iterable[object]) -> str:
    """Like :func:`digest_of`, for the result of :func:`values_of`."""
    digest = hashlib.blake2b(digest_size=16)
    for value in values:
        printable = hex(value) if isinstance(value, int) else value
        digest.update(f"{printable!a},".encode())
    return digest.hexdigest()


def values_of(function: object) -> Iterator[object]:
    """The bytecode, names and plain values that ``function`` reaches."""
    seen, values = set[int](), [function]
    for value in values:  # grows, which also keeps each id in use
        if isinstance(value, _PLAIN):
            yield value
        elif id(value) not in seen or isinstance(value, tuple):
            seen.add(id(value))
            room = range(VALUES_MAX - len(values))
            parts = _parts(value, is_root=value is function)
            values += (part for _, part in zip(room, parts, strict=False))


def _parts(value: Any, *, is_root: bool) -> Iterator[object]:
    yield type(value).__name__
    if isinstance(value, CodeType):
        yield from (value.co_code, *value.co_names, *value.co_consts)
    elif isinstance(value, FunctionType):
        if is_root or counts_in_digest(value.__code__.co_filename):
            yield from _parts_of_function(value)
    elif isinstance(value, partial):
        yield from (value.func, value.args, value.keywords)
    elif isinstance(value, MethodType):
        yield from (value.__func__, value.__self__)
    elif isinstance(value, set | frozenset):
        plain = (item for item in value if isinstance(item, _PLAIN))
        yield from heapq.nsmallest(VALUES_MAX, plain, key=repr)
    elif isinstance(value, dict):
        yield from value.items()
    elif isinstance(value, tuple | list):
        yield from value
    elif isinstance(value, property):
        yield value.fget
    else:
        yield from _parts_of_object(value, is_root=is_root)


def _parts_of_object(value: object, *, is_root: bool) -> Iterator[object]:
    kind = value if isinstance(value, type) else type(value)
    if not (is_root or _is_users_module(sys.modules.get(kind.__module__))):
        if isinstance(value, _WRAPPERS):
            yield value.__wrapped__
    elif value is kind:
        yield from kind.__bases__
        for name, member in vars(kind).items():
            if isinstance(member, FunctionType) or not name.startswith("__"):
                yield member
    else:
        yield from (kind, getattr(value, "__dict__", None))


def _is_users_module(value: object) -> bool:
    if not isinstance(value, ModuleType):
        return False
    path = vars(value).get("__file__") or next(iter(vars(value).get("__path__", ())), "")
    return counts_in_digest(path) if path else value.__name__ == "__main__"


def _parts_of_function(function: FunctionType) -> Iterator[object]:
    yield from (function.__code__, function.__defaults__, function.__kwdefaults__)
    codes = [function.__code__]
    names: list[str] = []
    for code in codes:  # grows by the code of nested functions
        codes += (inner for inner in code.co_consts if isinstance(inner, CodeType))
        names += code.co_names
    values = [function.__globals__.get(name, sys.modules.get(name)) for name in names]
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # not assigned yet
            values.append(cell.cell_contents)
    modules = set[object]()
    for value in values:  # grows
        if _is_users_module(value) and value not in modules:
            modules.add(value)
            values += map(vars(value).get, names)
        yield None if isinstance(value, ModuleType) else value
