"""What the calls of a context share: common arguments, catalog, storage and workers.

Queries, functions and ``register`` prepare the user's data in the same two steps. They first
*describe* it as named inputs, so that their arguments can be checked without reading any rows, and
then *stage* the data that is not in files.
"""

from __future__ import annotations

import os
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from laminar.batch.report.monitor import Monitor
from laminar.batch.request.inputs import Data, input_names, make_named_inputs
from laminar.batch.request.options import CallOptions, Name, ReadOptions, WriteOptions
from laminar.batch.request.spec import NamedInput
from laminar.batch.request.worker_options import WorkerOptions
from laminar.context.catalog import Catalog, CatalogEntry
from laminar.context.engine_threads import check_engine_threads
from laminar.context.runner import JobRunner
from laminar.context.storage import Storage, has_distributed_data
from laminar.errors import ConfigError
from laminar.io.input_options import InputOptions

if TYPE_CHECKING:  # a call of map_partitions alone does not wait for the query planner to load
    from laminar.context.statement_runner import StatementRunner

_Result = TypeVar("_Result")


class ContextState:
    """The catalog, storage and job runner of a context. Only one call at a time may use them."""

    def __init__(
        self, worker_options: WorkerOptions, read_options: ReadOptions, *, is_persistent: bool
    ) -> None:
        self.is_persistent = is_persistent
        """False for the single call of ``laminar.sql`` or ``laminar.map_partitions``."""
        self.catalog = Catalog()
        self.job_runner = JobRunner(worker_options, is_persistent=is_persistent)
        self.storage = Storage(worker_options, read_options.staging)
        self._runs_on_ray = worker_options.on == "ray"
        self._default_read_options: dict[str, Any] = {}
        """The context's read options that are not per input, and so apply to later inputs too."""
        for option, value in read_options.given.items():
            if not isinstance(value, Mapping):
                self._default_read_options[option] = value

    def describe_inputs(self, data: Mapping[str, Data]) -> tuple[NamedInput, ...]:
        """Describe ``data`` as inputs with the context's read options, without reading it.

        Data that is not in files has the placeholder ``STREAM`` as its source until it is staged.
        """
        if not all(isinstance(name, str) for name in data):
            raise ConfigError("inputs must map names to data, like {'orders': 'orders/'}")
        sources = {name: input_names(value, f"input {name!r}") for name, value in data.items()}
        return make_named_inputs(sources, InputOptions(), **self._default_read_options)

    def stage_inputs(
        self,
        inputs: Sequence[NamedInput],
        data: Mapping[str, Data],
        staging: Name | None,
        out: Name | None = None,
    ) -> tuple[NamedInput, ...]:
        """Write the ``data`` that is not in files, and return ``inputs`` with the new files."""
        if self._runs_on_ray and has_distributed_data(data):
            self.job_runner.pools.stop()  # Ray's own tasks need the cores
        stage = partial(self.storage.stage, inputs, data, staging, out)
        return self.job_runner.pools.caller.run(stage) if data else stage()

    def register_inputs(
        self, inputs: Sequence[NamedInput], data: Mapping[str, Data], staging: Name | None
    ) -> None:
        """Stage ``inputs``, and add them to the catalog."""
        staged_inputs = self.stage_inputs(inputs, data, staging)
        self.catalog = self.catalog.with_entries(map(CatalogEntry.of_input, staged_inputs))

    def prepare_catalog_query(
        self,
        query: str,
        monitor: Monitor,
        *,
        udfs: tuple[object, ...] = (),
        staging: Name | None = None,
    ) -> StatementRunner:
        """Prepare a query on the catalog alone, with default options and no output folder."""
        from laminar.context.statement_runner import StatementRunner
        from laminar.query.job import SqlJob

        check_engine_threads()
        job_runner = self.job_runner
        spec = job_runner.build_spec(
            self.catalog.inputs,
            partitions=None,
            sizing=job_runner.query_sizing,
            out=os.devnull,
            write_options=WriteOptions(),
        )
        job = SqlJob.of(query, spec, writes_files=False, functions=udfs)
        job = job_runner.reserve_query_workers(job)
        return StatementRunner(job, self.catalog, job_runner, self.storage, staging, monitor)


@dataclass(kw_only=True)
class Call(ABC, Generic[_Result]):
    """The arguments of a call, and the context on which it runs."""

    state: ContextState
    monitor: Monitor
    call_options: CallOptions
    read_options: ReadOptions
    write_options: WriteOptions
    out: Name | None = None
    partitions: int | None = None

    @property
    def publishes(self) -> bool:
        """Whether the result goes to the user's folder or table."""
        return self.out is not None or self.write_options.table is not None

    @abstractmethod
    def run(self, result_cleanup: ExitStack) -> _Result:
        """Run the call. The rows of a returned reader are in files that ``result_cleanup`` owns."""
