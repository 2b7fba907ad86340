"""The entry point of a worker: ``python -m laminar.batch NODE THREADS LIMIT CLUSTER MODULES``.

``LIMIT`` is the memory limit in bytes. ``MODULES`` names the modules that the tasks will need,
separated by spaces. An allocator reads its settings when its library is loaded, so this module
imports the worker only after it has made those settings.
"""

import gc
import os
import sys
from collections.abc import Callable, Iterable
from importlib import import_module

from laminar.batch.worker.allocators import PURGE_DELAY_MS, SMALL_LIMIT_BYTES, keep_freed_pages
from laminar.batch.worker.without_pandas import PandasHider

WITHOUT_PANDAS = "-pandas"
"""A marker in a list of modules: pandas is hidden while the modules after it are imported."""


def load(*modules: str) -> Callable[[], None]:
    """Import the worker and ``modules``, and return the worker's entry point.

    A host can call this once, and then fork several workers.
    """
    keep_freed_pages()
    _import_all(["laminar.batch.worker.process", *modules])
    return _main


def prepare(limit_bytes: str, modules: str) -> None:
    """Configure DataFusion's allocator, and import what the tasks will need."""
    if int(limit_bytes) < SMALL_LIMIT_BYTES:
        os.environ.setdefault("MIMALLOC_PURGE_DELAY", "0")
        os.environ.setdefault("MIMALLOC_ALLOW_THP", "0")  # a huge page is resident as a whole
    os.environ.setdefault("MIMALLOC_PURGE_DELAY", PURGE_DELAY_MS)
    _import_all(modules.split())


def _main() -> None:
    node, threads, limit_bytes, cluster, modules = sys.argv[1:]
    prepare(limit_bytes, modules)
    from laminar.batch.worker.process import main

    main(node, int(threads), int(limit_bytes), cluster)


def _import_all(modules: Iterable[str]) -> None:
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


if __name__ == "__main__":
    load()()
