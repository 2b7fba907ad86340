"""Runs ``laminar.sql`` or a map on a context of its own.

The imports of the driver and of a worker take most of the time of a small job. This module
therefore imports little, and starts the interpreter of the first worker before it imports the
context.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import ExitStack
from typing import Any

from laminar import compute, query
from laminar.batch.__main__ import WORKER_MODULE, worker_arguments
from laminar.batch.request.inputs import STREAM, Data, input_names, make_named_inputs
from laminar.batch.request.options import CallOptions, ReadOptions, WriteOptions, option_group
from laminar.batch.request.spec import JobSpec
from laminar.batch.request.worker_options import WorkerKeywords, WorkerOptions
from laminar.errors import LaminarError
from laminar.hosting.cores import WorkerSize
from laminar.hosting.local import LocalHost
from laminar.io.input_options import InputOptions
from laminar.support.lazy_exports import Importing


def single_call(method: str, subject: object, data: Any, **options: Any) -> Any:
    """Call a context's ``method`` with a query or a function, its ``data`` and ``options``."""
    names = options.keys() & WorkerKeywords.__annotations__.keys()
    worker_keywords = {name: options.pop(name) for name in names}
    workers, is_query = option_group(WorkerOptions, worker_keywords), method == "sql"
    with ExitStack() as stack:
        host = None
        if workers.on is None and not options.get("explain"):
            size = (workers.sizing() if is_query else workers.function_sizing()).on_this_machine()
            inputs = {"data": data} if method == "map_batches" else data
            if _seems_valid(inputs, options, size):
                host = LocalHost(size.workers, workers.network)
                modules = query.WORKER_MODULES if is_query else compute.WORKER_MODULES
                arguments = worker_arguments(0, 0, size, modules)
                stack.enter_context(host.preloading(WORKER_MODULE, [arguments]))
        with Importing():
            from laminar.context.context import SingleCallContext

        context = stack.enter_context(SingleCallContext(host, worker_keywords))
        return getattr(context, method)(subject, data, **options)


def _seems_valid(inputs: Mapping[str, Data], options: Mapping[str, Any], size: WorkerSize) -> bool:
    """Whether the plain values fit together. If not, no process starts, and the call says why."""
    options = {name: value for name, value in options.items() if _is_plain(value)}
    try:
        sources = {
            name: input_names(data) if _is_plain(data) else (STREAM,)
            for name, data in inputs.items()
        }
        reading = option_group(ReadOptions, options).given
        named_inputs = make_named_inputs(sources, InputOptions(), **reading)
        writing = option_group(WriteOptions, options).spec_fields()
        JobSpec.of_named(named_inputs, options.get("partitions"), size, out=os.devnull, **writing)
        option_group(CallOptions, options)
    except (LaminarError, TypeError, AttributeError, ValueError):
        return False
    return True


def _is_plain(value: object) -> bool:
    """Any other object may be readable only once, so only the call itself looks at it."""
    if type(value) is dict:
        return all(map(_is_plain, value.values()))
    if type(value) is list or type(value) is tuple:
        return all(map(_is_plain, value))
    return isinstance(value, str | int | float | os.PathLike | None)
