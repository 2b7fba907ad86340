"""Keeps pyarrow from importing pandas, which takes a third of a worker's start.

Only a user's function can need pyarrow to know pandas.
"""

from __future__ import annotations

from contextlib import suppress
from importlib import import_module


class PandasHider:
    """A finder for ``sys.meta_path``."""

    has_hidden = False

    def find_spec(self, name: str, *_: object, **__: object) -> None:
        """Raises for pandas, and leaves other modules to the next finder."""
        if name == "pandas":
            PandasHider.has_hidden = True
            raise ModuleNotFoundError(name)


def reveal_pandas() -> None:
    """Without this, pyarrow would go on taking a series for a list, and its NaN for a value."""
    if PandasHider.has_hidden:
        PandasHider.has_hidden = False
        with suppress(ImportError):  # pandas is optional
            import_module("pyarrow").nulls(0).to_pandas()  # makes it look for pandas again
