"""Digests of a step's functions, constants and options, which are equal in every process.

Bytecode differs between versions of Python, and source text is not always available, or may have
been edited since its import. So each value has two digests, and the :func:`runtime` decides which
one is compared. Stored plans keep them: what they cover must not change within a plan format.

They cover the user's code, the values that it reaches, and the options of Laminar's own objects.
Of a library they cover the names of functions, and plain data such as arrays. Credentials are left
out, since they change without changing a result.
"""

from __future__ import annotations

import hashlib
import operator
import os
import pickle
import re
import sys
from argparse import Namespace
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from configparser import RawConfigParser, SectionProxy
from contextlib import suppress
from dataclasses import fields, is_dataclass
from datetime import date, time, timedelta, tzinfo
from enum import Enum
from functools import partial
from itertools import chain, islice
from numbers import Number
from pathlib import PurePath
from types import (
    BuiltinMethodType,
    FunctionType,
    MemberDescriptorType,
    MethodType,
    ModuleType,
    SimpleNamespace,
)
from typing import Any, Final, NamedTuple
from uuid import UUID

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.flow.control.code_text import imported_sources, text_of
from laminar.flow.control.traits import target_of
from laminar.hosting.user_modules import is_users_file
from laminar.io.conversion.exact import is_number
from laminar.support.libraries import library_of
from laminar.support.redaction import without_secrets

ITEMS_MAX: Final = 10_000
"""Of a collection that is not plain. A longer one is data, and is covered only in part."""
LOOKUP_ITEMS_MIN: Final = 100
"""A plain collection of this size is digested whole, which spares a step for each item."""

_PLAIN: Final[frozenset[type]] = frozenset([str, bytes, int, float, bool, type(None)])
_PRINTABLE: Final[tuple[type, ...]] = (
    *(*_PLAIN, Number, date, time, timedelta, tzinfo, PurePath, UUID, range, slice),
    *(operator.itemgetter, operator.attrgetter, np.generic, np.dtype),
    *(pa.DataType, pa.Field, pa.Schema),
)
_CREDENTIAL: Final = re.compile(
    r"secret|passw|pwd|credential|dsn|^token$|(api|access|auth|private|session)_?(key|token)",
    re.IGNORECASE,
)
_IGNORED_OPTIONS: Final = frozenset(
    ["name", "path", "inputs", "table", "servers", "bad_rows", "waiting"]
)
"""The names of steps, and locations: ``target_of`` gives those in a form that survives a move."""
_GENERATED: Final = re.compile(r"_.+_|_abc_impl|_field_defaults")
"""The attributes that Python adds to classes, which differ between its versions."""


class Digests(NamedTuple):
    """``exact`` is comparable within one :func:`runtime`, and ``portable`` across them."""

    exact: str
    portable: str


def runtime() -> str:
    """The versions on which an exact digest depends."""
    python = ".".join(map(str, sys.version_info[:3])) + " -O" * sys.flags.optimize
    return f"Python {python} with pyarrow {pa.__version__}"


def digests_of(value: object, inputs: Iterable[Digests] = ()) -> Digests:
    """Of ``value`` and the digests of its ``inputs``. Comments and line numbers do not count."""
    exact, portable = hashlib.sha256(), hashlib.sha256()
    for token in chain(inputs, _Walk().tokens(value)):
        pair = token if isinstance(token, Digests) else (token, token)
        for digest, text in zip((exact, portable), pair, strict=True):
            digest.update(f"{len(text)}:{text}".encode(errors="backslashreplace"))
    return Digests(exact.hexdigest()[:16], portable.hexdigest()[:16])


class _Walk:
    """Visits values breadth first, so that neither cycles nor depth matter."""

    def __init__(self) -> None:
        self._queue: deque[object] = deque()
        self._seen: dict[int, tuple[int, object]] = {}
        """Holding each value keeps its id in use."""
        self._names: set[str] = set()
        """All names in the visited code."""
        self._namespaces: list[tuple[dict[str, Any], set[str]]] = []
        """Each with its visited names. Only those that code mentions count."""
        self._step_modules: set[str] = set()
        """The modules of a step's functions and connectors are the user's, even if installed."""

    def tokens(self, root: object) -> Iterator[str | Digests]:
        self._queue.append(root)
        while self._queue:
            while self._queue:
                yield from self._visit(self._queue.popleft())
            for variables, visited in self._namespaces:
                names = self._names.intersection(variables) - visited
                visited.update(names)
                yield self._add_named({name: variables[name] for name in names})

    def _visit(self, value: Any) -> Iterator[str | Digests]:
        if isinstance(value, Enum):
            yield f"{type(value).__name__} {self._add([value.name, value.value])}"
        elif isinstance(value, _PRINTABLE):
            text = hex(value) if type(value) is int else without_secrets(str(value))
            yield f"{type(value).__name__} {text}"
        elif id(value) in self._seen:
            yield f"again {self._seen[id(value)][0]}"
        else:
            if not isinstance(value, tuple | frozenset):  # the compiler may share equal ones
                self._seen[id(value)] = len(self._seen), value
            yield from self._visit_new(value)

    def _visit_new(self, value: Any) -> Iterator[str | Digests]:
        if isinstance(value, FunctionType) and self._is_users(value.__globals__.get("__name__")):
            yield from self._visit_function(value)
        elif isinstance(value, type):
            yield self._add_class(value) if self._is_users(value.__module__) else value.__name__
        elif isinstance(value, ModuleType | Namespace | SimpleNamespace):
            if not isinstance(value, ModuleType) or self._is_users(value.__name__):
                self._namespaces.append((vars(value), set()))
            elif value is os:
                self._namespaces.append((dict(os.environ), set()))
            yield getattr(value, "__name__", "namespace")
        elif value is os.environ or value is os.getenv:
            self._queue.append(os)
        elif isinstance(value, dict | list | tuple | set | frozenset):
            yield self._add_collection(value)
        elif self._is_users(type(value).__module__):
            yield self._add([type(value)]) + self._add_named(_attributes(value))
        elif is_dataclass(value) and _is_laminars(type(value).__module__):
            yield self._add_options(value)
        else:
            yield from self._visit_library_object(value)

    def _visit_function(self, function: FunctionType) -> Iterator[str | Digests]:
        code = text_of(function)
        self._names |= code.names
        yield Digests(code.instructions, code.source or code.instructions)
        yield from imported_sources(code)
        variables = dict(function.__kwdefaults__ or {})
        for name in code.globals.intersection(function.__globals__):
            variables[name] = function.__globals__[name]
        cells = function.__closure__ or ()
        for name, cell in zip(function.__code__.co_freevars, cells, strict=True):
            with suppress(ValueError):  # the variable is not assigned yet
                variables[name] = cell.cell_contents
        yield self._add([function.__defaults__]) + self._add_named(variables)

    def _visit_library_object(self, value: Any) -> Iterator[str | Digests]:
        if isinstance(value, partial):
            yield self._add([value.func, value.args, value.keywords])
        elif isinstance(value, MethodType):
            yield self._add([value.__func__, value.__self__])
        elif isinstance(value, BuiltinMethodType):
            yield value.__name__
            if not isinstance(value.__self__, ModuleType):
                yield self._add([value.__self__])
        elif isinstance(value, property):
            yield self._add([value.fget])
        elif isinstance(value, np.ufunc):
            yield value.__name__
        elif isinstance(value, re.Pattern):
            yield self._add([value.pattern, value.flags])
        elif isinstance(value, pc.Expression):
            yield Digests(_serialized(value), str(value))
        elif isinstance(value, np.ndarray) and not value.dtype.hasobject:
            content = hashlib.sha256(np.ascontiguousarray(value).reshape(-1).view(np.uint8).data)
            yield f"{value.dtype} {value.shape} {content.hexdigest()}"
        elif (data := _data_of(value)) is not None:
            yield self._add(data)
        else:
            yield value.__name__ if isinstance(value, FunctionType) else type(value).__name__
            # A decorator keeps the user's function here. A proxy would invent the attribute.
            is_descriptor = isinstance(value, staticmethod | classmethod)
            wrapped = value.__func__ if is_descriptor else _attributes(value).get("__wrapped__")
            yield self._add([wrapped])

    def _add_collection(self, items: Any) -> str:
        if isinstance(items, dict):  # its order may be that of a set, which differs by process
            keys = _sorted(items)
            if len(keys) < LOOKUP_ITEMS_MIN and all(isinstance(key, str) for key in keys):
                return self._add_named(items)
            return "mapping " + self._add([keys, [*map(items.__getitem__, keys)]])
        if isinstance(items, set | frozenset):
            items = _sorted(items)
        if len(items) >= LOOKUP_ITEMS_MIN and _PLAIN.issuperset(map(type, items)):
            return ascii(list(items))
        return f"{len(items)} " + self._add(islice(items, ITEMS_MAX))

    def _add_class(self, kind: type) -> str:
        members = {}
        for name, member in vars(kind).items():
            is_written = isinstance(member, FunctionType) and (
                member.__code__.co_qualname == f"{kind.__qualname__}.{name}"
            )
            if is_written or not _GENERATED.fullmatch(name):
                members[name] = member
        return self._add(kind.__bases__) + self._add_named(members)

    def _add_options(self, value: Any) -> str:
        """Defaults are omitted, so a new option does not change the digests of existing jobs."""
        options = {}
        if (target := target_of(value)) is not None:
            options["target"] = f"{value.kind} {target}"
        for field in fields(value):
            if not field.repr or not field.compare or field.name in _IGNORED_OPTIONS:
                continue
            option = getattr(value, field.name)
            if type(option) is not type(field.default) or option != field.default:
                options[field.name] = option
            if isinstance(option, FunctionType):
                self._step_modules.add(option.__globals__.get("__name__", ""))
            elif field.name in ("source", "sink"):
                self._step_modules.add(type(option).__module__)
        return self._add_named(options)

    def _add_named(self, values: Mapping[str, object]) -> str:
        names = [
            name
            for name in sorted(values)
            if not (isinstance(values[name], str | bytes) and _CREDENTIAL.search(name))
        ]
        return self._add([values[name] for name in names]) + ascii(names)

    def _add(self, values: Iterable[object]) -> str:
        """Queue ``values``. Their number keeps the structure in the digest."""
        before = len(self._queue)
        self._queue.extend(values)
        return f"[{len(self._queue) - before}]"

    def _is_users(self, name: str | None) -> bool:
        if name is None or name == "__main__":
            return True
        if _is_laminars(name) or name.partition(".")[0] in sys.stdlib_module_names:
            return False
        if name in self._step_modules or name not in sys.modules:
            return True
        variables = vars(sys.modules[name])
        files = (os.path.join(folder, "__init__.py") for folder in variables.get("__path__", ()))
        return is_users_file(variables.get("__file__") or next(files, ""))


def _is_laminars(module: str) -> bool:
    return module.partition(".")[0] == "laminar"


def _sorted(items: Iterable[Any]) -> list[Any]:
    return sorted(items, key=ascii)


def _attributes(value: object) -> dict[str, object]:
    """Those in the instance's dictionary and in its slots, without running the user's code."""
    found: dict[str, object] = {}
    with suppress(AttributeError):
        found |= object.__getattribute__(value, "__dict__")
    for kind in type(value).__mro__:
        if "__slots__" in vars(kind):
            for name, member in vars(kind).items():
                if isinstance(member, MemberDescriptorType):
                    with suppress(AttributeError):  # the slot is empty
                        found[name] = member.__get__(value)
    return found


def _serialized(expression: pc.Expression) -> str:
    """Its text abbreviates the values of ``isin``."""
    try:
        return hashlib.sha256(pickle.dumps(expression)).hexdigest()
    except pa.ArrowException:  # Arrow cannot serialize every expression
        return str(expression)


def _values_of(array: Any) -> object:
    kind = array.type
    if pa.types.is_temporal(kind) and not pa.types.is_interval(kind):
        array = array.cast(f"int{kind.bit_width}")  # Python's times are coarser
    if is_number(array.type) and not (array.null_count or pa.types.is_decimal(kind)):
        return np.asarray(array)
    try:
        return array.to_pylist()
    except (ValueError, OverflowError):  # nested times that Python cannot represent
        return str(array)


def _data_of(value: Any) -> list[object] | None:
    """The content of an array, a table, a data frame or a configuration; None for other values."""
    if isinstance(value, pa.Table | pa.RecordBatch):
        return [value.schema.names, *value.columns]
    if isinstance(value, pa.Scalar):
        return [pa.array([value], value.type)]
    if isinstance(value, pa.Array | pa.ChunkedArray):
        return [value.type, _values_of(value)]
    if isinstance(value, RawConfigParser):
        return [dict(value)]
    if isinstance(value, SectionProxy):  # interpolation fails for options that are formats
        return [dict(value.parser.items(value.name, raw=True))]
    if isinstance(value, np.ndarray):
        return [value.tolist()]
    library, kind = library_of(type(value)), type(value).__name__
    if library not in ("pandas", "polars"):
        return None
    index = [value.index.to_numpy()] if kind != "Expr" and hasattr(value, "index") else []
    if kind == "DataFrame":
        return [*index, *((name, value[name].to_numpy()) for name in value.columns)]
    if kind == "Series":
        return [*index, value.to_numpy()]
    return [str(value)] if kind == "Expr" else None
