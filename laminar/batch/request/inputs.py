"""The inputs that a caller passes: their names and options, and files for those in memory."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, Protocol, TypeAlias, runtime_checkable

from laminar.batch.request.distributed_input import DaskFrame, RayDataset, engine_of, staged_blocks
from laminar.batch.request.options import Name, column_names
from laminar.batch.request.spec import NamedInput
from laminar.errors import ConfigError
from laminar.io.input_options import InputOptions

STREAM: Final = "the data"
"""The name of an in-memory stream in messages."""


@runtime_checkable
class ArrowStream(Protocol):
    """A pyarrow table or reader, a polars or pandas frame, a DuckDB relation, and others."""

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """See the Arrow PyCapsule interface."""


Data: TypeAlias = Name | Iterable[Name] | ArrowStream | RayDataset | DaskFrame


def input_names(data: Data) -> tuple[str, ...]:
    """The paths and URIs of ``data``, or a placeholder for a stream."""
    if isinstance(data, ArrowStream) or engine_of(data):
        return (STREAM,)
    if hasattr(data, "__dask_graph__"):  # iterating would compute it, and yield values as paths
        raise ConfigError(f"a Dask {type(data).__name__} is not an input: pass a DataFrame")
    names = [data] if isinstance(data, str | os.PathLike) else data
    if not isinstance(names, Iterable):
        raise ConfigError(
            "the data must be file paths, or a frame, table or reader, got a "
            f"{type(data).__name__}: collect it first"
        )
    return tuple(os.fspath(name) for name in names)


def checked_data(inputs: object) -> dict[str, Data]:
    """The data by name. Raises :class:`~laminar.errors.ConfigError`."""
    if not isinstance(inputs, Mapping) or not all(isinstance(name, str) for name in inputs):
        raise ConfigError("inputs must map names to data, like {'orders': 'orders/'}")
    return dict(inputs)


def reading_inputs(
    sources: Mapping[str, tuple[str, ...]], reading: InputOptions, **options: Any
) -> tuple[NamedInput, ...]:
    """Inputs without keys, which have ``reading`` with their values of ``options``."""
    inputs = [NamedInput(name, files, (), reading) for name, files in sources.items()]
    return with_options(inputs, options)


def with_options(
    inputs: Sequence[NamedInput], options: Mapping[str, Any]
) -> tuple[NamedInput, ...]:
    """Apply fields of ``InputOptions``, each a value for all inputs or a mapping by name.

    Raises :class:`~laminar.errors.ConfigError`.
    """
    check_names([one.name for one in inputs], options)
    changed = []
    for one in inputs:
        own = {
            option: value[one.name] if isinstance(value, Mapping) else value
            for option, value in options.items()
            if not isinstance(value, Mapping) or one.name in value
        }
        if own.get("select") is not None:
            own["select"] = column_names(own["select"])
        if own.get("bad_rows") is not None:
            own["bad_rows"] = os.fspath(own["bad_rows"])
        changed.append(replace(one, reading=replace(one.reading, **own)))
    reports = [os.path.realpath(one.reading.bad_rows) for one in changed if one.reading.bad_rows]
    if len(set(reports)) < len(reports):
        raise ConfigError("each input requires its own path for bad rows")
    return tuple(changed)


def check_names(names: Collection[str], options: Mapping[str, object]) -> None:
    """Raise :class:`~laminar.errors.ConfigError` if an option is for an input that is not there."""
    for option, value in options.items():
        if isinstance(value, Mapping) and (unknown := value.keys() - set(names)):
            raise ConfigError(
                f"{option} names {min(unknown)!r}, but the inputs are {', '.join(names)}"
            )


def check_table_names(names: Collection[str]) -> None:
    """Raise :class:`~laminar.errors.ConfigError` unless a query can tell these inputs apart."""
    if len({name.lower() for name in names}) < len(names):
        raise ConfigError("the names of inputs must differ in more than case, which SQL ignores")


def with_staged(
    inputs: Sequence[NamedInput], data: Mapping[str, Data], kept: ExitStack, **where: Any
) -> tuple[NamedInput, ...]:
    """Write the ``data`` that is not files to files; what is given twice is read once.

    ``where`` are the options of :func:`~.distributed_input.staged_blocks`.
    """
    sources: dict[int, tuple[str, ...]] = {}
    for one in inputs:
        if id(given := data.get(one.name)) in sources:
            continue
        if engine_of(given):
            blocks = staged_blocks(given, f"input {one.name!r}", **where)
            sources[id(given)] = kept.enter_context(blocks)
        elif isinstance(given, ArrowStream):
            columns = (*one.by, *(one.reading.select or ()))
            if where["on"] is not None and not where["staging"]:
                raise ConfigError(
                    f"input {one.name!r} is in memory, but a cluster reads shared files: set "
                    "staging to a folder or URI that every machine can read"
                )
            folder = kept.enter_context(staged(given, columns, one.reading.where))
            sources[id(given)] = (str(folder),)
            if where["on"] is not None:
                from laminar.io.write.block_files import moved_files

                sources[id(given)] = kept.enter_context(moved_files(folder, where["staging"]))
    return tuple(
        replace(it, sources=sources.get(id(data.get(it.name)), it.sources)) for it in inputs
    )


def staged(
    stream: ArrowStream, columns: Sequence[str], where: str | None
) -> AbstractContextManager[Path]:
    """Check a stream for the ``columns`` and the filter, and stage it in a temporary folder."""
    from laminar.io.read.where.row_filter import RowFilter
    from laminar.io.schema import check_columns
    from laminar.io.write.stream_files import open_stream, stream_files

    reader = open_stream(stream)
    check_columns(reader.schema, columns, STREAM)
    if where is not None:
        RowFilter(where, reader.schema, STREAM)
    return stream_files(reader)
