"""The inputs that a context keeps, and which of them a call reads."""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterable, Mapping, Sequence

from laminar.batch.spec import NamedInput
from laminar.errors import ConfigError
from laminar.io.location import is_uri


class KeptInputs:
    """Their files are found anew by each call."""

    def __init__(self, inputs: Sequence[NamedInput]) -> None:
        self.by_name = {one.name: one for one in inputs}
        self._folder = os.getcwd() if any(map(_is_relative, inputs)) else ""

    def listed(
        self, inputs: object, broadcast: Sequence[str], views: Collection[str]
    ) -> list[NamedInput]:
        """Those that a function gets. Raises :class:`~laminar.errors.ConfigError`."""
        known = self.by_name
        names = [] if isinstance(inputs, Mapping) or not known else inputs
        if isinstance(names, str) or not isinstance(names, Sequence):
            raise ConfigError("inputs must map names to data, or list inputs of the context")
        for name in names:
            if name in views:
                raise ConfigError(f"{name!r} is a view: pass the result of a query on it instead")
            if name not in known:
                raise ConfigError(f"there is no input {name!r}: the context has {', '.join(known)}")
        return [known[name] for name in dict.fromkeys([*names, *broadcast]) if name in known]

    def used(self, inputs: Iterable[NamedInput], text: str | None = None) -> tuple[NamedInput, ...]:
        """``inputs`` without those of the context that the query ``text`` does not mention.

        Raises ``ConfigError`` if a relative path now names other files.
        """
        used = []
        for one in inputs:
            is_own = one.name in self.by_name and one.sources is self.by_name[one.name].sources
            if is_own and text is not None and _unquoted(one.name) not in _unquoted(text):
                continue
            if is_own and _is_relative(one) and os.getcwd() != self._folder:
                raise ConfigError(
                    f"input {one.name!r} is relative to {self._folder}, which is no longer the "
                    "working directory: change back, or give the context an absolute path"
                )
            used.append(one)
        return tuple(used)


def _unquoted(text: str) -> str:
    return text.lower().replace('"', "")


def _is_relative(one: NamedInput) -> bool:
    paths = (it if is_uri(it) else re.sub(r"^(delta|iceberg):", "", it) for it in one.sources)
    return not all(is_uri(path) or os.path.isabs(path) for path in paths)
