"""The entry point of a worker process: ``python -m laminar.repartition NUMBER …``."""

import gc
import os
from collections.abc import Callable
from importlib import import_module

KEEP_FREED_PAGES = "dirty_decay_ms:-1"
"""Row groups are freed and collected in cycles. jemalloc would unmap their pages under the GIL,
only to fault them in again. A worker near its limit releases them itself."""


def keep_freed_pages() -> None:
    """Configure jemalloc; call this before Arrow is imported."""
    given = os.environ.get("JE_ARROW_MALLOC_CONF")
    os.environ["JE_ARROW_MALLOC_CONF"] = ",".join(filter(None, [KEEP_FREED_PAGES, given]))


def load() -> Callable[[], None]:
    """Import the worker and return its entry point. Imports leave no garbage worth collecting."""
    keep_freed_pages()
    gc.disable()
    try:
        import anyio

        from laminar.repartition.protocol import prepare_decoding
        from laminar.repartition.worker.process import main

        # Done on first use otherwise, which is once per forked worker.
        prepare_decoding()
        import_module("encodings.idna")
        anyio.run(anyio.sleep, 0)
        return main
    finally:
        gc.freeze()
        gc.enable()


if __name__ == "__main__":
    load()()
