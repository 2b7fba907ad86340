"""Digests of what a source, sink or function is, which tell otherwise equal steps apart.

They are evidence and may change between runs: the more of them two steps share, the more alike
they are. Credentials are left out.
"""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import fields, is_dataclass
from datetime import date, timedelta
from functools import partial
from types import CodeType, FunctionType, MethodType
from typing import Final

import pyarrow.compute as pc

from laminar.flow.connectors.file_sources import Files
from laminar.flow.connectors.known_paths import known_name
from laminar.flow.connectors.parquet_sink import ParquetFolder
from laminar.flow.connectors.watching.source import Folder
from laminar.flow.staging.databases.sink import DatabaseSink
from laminar.flow.staging.delta_sink import KeyedDeltaSink
from laminar.io.location import display_name
from laminar.support.paths import is_uri
from laminar.support.redaction import without_secrets

DEPTH_MAX: Final = 4
ITEMS_MAX: Final = 16
"""Of a collection. A longer one is data rather than configuration."""

_SECRET: Final = re.compile(
    r"secret|passw|pwd|token|credential|auth|_key|dsn|settings", re.IGNORECASE
)


def target_of(connector: object) -> str | None:
    """What a built-in source or sink reads or writes."""
    if isinstance(connector, Files):
        return ", ".join(_text(known_name(given)) for given in connector.inputs)
    if isinstance(connector, Folder):
        return _text(known_name(connector.display))
    if isinstance(connector, ParquetFolder):
        return _text(known_name(connector.path))
    if isinstance(connector, KeyedDeltaSink):
        return _text(known_name(connector.path))
    if isinstance(connector, DatabaseSink):
        return str(connector).removeprefix("the table ")
    if type(connector).__module__.startswith("laminar.flow.kafka."):  # an optional extra
        return getattr(connector, "topic", None)
    return None


def traits_of(*values: object) -> list[str]:
    """The sorted digests of ``values``."""
    return sorted({digest(trait) for subject in values for trait in _traits(subject, DEPTH_MAX)})


def digest(text: str) -> str:
    """Eight hexadecimal digits."""
    return hashlib.sha256(text.encode(errors="backslashreplace")).hexdigest()[:8]


def _traits(subject: object, depth: int) -> Iterator[str]:
    if (target := target_of(subject)) is not None:
        yield from (target, f"{getattr(subject, 'servers', '')} {target}")
    elif isinstance(subject, str | os.PathLike):
        yield _text(str(os.fspath(subject)))
    elif subject is None or isinstance(subject, int | float | date | timedelta | pc.Expression):
        yield str(subject)
    elif depth:
        for name, part in _parts(subject):
            if not _SECRET.search(name):
                yield from (f"{name}={trait}" for trait in _traits(part, depth - 1))


def _parts(subject: object) -> Iterator[tuple[str, object]]:
    if isinstance(subject, FunctionType):
        yield from _function_parts(subject)
    elif isinstance(subject, MethodType):
        yield "method", subject.__func__
        yield "self", subject.__self__
    elif isinstance(subject, partial):
        yield "partial", subject.func
        yield "arguments", subject.args
        yield from subject.keywords.items()
    elif isinstance(subject, Mapping | list | tuple | set | frozenset):
        if len(subject) > ITEMS_MAX:
            return
        if isinstance(subject, Mapping):
            yield from ((key, value) for key, value in subject.items() if isinstance(key, str))
        elif isinstance(subject, list | tuple):
            yield from ((str(number), item) for number, item in enumerate(subject))
        else:
            yield from (("0", item) for item in subject)
    else:
        yield "type", getattr(subject, "__qualname__", type(subject).__qualname__)
        if is_dataclass(subject) and not isinstance(subject, type):
            names = [field.name for field in fields(subject) if field.repr]
            yield from ((name, getattr(subject, name, None)) for name in names)
        elif isinstance(attributes := getattr(subject, "__dict__", None), dict):
            yield from _parts(attributes)


def _function_parts(function: FunctionType) -> Iterator[tuple[str, object]]:
    yield "function", function.__qualname__
    yield "code", _code(function.__code__)
    yield "defaults", function.__defaults__
    yield from (function.__kwdefaults__ or {}).items()
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # the variable is not assigned yet
            yield name, cell.cell_contents


def _code(code: CodeType) -> str:
    """Independent of line numbers."""
    constants = []
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            constants.append(_code(constant))
        else:
            constants.append("".join(sorted(_traits(constant, DEPTH_MAX))))
    return repr((code.co_code, code.co_names, constants))


def _text(text: str) -> str:
    return display_name(text) if is_uri(text) else without_secrets(text)
