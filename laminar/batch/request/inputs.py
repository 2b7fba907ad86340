"""Turns the data that a caller passes into the named inputs of a ``JobSpec``.

Workers read only files. Any other data, such as a table in memory or a Ray Dataset, is therefore
*staged*: written to temporary files before the job starts.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, Protocol, TypeAlias, runtime_checkable

from laminar.batch.request.distributed_input import DaskFrame, RayDataset, engine_of, staged_blocks
from laminar.batch.request.options import Name, ReadOptions, column_names
from laminar.batch.request.spec import NamedInput
from laminar.errors import ArgumentError, ConfigError
from laminar.io.input_options import InputOptions
from laminar.support.libraries import is_instance
from laminar.support.paths import expanded, user_path

STREAM: Final = "the data"
"""The name of an in-memory stream in messages."""


@runtime_checkable
class ArrowStream(Protocol):
    """A pyarrow table or reader, a polars or pandas frame, a DuckDB relation, and others."""

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """See the Arrow PyCapsule interface."""


Data: TypeAlias = Name | Iterable[Name] | ArrowStream | RayDataset | DaskFrame
"""Everything that a caller can pass as one input."""

DATA_REMEDY: Final = (
    "convert a dict of columns with pyarrow.table(columns), or a list of rows with "
    "pyarrow.Table.from_pylist(rows)"
)


def input_names(data: Data, argument: str = "data") -> tuple[str, ...]:
    """The paths and URIs of ``data``, or the placeholder ``STREAM`` if it must be staged."""
    if isinstance(data, ArrowStream) or engine_of(data):
        return (STREAM,)
    if hasattr(data, "__dask_graph__"):  # iterating would compute it, and yield values as paths
        raise ConfigError(f"a Dask {type(data).__name__} is not an input: pass a DataFrame")
    if is_instance(data, "datasets", "Dataset"):  # its attribute `data` ignores shuffle and filter
        raise ArgumentError(
            f'{argument} is a datasets.Dataset: pass dataset.with_format("arrow")[:], or the file '
            "that dataset.to_parquet(path) writes"
        )
    names = [data] if isinstance(data, str | os.PathLike) else data
    usage = (
        f"{argument} must be file paths, or a frame, table or reader, got a {type(data).__name__}"
    )
    if not isinstance(names, Iterable):
        raise ArgumentError(f"{usage}: collect it first")
    paths = []
    for name in names:
        if isinstance(data, Mapping) or not isinstance(name, str | os.PathLike):
            raise ArgumentError(f"{usage}: {DATA_REMEDY}")
        paths.append(expanded(name, argument))
    return tuple(paths)


def make_named_inputs(
    sources: Mapping[str, tuple[str, ...]], reading: InputOptions, **options: Any
) -> tuple[NamedInput, ...]:
    """Make a named input without a key for each entry of ``sources``.

    ``reading`` has the default options, which ``options`` override as in :func:`with_options`.
    """
    inputs = [NamedInput(name, files, (), reading) for name, files in sources.items()]
    return with_options(inputs, options)


def with_options(
    inputs: Sequence[NamedInput], options: Mapping[str, Any]
) -> tuple[NamedInput, ...]:
    """Copy ``inputs`` with other values for some fields of their ``InputOptions``.

    An option has one value for all inputs, or values by input name::

        {"union_by_name": True, "where": {"orders": "price > 0"}}

    Raises :class:`~laminar.errors.ConfigError`.
    """
    check_names([named_input.name for named_input in inputs], options)
    updated_inputs = []
    for named_input in inputs:
        reading = replace(named_input.reading, **_options_for(named_input.name, options))
        updated_inputs.append(replace(named_input, reading=reading))
    _check_bad_rows_paths(updated_inputs)
    return tuple(updated_inputs)


def with_own_options(named_input: NamedInput, options: ReadOptions) -> NamedInput:
    """Apply the options of a call with a single input, none of which is by input name."""
    by_name = {option: {named_input.name: value} for option, value in options.given.items()}
    return with_options([named_input], by_name)[0]


def _options_for(input_name: str, options: Mapping[str, Any]) -> dict[str, Any]:
    """The values of ``options`` that apply to one input, in the types of ``InputOptions``."""
    values = {}
    for option, value in options.items():
        if not isinstance(value, Mapping):
            values[option] = value
        elif input_name in value:
            values[option] = value[input_name]
    if values.get("select") is not None:
        values["select"] = column_names(values["select"])
    for option in values.keys() & {"folder_types", "json_types"}:
        values[option] = dict(values[option] or {})
    if values.get("bad_rows") is not None:
        values["bad_rows"] = os.path.expanduser(values["bad_rows"])
    return values


def _check_bad_rows_paths(inputs: Sequence[NamedInput]) -> None:
    given = (named_input.reading.bad_rows for named_input in inputs)
    paths = [os.path.realpath(path) for path in given if path]
    if len(set(paths)) < len(paths):
        raise ConfigError("each input requires its own path for bad rows")


def check_names(names: Collection[str], options: Mapping[str, object]) -> None:
    """Raise :class:`~laminar.errors.ConfigError` if an option names an unknown input."""
    for option, value in options.items():
        if not isinstance(value, Mapping):
            continue
        unknown_names = value.keys() - set(names)
        if unknown_names:
            raise ConfigError(
                f"{option} names {min(unknown_names)!r}, but the inputs are {', '.join(names)}"
            )


def check_table_names(names: Collection[str]) -> None:
    """Raise :class:`~laminar.errors.ConfigError` unless a query can tell these inputs apart."""
    if len({name.lower() for name in names}) < len(names):
        raise ConfigError("the names of inputs must differ in more than case, which SQL ignores")


def with_staged(
    inputs: Sequence[NamedInput], data: Mapping[str, Data], cleanup: ExitStack, **placement: Any
) -> tuple[NamedInput, ...]:
    """Stage the ``data`` that is not in files, and return ``inputs`` with those files as sources.

    An object that is passed under two names is read once. Closing ``cleanup`` deletes the files.
    ``placement`` has the keyword arguments of :func:`~.distributed_input.staged_blocks`.
    """
    staged_sources: dict[int, tuple[str, ...]] = {}  # by the id() of the caller's object
    updated_inputs = []
    for named_input in inputs:
        value = data.get(named_input.name)
        if id(value) not in staged_sources:
            if engine_of(value):
                blocks = staged_blocks(value, f"input {named_input.name!r}", **placement)
                staged_sources[id(value)] = cleanup.enter_context(blocks)
            elif isinstance(value, ArrowStream):
                staged_sources[id(value)] = _stage_stream(value, named_input, cleanup, placement)
        sources = staged_sources.get(id(value), named_input.sources)
        updated_inputs.append(replace(named_input, sources=sources))
    return tuple(updated_inputs)


def _stage_stream(
    stream: ArrowStream, named_input: NamedInput, cleanup: ExitStack, placement: Mapping[str, Any]
) -> tuple[str, ...]:
    """Write a stream to files that all workers can read, and return the input's new sources."""
    is_on_cluster = placement["on"] is not None
    if is_on_cluster and not placement["staging"]:
        raise ConfigError(
            f"input {named_input.name!r} is in memory, but a cluster reads shared files: set "
            "staging to a folder or URI that every machine can read"
        )
    selected_columns = named_input.reading.select or ()
    required_columns = (*named_input.by, *selected_columns)
    folder = cleanup.enter_context(
        staged_stream(stream, required_columns, named_input.reading.where)
    )
    if not is_on_cluster:
        return (str(folder),)

    from laminar.io.write.block_files import moved_files

    return cleanup.enter_context(moved_files(folder, user_path(placement["staging"], "staging")))


def staged_stream(
    stream: ArrowStream, columns: Sequence[str], where: str | None
) -> AbstractContextManager[Path]:
    """Stage a stream in a temporary folder, which the returned context manager yields.

    A stream that lacks one of the ``columns``, or does not fit the filter ``where``, is refused
    before any file is written.
    """
    from laminar.io.read.where.row_filter import RowFilter
    from laminar.io.schema import check_columns
    from laminar.io.write.stream_files import open_stream, stream_files

    reader = open_stream(stream)
    check_columns(reader.schema, columns, STREAM)
    if where is not None:
        RowFilter(where, reader.schema, STREAM)  # raises if the filter does not fit the schema
    return stream_files(reader)
