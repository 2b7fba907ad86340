"""The entry point of a worker process; see :mod:`.worker.process`."""

import gc
import os
import sys
from collections.abc import Callable
from importlib import import_module

from laminar.repartition.__main__ import keep_freed_pages

SMALL_LIMIT_BYTES = 512 << 20
"""DataFusion's allocator keeps up to 150 MiB of freed pages, for which a smaller limit has no room.
Returning them at once would slow a query that does not spill by about 40%."""


class _WithoutPandas:
    def find_spec(self, name: str, *_: object, **__: object) -> None:
        if name == "pandas":
            raise ModuleNotFoundError(name)


def load() -> Callable[[], None]:
    """Configure the allocators, import the libraries, and return the worker's entry point."""
    keep_freed_pages()
    if int(sys.argv[3]) < SMALL_LIMIT_BYTES:
        os.environ.setdefault("MIMALLOC_PURGE_DELAY", "0")
        os.environ.setdefault("MIMALLOC_ALLOW_THP", "0")  # a huge page is resident as a whole
    gc.disable()  # imports leave no garbage worth collecting
    # Importing DataFusion has pyarrow import pandas, which takes a third of the start. Only a
    # user's function can need pyarrow to know pandas.
    finders = sys.meta_path.copy()
    if sys.argv.pop() == "without-functions":
        sys.meta_path.insert(0, _WithoutPandas())
    import_module("datafusion")
    sys.meta_path[:] = finders
    from laminar.query.worker.process import main

    gc.freeze()
    gc.enable()
    return main


if __name__ == "__main__":
    load()()
