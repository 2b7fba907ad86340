"""Public names of a package that are imported at their first use, so a program loads what it uses.

The package's ``__init__.pyi`` lists the names, as ``from MODULE import NAME as NAME``. Type
checkers and editors read the same file.
"""

from __future__ import annotations

import gc
from importlib import import_module

TYPE_CHECKING = False  # type checkers treat it as True; avoids the cost of importing typing
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any


def export_lazily(package: dict[str, Any]) -> Callable[[str], object]:
    """Set ``__all__`` and ``__dir__`` in a package's globals, and return its ``__getattr__``."""
    stub = package["__loader__"].get_data(package["__file__"] + "i").decode()
    imports = (line.split() for line in stub.splitlines() if line.startswith("from "))
    modules = {name: module for _, module, _, name, *_ in imports}

    def load(name: str) -> object:
        if name in modules:
            with Importing():
                package[name] = getattr(import_module(modules[name]), name)
            return package[name]
        submodule = f"{package['__name__']}.{name}"
        try:
            return import_module(submodule)  # as in `flow.testing.JobTester`
        except ModuleNotFoundError as error:
            if not f"{submodule}.".startswith(f"{error.name}."):
                raise
        raise AttributeError(f"module {package['__name__']!r} has no attribute {name!r}")

    package["__all__"] = list(modules)
    package["__dir__"] = lambda: sorted({*package, *modules})
    return load


class Importing:
    """Pauses garbage collection for a block of imports, whose objects all survive."""

    def __enter__(self) -> None:
        self._was_enabled = gc.isenabled()
        if self._was_enabled:  # otherwise another thread's block may have ended meanwhile
            gc.disable()

    def __exit__(self, *_: object) -> None:
        if self._was_enabled:
            gc.enable()


class LazyModule:
    """Stands for a module that only annotations use, until one of them is evaluated."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __getattr__(self, attribute: str) -> object:
        return getattr(import_module(self._name), attribute)
