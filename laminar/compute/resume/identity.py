"""What decides the results of a function besides its inputs, as far as the driver can see it.

Invariant: if two runs send different code or values to their workers, their identities differ. The
reverse holds for ordinary values; an object that pickles differently in each process makes every
unnamed run start over.

Only digests are stored, because arguments and values may be secret.
"""

from __future__ import annotations

import hashlib
import os
import re
import sys
from collections.abc import Iterable, Iterator
from types import CodeType, SimpleNamespace
from typing import Any, Final, TypeVar

import msgspec

from laminar.compute.resume.function_digest import digest_of, values_of
from laminar.hosting.user_modules import module_versions

_CLASS_ID: Final = re.compile(r"[0-9a-f]{32}")
"""cloudpickle gives each class that it sends by value a random id."""


class Identity(msgspec.Struct, frozen=True):
    """The names of the fields are stored in the map manifest."""

    code: str
    """The function, and the code and plain values that it reaches in the user's modules."""
    sent: str = ""
    """Everything in the function's pickle."""
    arguments: str = ""
    environment: str = ""
    """The environment variables whose names occur in ``code``."""
    modules: dict[str, int] = {}

    @classmethod
    def of_query(cls, sql: str) -> Identity:
        """The arguments of ``laminar map`` are options, which the manifest has anyway."""
        return cls(digest_of(sql))

    @classmethod
    def of_function(cls, function: object) -> Identity:
        """The identity of a function that can be pickled, in this program."""
        texts = {value for value in values_of(function) if type(value) is str}
        variables = sorted(item for item in os.environ.items() if item[0] in texts)
        return cls(
            digest_of(function),
            _pickle_digest(function),
            _text_digest(sys.argv[1:]),
            _text_digest(variables),
            module_versions(),
        )

    def changes_since(self, earlier: Identity) -> Iterator[str]:
        """Describe each difference, the most specific first."""
        if self.arguments != earlier.arguments:
            yield "the program's arguments have changed"
        # A long-lived process imports further modules, which the earlier function cannot have used.
        for name in sorted(self.modules.keys() & earlier.modules.keys()):
            if self.modules[name] != earlier.modules[name]:
                yield f"the module {name} has changed"
        if (self.code, self.sent) != (earlier.code, earlier.sent):
            yield "the function has changed, or a value that it uses"
        if self.environment != earlier.environment:
            yield "an environment variable that the function names has changed"


def _text_digest(values: Iterable[object]) -> str:
    return hashlib.blake2b(ascii(list(values)).encode(), digest_size=16).hexdigest()


def _pickle_digest(function: object) -> str:
    """Hash a pickle without the order of sets, the ids of classes, and line numbers."""
    import cloudpickle
    import xxhash

    class Pickler(cloudpickle.Pickler):  # type: ignore[misc]
        def persistent_id(self, value: Any) -> object:
            # The only hook that sees sets.
            if type(value) in (set, frozenset):
                return type(value).__name__, sorted(value, key=_sort_key)
            return None

        def reducer_override(self, value: object) -> object:
            if isinstance(value, CodeType):
                return tuple, (_code_fields(value),)
            if isinstance(value, TypeVar):
                return str, (value.__name__,)
            reduced = super().reducer_override(value)
            if reduced is NotImplemented or not isinstance(value, type):
                return reduced
            constructor, arguments, *rest = reduced
            stable = [argument for argument in arguments if not _is_class_id(argument)]
            return constructor, tuple(stable), *rest

    digest = xxhash.xxh3_128()

    def write(data: Any) -> None:
        digest.update(data if isinstance(data, bytes | bytearray) else data.raw())

    Pickler(SimpleNamespace(write=write)).dump(function)
    return digest.hexdigest()


def _sort_key(value: object) -> str:
    """Any order is safe: an unstable one only makes a run start over."""
    try:
        return repr(value)
    except Exception:  # noqa: BLE001 - the user's __repr__ must not fail the job
        return ""


def _is_class_id(value: object) -> bool:
    return isinstance(value, str) and _CLASS_ID.fullmatch(value) is not None


def _code_fields(code: CodeType) -> tuple[object, ...]:
    signature = (code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount, code.co_flags)
    names = (code.co_names, code.co_varnames, code.co_freevars, code.co_cellvars)
    return code.co_code, code.co_exceptiontable, code.co_consts, repr(names), signature
