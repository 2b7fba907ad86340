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
from collections.abc import Callable, Iterator
from functools import cache, partial
from typing import TYPE_CHECKING, Final

import msgspec

from laminar.compute.resume.function_digest import digest_of, digest_of_values, values_of
from laminar.hosting.user_modules import module_sources, user_modules_among

if TYPE_CHECKING:
    from laminar.compute.resume.pickle_digest import PickleContents

RESUME_FLAGS: Final = ("--resume", "--no-resume")
"""A script's own way to ask for ``resume=True``, which the interrupted run did not have."""

FUNCTION_CHANGED: Final = "the function has changed, or a value that it uses"

_QUOTED_NAME: Final = re.compile(r"""["'](\w++)["']""")
_EXPANDED_NAME: Final = re.compile(r"\$\{?(\w+)")


class Identity(msgspec.Struct, frozen=True):
    """The names of the fields are stored in the map manifest."""

    code: str
    """The function, and the code and plain values that it reaches in the user's modules."""
    sent: str = ""
    """Everything in the function's pickle: digests separated by spaces, of which one must match.

    A second one includes the value of a parsed ``--resume`` flag, as that of release 0.6 does.
    """
    arguments: str = ""
    environment: dict[str, str] = {}
    """The environment variables whose names occur in the function or in the user's modules."""
    modules: dict[str, str] = {}

    @classmethod
    def of_query(cls, sql: str) -> Identity:
        """The arguments of ``laminar map`` are options, which the manifest has anyway."""
        return cls(digest_of(sql))

    @classmethod
    def deferred(cls, function: object, *settings: object) -> Callable[[], Identity]:
        """Inspect a picklable function now. The result reads the user's modules, in any thread."""
        from laminar.compute.resume.pickle_digest import inspect_pickle  # loads cloudpickle

        values = list(values_of(function))  # an importable function is sent by its name alone
        values += settings
        return cache(partial(cls._with_modules, inspect_pickle(function), values))

    @classmethod
    def _with_modules(cls, sent: PickleContents, values: list[object]) -> Identity:
        texts = {value for value in values if type(value) is str}
        sources = module_sources([*sent.imports, *user_modules_among(texts)])
        code = "\n".join([*texts, *sources.values()])
        texts.update(sent.variables, _QUOTED_NAME.findall(code), _EXPANDED_NAME.findall(code))
        return cls(
            digest_of_values(values),
            f"{sent.digest} {sent.verbatim_digest}".rstrip(),
            _text_digest(repr([word for word in sys.argv[1:] if word not in RESUME_FLAGS])),
            {name: _text_digest(os.environ[name]) for name in texts.intersection(os.environ)},
            {name: _text_digest(source) for name, source in sources.items()},
        )

    def changes_since(self, earlier: Identity) -> Iterator[str]:
        """Describe each difference, the most specific first."""
        with_flag = _text_digest(repr(sys.argv[1:]))  # as release 0.6 stored it
        if earlier.arguments not in (self.arguments, with_flag):
            yield "the program's arguments have changed"
        # A long-lived process imports further modules, which the earlier function cannot have used.
        for name in sorted(self.modules.keys() & earlier.modules.keys()):
            if self.modules[name] != earlier.modules[name]:
                yield f"the module {name} has changed"
        common_digests = set(self.sent.split(" ")).intersection(earlier.sent.split(" "))
        if self.code != earlier.code or not common_digests:
            yield FUNCTION_CHANGED
        differing = self.environment.items() ^ earlier.environment.items()
        for name in sorted({name for name, _ in differing}):
            yield f"the environment variable {name} has changed"


def _text_digest(text: str) -> str:
    return hashlib.blake2b(text.encode(errors="surrogatepass"), digest_size=8).hexdigest()
