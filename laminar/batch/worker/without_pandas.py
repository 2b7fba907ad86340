"""Keeps pyarrow from importing pandas, which takes a third of a worker's start.

pyarrow tries to import pandas when it first converts Python values, and remembers a failure. A
worker therefore hides pandas during its own imports. Only a user's function can pass pandas objects
to pyarrow, so a job with such a function calls :func:`reveal_pandas`.

pyarrow does not document this behaviour; ``tests/dependencies/test_pandas_import.py`` checks it.
Type inference has a separate import, so ``pa.array([1.0])`` without a type still loads pandas.
"""

from __future__ import annotations

from contextlib import suppress
from importlib import import_module


class PandasHider:
    """A finder that makes ``import pandas`` fail while it is first in ``sys.meta_path``."""

    has_hidden = False
    """Whether an import was refused, so that pyarrow may believe pandas is not installed."""

    def find_spec(self, name: str, *_: object, **__: object) -> None:
        """Refuse pandas, and leave every other module to the next finder."""
        if name == "pandas":
            PandasHider.has_hidden = True
            raise ModuleNotFoundError(name)


def reveal_pandas() -> None:
    """Make pyarrow look for pandas again, if pandas was hidden.

    Otherwise pyarrow would treat a ``Series`` as a list, and its NaN as a value instead of a null.
    """
    if PandasHider.has_hidden:
        PandasHider.has_hidden = False
        with suppress(ImportError):  # pandas is optional
            import_module("pyarrow").nulls(0).to_pandas()  # retries the import
