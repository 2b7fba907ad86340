"""One call of ``Context.map_partitions`` or ``map_batches``, from its arguments to its result.

Every call is a job that writes files. They go to the user's ``out``, to a new table of the context
(``into``), or to a temporary folder that the returned reader reads.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import pyarrow as pa

from laminar.batch.output.results import read_result
from laminar.batch.request.default_out import out_or_default
from laminar.batch.request.inputs import STREAM, Data, with_options, with_own_options
from laminar.batch.request.options import Columns, Name, PerInput
from laminar.batch.request.spec import NamedInput
from laminar.batch.summary import Summary
from laminar.compute.function import BatchFunction, PackedFunction, identity_of, name_of
from laminar.compute.keys import with_keys
from laminar.context.catalog import Catalog, CatalogEntry
from laminar.context.state import Call
from laminar.errors import ConfigError
from laminar.io.write.temporary_folder import temporary_folder
from laminar.query.statements import select_all


@dataclass(kw_only=True)
class FunctionCall(Call[Summary | pa.RecordBatchReader]):
    """The arguments of a method that calls a function.

    Raises ``ConfigError`` if the options of the output conflict.
    """

    function: Callable[..., object] | BatchFunction
    inputs: Any
    """The ``inputs`` of ``map_partitions``, or the ``data`` of ``map_batches``."""
    by: PerInput[Columns] = ()
    into: str | None
    broadcast: Columns | Mapping[str, Data] = ()
    resume: bool | str = False

    def __post_init__(self) -> None:
        options = self.write_options
        if not self.publishes and (options.partition_by or options.append):
            raise ConfigError("partition_by and append require out or table")
        if self.into is not None and self.publishes:
            raise ConfigError("into names a table of a laminar.Context, and excludes out and table")
        if not self.publishes:
            # Tables and returned results use Arrow IPC, the only format that keeps every type.
            default_compression = None if self.into is None else "lz4"
            compression = options.compression or default_compression
            self.write_options = replace(options, output_format="arrow", compression=compression)

    def run(self, result_cleanup: ExitStack) -> Summary | pa.RecordBatchReader:
        """Run the call. The rows of a returned reader are in files that ``result_cleanup`` owns."""
        state = self.state
        if self.into is not None:
            replaceable = ("input", "table") if self.write_options.overwrite else ()
            state.catalog.check_available(self.into, replaceable, "drop it, or pass overwrite=True")
        inputs, data = self._named_inputs()
        if self.publishes:
            writing = self.write_options.output_options()
            self.out = out_or_default(
                self.out, writing, inputs, resume=self.resume, function=name_of(self.function)
            )
        if self.resume and not self._is_resumable(inputs):
            raise ConfigError("resume requires out, and inputs that are files: write them first")
        pack = partial(PackedFunction.of, self.function, [named.name for named in inputs])
        function = state.job_runner.pools.caller.run(pack)  # it may refer to thread-local proxies
        run_into = partial(self._run_job, function, inputs, data)

        if self.out is not None:
            return run_into(self.out)
        if self.into is not None:
            staging = self.read_options.staging
            table, summary = state.storage.create_table(self.into, staging, run_into)
            state.catalog = state.catalog.with_entries([CatalogEntry(table, "table")])
            return summary
        folder = result_cleanup.enter_context(temporary_folder())
        run_into(folder)
        return read_result(folder, result_cleanup)

    def _named_inputs(self) -> tuple[tuple[NamedInput, ...], Mapping[str, Data]]:
        """The inputs with their options and keys, and the data that was passed to this call."""
        state, catalog = self.state, self.state.catalog
        if isinstance(self.function, BatchFunction):
            names, data = _single_input(catalog, self.inputs)
            (only,) = (*catalog.inputs_named(names), *state.describe_inputs(data))
            return (with_own_options(only, self.read_options),), data
        names, data = _keyed_inputs(catalog, self.inputs, self.by)
        broadcast = [self.broadcast] if isinstance(self.broadcast, str) else list(self.broadcast)
        if isinstance(self.broadcast, Mapping):
            if duplicates := data.keys() & self.broadcast.keys():
                raise ConfigError(f"both inputs and broadcast have data for {min(duplicates)!r}")
            data |= self.broadcast
        names = [name for name in dict.fromkeys(names + broadcast) if name not in data]
        inputs = (*catalog.inputs_named(names), *state.describe_inputs(data))
        return with_keys(with_options(inputs, self.read_options.given), self.by, broadcast), data

    def _is_resumable(self, inputs: Sequence[NamedInput]) -> bool:
        return self.out is not None and _are_files(inputs)

    def _run_job(
        self,
        function: PackedFunction,
        inputs: tuple[NamedInput, ...],
        data: Mapping[str, Data],
        folder: Name,
    ) -> Summary:
        """Put all inputs in files, and run the job that writes the results to ``folder``."""
        job_runner = self.state.job_runner
        spec = job_runner.build_spec(
            inputs, self.partitions, job_runner.function_sizing, folder, self.write_options
        )
        staged_inputs = self.state.stage_inputs(inputs, data, self.read_options.staging, self.out)
        file_inputs = [self._materialize_if_view(named_input) for named_input in staged_inputs]
        spec = replace(spec.with_inputs(tuple(file_inputs)), resume=self.resume)
        identity = None
        if self._is_resumable(inputs):
            identity = job_runner.pools.caller.run(partial(identity_of, self.function))
        return job_runner.run_function(
            spec,
            function,
            self.monitor,
            writes_files=self.out is not None or self.into is not None,
            calls=self.call_options,
            identity=identity,
            reads_files=_are_files(inputs),
        )

    def _materialize_if_view(self, named_input: NamedInput) -> NamedInput:
        """Write the rows of a view to files, which last until the call ends."""
        name = named_input.name
        is_view = named_input.sources == (STREAM,) and name in self.state.catalog.views.names
        if not is_view:
            return named_input
        query = select_all(name)
        staging = self.read_options.staging
        runner = self.state.prepare_catalog_query(query, self.monitor, staging=staging)
        return replace(named_input, sources=runner.materialize(name, query).input.sources)


def _keyed_inputs(
    catalog: Catalog, inputs: Mapping[str, Data] | Sequence[str] | None, by: PerInput[Columns]
) -> tuple[list[str], dict[str, Data]]:
    """Resolve the ``inputs`` of ``map_partitions`` to names in the catalog, or to data by name."""
    if isinstance(inputs, Mapping):
        return [], dict(inputs)
    kinds = catalog.kinds
    if inputs is None:
        all_inputs = [name for name, kind in kinds.items() if kind == "input"]
        inputs = list(by) if isinstance(by, Mapping) else all_inputs
    if not (inputs and kinds):
        raise ConfigError("inputs must map names to data, or list inputs of the context")
    for name in inputs:
        if name not in kinds:
            raise ConfigError(f"there is no input {name!r}: the context has {', '.join(kinds)}")
    return list(inputs), {}


def _single_input(catalog: Catalog, data: Data) -> tuple[list[str], dict[str, Data]]:
    """Resolve the ``data`` of ``map_batches``. A name in ``catalog`` hides a path of that name."""
    if isinstance(data, Mapping):
        raise ConfigError(
            "map_batches takes one input, so data cannot be a mapping: pass the input or its name, "
            "or convert a dict of columns with pyarrow.table(columns)"
        )
    name = data[0] if isinstance(data, list | tuple) and len(data) == 1 else data
    if isinstance(name, str) and name in catalog.kinds:
        return [name], {}
    return [], {"data": data}


def _are_files(inputs: Sequence[NamedInput]) -> bool:
    return all(STREAM not in named_input.sources for named_input in inputs)
