"""Imports DataFusion without pandas, which would take a fifth of the time of a small query.

Only DataFusion's module of Spark functions loads pandas, because it makes a pyarrow scalar. Laminar
does not use that module, so it is imported when the user's program first asks for it.
"""

from __future__ import annotations

import sys
import threading
from importlib import import_module
from types import ModuleType
from typing import Final

from laminar.support.lazy_exports import Importing

_FUNCTIONS: Final = "datafusion.functions"
_SPARK: Final = f"{_FUNCTIONS}.spark"
_lock: Final = threading.Lock()


def import_datafusion() -> None:
    """Does nothing if the process has DataFusion already."""
    with _lock:
        if "datafusion" in sys.modules:
            return
        sys.modules[_SPARK] = ModuleType(_SPARK)
        try:
            with Importing():
                namespace = vars(import_module(_FUNCTIONS))
        finally:
            del sys.modules[_SPARK]
        del namespace["spark"]
        namespace["__getattr__"] = _spark_on_demand


def _spark_on_demand(name: str) -> ModuleType:
    if name != "spark":
        raise AttributeError(f"module {_FUNCTIONS!r} has no attribute {name!r}")
    return import_module(_SPARK)
