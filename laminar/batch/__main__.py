"""The entry point of a worker: ``python -m laminar.batch NODE THREADS LIMIT MODULES``.

``LIMIT`` is the memory limit in bytes. ``MODULES`` names the modules that the tasks will need,
separated by spaces. An allocator reads its settings when its library is loaded, so this module
imports the worker only after it has made those settings.
"""

import os
import sys
from collections.abc import Callable, Sequence

from laminar.batch.worker.allocators import PURGE_DELAY_MS, SMALL_LIMIT_BYTES, keep_freed_pages
from laminar.batch.worker.without_pandas import import_all

WORKER_MODULE = "laminar.batch"


def worker_arguments(
    number: int, serial: int, size: tuple[int, int, int], modules: Sequence[str]
) -> list[str]:
    """The arguments of a pool's ``serial``-th process. ``size`` is a ``WorkerSize``."""
    _, threads, limit_bytes = size
    return [f"worker-{number}-{serial}", str(threads), str(limit_bytes), " ".join(modules)]


def load(*modules: str) -> Callable[[], None]:
    """Import the worker and ``modules``, and return the worker's entry point.

    A host can call this once, and then fork several workers.
    """
    keep_freed_pages()
    import_all(["laminar.batch.worker.process", *modules])
    return _main


def prepare(limit_bytes: str, modules: str) -> None:
    """Configure DataFusion's allocator, and import what the tasks will need."""
    if int(limit_bytes) < SMALL_LIMIT_BYTES:
        os.environ.setdefault("MIMALLOC_PURGE_DELAY", "0")
        os.environ.setdefault("MIMALLOC_ALLOW_THP", "0")  # a huge page is resident as a whole
    os.environ.setdefault("MIMALLOC_PURGE_DELAY", PURGE_DELAY_MS)
    import_all(modules.split())


def _main() -> None:
    node, threads, limit_bytes, modules = sys.argv[1:]
    prepare(limit_bytes, modules)
    from laminar.batch.worker.process import main

    main(node, int(threads), int(limit_bytes))


if __name__ == "__main__":
    load()()
