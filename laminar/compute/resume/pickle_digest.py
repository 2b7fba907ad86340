"""A digest of a function's pickle that is equal in all processes.

It ignores the order of sets, the ids of classes, and line numbers.
"""

from __future__ import annotations

import dis
import marshal
import os
import re
import secrets
from argparse import Namespace
from collections.abc import Collection
from dataclasses import dataclass, field
from types import CodeType, SimpleNamespace
from typing import Any, Final, TypeVar

import xxhash

from laminar.batch.request.pickling import FunctionPickler

LOOKUP_ITEMS_MIN: Final = 1000
"""A plain collection of this size is digested whole, which spares a call for each item."""

_PLAIN: Final = frozenset([str, bytes, int, float, bool, type(None)])
_SETS: Final = (set, frozenset)
_COLLECTIONS: Final = (*_SETS, list, tuple, dict)
_MARSHAL_WITHOUT_REFERENCES: Final = 2

_CLASS_ID: Final = re.compile(r"[0-9a-f]{32}")
"""cloudpickle gives each class that it sends by value a random id."""


@dataclass(slots=True)
class PickleContents:
    """What :func:`inspect_pickle` has found."""

    digest: str = ""
    verbatim_digest: str = ""
    """With the value of a parsed ``--resume`` flag, if that makes a difference."""
    variables: set[str] = field(default_factory=set)
    """The names of environment variables that occur in the pickle."""
    imports: set[str] = field(default_factory=set)
    """The modules that its code imports when it runs."""


def inspect_pickle(function: object) -> PickleContents:
    """Pickle ``function`` without keeping the bytes."""
    contents = PickleContents()
    contents.digest, has_flag = _digest(function, contents, ignores_flag=True)
    if has_flag:
        contents.verbatim_digest, _ = _digest(function, contents, ignores_flag=False)
    return contents


def _digest(function: object, contents: PickleContents, *, ignores_flag: bool) -> tuple[str, bool]:
    """The digest, and whether it has ignored a flag."""
    digest = xxhash.xxh3_128()

    def write(data: Any) -> None:
        digest.update(data if isinstance(data, bytes | bytearray) else data.raw())

    pickler = _StablePickler(SimpleNamespace(write=write), contents, ignores_flag=ignores_flag)
    try:
        pickler.dump(function)
    except Exception:  # noqa: BLE001 - a user's __repr__, or the depth; the job itself can run
        return secrets.token_hex(16), False  # matches no other run
    return digest.hexdigest(), pickler.has_ignored_flag


class _StablePickler(FunctionPickler):
    def __init__(self, file: object, contents: PickleContents, *, ignores_flag: bool) -> None:
        super().__init__(file)
        self.has_ignored_flag = False
        self._ignores_flag = ignores_flag
        self._contents = contents
        self._variables = set(os.environ)
        self._numbered: dict[int, tuple[int, object]] = {}
        """The collections that were seen, by id. Holding each keeps its id in use."""

    def persistent_id(self, value: Any) -> object:
        """The only hook that sees built-in types. It bypasses the memo for repeated objects."""
        kind = type(value)
        if kind is str:
            if value in self._variables:
                self._contents.variables.add(value)
            return None
        is_large = kind in _COLLECTIONS and len(value) >= LOOKUP_ITEMS_MIN
        if not (is_large or kind in _SETS):
            return None
        if id(value) in self._numbered:
            return self._numbered[id(value)][0]
        self._numbered[id(value)] = (len(self._numbered), value)
        items = [*value, *value.values()] if kind is dict else value
        if is_large and _PLAIN.issuperset(map(type, items)):
            self._contents.variables |= self._variables.intersection(items)
            return kind.__name__, _digest_of_plain(items)
        return (kind.__name__, sorted(value, key=repr)) if kind in _SETS else None

    def reducer_override(self, value: object) -> object:
        if isinstance(value, CodeType):
            for instruction in dis.get_instructions(value):
                if instruction.opname == "IMPORT_NAME":
                    self._contents.imports.add(instruction.argval)
            return tuple, (_code_fields(value),)
        if isinstance(value, TypeVar):
            return str, (value.__name__,)
        if self._ignores_flag and _has_resume_flag(value):
            self.has_ignored_flag = True
            return Namespace(**vars(value) | {"resume": False}).__reduce_ex__(self.proto)
        reduced = super().reducer_override(value)
        if reduced is NotImplemented or not isinstance(value, type):
            return reduced
        constructor, arguments, *rest = reduced
        stable = [argument for argument in arguments if not _is_class_id(argument)]
        return constructor, tuple(stable), *rest


def _has_resume_flag(value: object) -> bool:
    """Whether these are a script's parsed arguments, with a ``--resume`` that is on or unset."""
    flag = vars(value).get("resume", False) if type(value) is Namespace else False
    return flag is True or flag is None


def _digest_of_plain(items: Collection[Any]) -> int:
    if isinstance(items, _SETS):  # a sum does not depend on the order
        return sum(map(xxhash.xxh3_128_intdigest, map(str.encode, map(repr, items))))
    return xxhash.xxh3_128_intdigest(marshal.dumps(list(items), _MARSHAL_WITHOUT_REFERENCES))


def _is_class_id(value: object) -> bool:
    return isinstance(value, str) and _CLASS_ID.fullmatch(value) is not None


def _code_fields(code: CodeType) -> tuple[object, ...]:
    signature = (code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount, code.co_flags)
    names = (code.co_names, code.co_varnames, code.co_freevars, code.co_cellvars)
    return code.co_code, code.co_exceptiontable, code.co_consts, repr(names), signature
