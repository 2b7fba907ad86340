"""The entry point of a worker process: ``python -m laminar.repartition NUMBER …``."""

import gc
from collections.abc import Callable
from importlib import import_module

from laminar.batch.worker.allocators import keep_freed_pages

WORKER_MODULE = "laminar.repartition"


def worker_arguments(workers: int, memory_limit_bytes: int, number: int) -> list[str]:
    """The arguments of the worker in slot ``number``."""
    return [str(number), str(workers), str(memory_limit_bytes)]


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
