"""A digest that changes when a user edits a function.

A pickle cannot serve: it has only the name of an importable function, and differs from run to run
for others. The digest covers the code, and the plain values and the user's functions that it names.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from types import CodeType, FunctionType, MethodType
from typing import Any, Final

VALUES_MAX: Final = 20_000
"""A larger lookup table is covered only in part."""

_PLAIN: Final = (str, bytes, int, float, complex, type(None))


def digest_of(function: object) -> str:
    """Equal in every run of one program; comments and line numbers do not count."""
    digest, seen, values = hashlib.blake2b(digest_size=16), set[int](), [function]
    for value in values:  # grows, which also keeps each id in use
        if isinstance(value, _PLAIN):
            digest.update(f"{hex(value) if isinstance(value, int) else value!a},".encode())
        elif id(value) not in seen or isinstance(value, tuple):
            seen.add(id(value))
            room = range(VALUES_MAX - len(values))
            parts = _parts(value, is_root=value is function)
            values += (part for _, part in zip(room, parts, strict=False))
    return digest.hexdigest()


def _parts(value: Any, *, is_root: bool) -> Iterator[object]:
    yield type(value).__name__
    if isinstance(value, CodeType):
        yield from (value.co_code, *value.co_names, *value.co_consts)
    elif isinstance(value, FunctionType):
        if is_root or "-packages" not in value.__code__.co_filename:
            yield from _parts_of_function(value)
    elif isinstance(value, partial):
        yield from (value.func, value.args, value.keywords)
    elif isinstance(value, MethodType):
        yield value.__func__
    elif isinstance(value, set | frozenset):
        yield from sorted((item for item in value if isinstance(item, _PLAIN)), key=repr)
    elif isinstance(value, tuple | list | dict):
        yield from value.items() if isinstance(value, dict) else value
    elif is_root:
        yield from (type(value).__call__, getattr(value, "__dict__", None))


def _parts_of_function(function: FunctionType) -> Iterator[object]:
    yield from (function.__code__, function.__defaults__, function.__kwdefaults__)
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # not assigned yet
            yield cell.cell_contents
    codes = [function.__code__]
    for code in codes:  # grows
        codes += (inner for inner in code.co_consts if isinstance(inner, CodeType))
        yield from map(function.__globals__.get, code.co_names)
