"""Keeps pyarrow from importing pandas, which takes a third of a worker's start.

pyarrow tries to import pandas when it first converts Python values, and remembers a failure. A
worker therefore hides pandas during its own imports. Only a user's function can pass pandas objects
to pyarrow, so a job with such a function calls :func:`reveal_pandas`.

pyarrow does not document this behaviour; ``tests/dependencies/test_pandas_import.py`` checks it.
Type inference has a separate import, so ``pa.array([1.0])`` without a type still loads pandas.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Iterable
from contextlib import suppress
from importlib import import_module

WITHOUT_PANDAS = "-pandas"
"""A marker in a list of modules: pandas is hidden while the modules after it are imported."""


class PandasHider:
    """A finder that makes ``import pandas`` fail while it is first in ``sys.meta_path``."""

    has_hidden = False
    """Whether an import was refused, so that pyarrow may believe pandas is not installed."""

    def find_spec(self, name: str, *_: object, **__: object) -> None:
        """Refuse pandas, and leave every other module to the next finder."""
        if name == "pandas":
            PandasHider.has_hidden = True
            raise ModuleNotFoundError(name)


def import_all(modules: Iterable[str]) -> None:
    """Import the ``modules`` of a worker, and exclude them from garbage collection."""
    gc.disable()  # imports leave no garbage worth collecting
    finders = sys.meta_path.copy()
    try:
        for module in modules:
            if module == WITHOUT_PANDAS:
                sys.meta_path.insert(0, PandasHider())
            else:
                import_module(module)
    finally:
        sys.meta_path[:] = finders
        gc.freeze()
        gc.enable()


def reveal_pandas() -> None:
    """Make pyarrow look for pandas again, if pandas was hidden.

    Otherwise pyarrow would treat a ``Series`` as a list, and its NaN as a value instead of a null.
    """
    if PandasHider.has_hidden:
        PandasHider.has_hidden = False
        with suppress(ImportError):  # pandas is optional
            import_module("pyarrow").nulls(0).to_pandas()  # retries the import
