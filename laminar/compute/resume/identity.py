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
import secrets
import sys
from collections.abc import Iterator
from types import CodeType, SimpleNamespace
from typing import Any, Final, TypeVar

import msgspec

from laminar.compute.resume.function_digest import digest_of, values_of
from laminar.hosting.user_modules import module_sources

_CLASS_ID: Final = re.compile(r"[0-9a-f]{32}")
"""cloudpickle gives each class that it sends by value a random id."""

_QUOTED_NAME: Final = re.compile(r"""["'](\w+)["']""")


class Identity(msgspec.Struct, frozen=True):
    """The names of the fields are stored in the map manifest."""

    code: str
    """The function, and the code and plain values that it reaches in the user's modules."""
    sent: str = ""
    """Everything in the function's pickle."""
    arguments: str = ""
    environment: dict[str, str] = {}
    """The environment variables whose names occur in the function or in the user's modules."""
    modules: dict[str, str] = {}

    @classmethod
    def of_query(cls, sql: str) -> Identity:
        """The arguments of ``laminar map`` are options, which the manifest has anyway."""
        return cls(digest_of(sql))

    @classmethod
    def of_function(cls, function: object) -> Identity:
        """The identity of a function that can be pickled, in this program."""
        sent, texts = _inspect_pickle(function)
        # An installed function is sent by its name alone.
        texts.update(value for value in values_of(function) if type(value) is str)
        sources = module_sources()
        for source in sources.values():
            texts.update(_QUOTED_NAME.findall(source))
        return cls(
            digest_of(function),
            sent,
            _text_digest(repr(sys.argv[1:])),
            {name: _text_digest(os.environ[name]) for name in texts.intersection(os.environ)},
            {name: _text_digest(source) for name, source in sources.items()},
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
        for name in sorted(dict(self.environment.items() ^ earlier.environment.items())):
            yield f"the environment variable {name} has changed"


def _text_digest(text: str) -> str:
    return hashlib.blake2b(text.encode(errors="surrogatepass"), digest_size=8).hexdigest()


def _inspect_pickle(function: object) -> tuple[str, set[str]]:
    """The digest of a pickle, and the names of environment variables that occur in it.

    The digest ignores the order of sets, the ids of classes, and line numbers.
    """
    import cloudpickle
    import xxhash

    variables, named_variables = set(os.environ), set()
    numbered_sets: dict[int, tuple[int, object]] = {}  # holds each set, so its id stays in use

    class Pickler(cloudpickle.Pickler):  # type: ignore[misc]
        def persistent_id(self, value: Any) -> object:
            if type(value) is str and value in variables:
                named_variables.add(value)
            # The only hook that sees sets. It bypasses the memo for repeated objects.
            if type(value) not in (set, frozenset):
                return None
            if id(value) in numbered_sets:
                return numbered_sets[id(value)][0]
            numbered_sets[id(value)] = (len(numbered_sets), value)
            return type(value).__name__, sorted(value, key=repr)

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

    try:
        Pickler(SimpleNamespace(write=write)).dump(function)
    except Exception:  # noqa: BLE001 - a user's __repr__, or the depth; the job itself can run
        return secrets.token_hex(16), named_variables  # matches no other run
    return digest.hexdigest(), named_variables


def _is_class_id(value: object) -> bool:
    return isinstance(value, str) and _CLASS_ID.fullmatch(value) is not None


def _code_fields(code: CodeType) -> tuple[object, ...]:
    signature = (code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount, code.co_flags)
    names = (code.co_names, code.co_varnames, code.co_freevars, code.co_cellvars)
    return code.co_code, code.co_exceptiontable, code.co_consts, repr(names), signature
