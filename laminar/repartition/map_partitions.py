"""``map_partitions``: shuffle several inputs by key and run a function on each partition."""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeAlias, TypeVar, overload

from laminar.errors import ConfigError
from laminar.hosting.cores import WorkerSize
from laminar.hosting.network import JobCompression, NetworkOptions
from laminar.hosting.opening import serve_elsewhere
from laminar.io.input_options import CsvOptions, InputOptions
from laminar.io.output_options import OutputFormat, OutputOptions
from laminar.io.read.plan import SourceFormat
from laminar.repartition.distributed_input import engine_of, staged_blocks
from laminar.repartition.function import PackedFunction
from laminar.repartition.run_shuffle import (
    ArrowStream,
    Data,
    Name,
    column_names,
    input_names,
    open_cluster,
    run_spec,
    staged,
)
from laminar.repartition.sizing import Sizing
from laminar.repartition.spec import Compute, JobSpec, NamedInput
from laminar.repartition.summary import OnProgress, Summary

if TYPE_CHECKING:
    import pyarrow as pa

T = TypeVar("T")
Columns: TypeAlias = str | Sequence[str]
PerInput: TypeAlias = T | Mapping[str, T]
"""One value for all inputs, or values by input name."""


@overload
def map_partitions(
    function: Callable[..., object], inputs: Mapping[str, Data], *, out: Name, **options: Any
) -> Summary: ...
@overload
def map_partitions(
    function: Callable[..., object], inputs: Mapping[str, Data], *, out: None = None, **options: Any
) -> pa.RecordBatchReader: ...
def map_partitions(  # type: ignore[misc] # the overloads take these options and no others
    function: Callable[..., object],
    inputs: Mapping[str, Data],
    *,
    by: PerInput[Columns],
    out: Name | None = None,
    broadcast: Columns | Mapping[str, Data] = (),
    partitions: int | None = None,
    select: PerInput[Columns | None] = None,
    where: PerInput[str | None] = None,
    union_by_name: PerInput[bool] = False,
    input_format: PerInput[SourceFormat | None] = None,
    csv: PerInput[CsvOptions] = CsvOptions(),  # noqa: B008 - immutable
    folder_types: Mapping[str, Mapping[str, str]] | None = None,
    bad_rows: PerInput[Name | None] = None,
    sort_by: Columns = (),
    partition_by: Columns = (),
    row_group_rows: int | None = None,
    file_bytes: int | None = None,
    append: bool = False,
    table: str | None = None,
    replace_rows: bool = False,
    replace_partitions: bool = False,
    output_format: OutputFormat = "parquet",
    compression: str | None = None,
    overwrite: bool = False,
    workers: int | None = None,
    threads: int | None = None,
    memory_limit_bytes: int | None = None,
    on: str | None = None,
    scheduler: str | None = None,
    advertise: str | None = None,
    wire_compression: JobCompression = "auto",
    ports: str | None = None,
    interface: str | None = None,
    encryption: bool = True,
    staging: Name | None = None,
    on_progress: OnProgress | None = None,
) -> Summary | pa.RecordBatchReader:
    """Partition ``inputs`` by key and call ``function`` once per partition, in worker processes.

    ::

        def join(orders, items):
            return duckdb.connect().sql("from orders join items on o_orderkey = l_orderkey")

        laminar.map_partitions(join, inputs={"orders": "orders/", "items": "lineitem/"},
                               by={"orders": "o_orderkey", "items": "l_orderkey"}, out="joined/")

    The function receives one ``pyarrow.RecordBatchReader`` per input, by name; a second
    ``read_all()`` returns the rows again. Rows with equal keys are in the same call, in no
    particular order. It returns Arrow data, an iterator of such data, or None. After a worker is
    lost, its partitions are computed again.

    ``broadcast`` names inputs that every call receives whole, or maps further names to data.
    ``by``, ``select``, ``where`` and the format options take one value, or a mapping by input name.
    ``partitions`` defaults to a count that fits the inputs and ``memory_limit_bytes``, which is per
    worker. There is one worker per core by default; further ``threads`` only speed up reading. The
    other options are those of :func:`~laminar.run_shuffle`.

    Returns a summary once ``out`` is published, or without ``out`` a reader of all results. Raises
    a :class:`~laminar.errors.LaminarError` and publishes nothing on failure; a
    :class:`~laminar.errors.FunctionError` has the partition and the function's traceback.
    """
    data = all_inputs(inputs, broadcast, on)
    if out is None and (table or partition_by or append):
        raise ConfigError("table, partition_by and append require out")
    named = named_inputs(
        {name: input_names(one) for name, one in data.items()},
        by,
        [broadcast] if isinstance(broadcast, str) else broadcast,
        InputOptions(),
        select=select,
        where=where,
        union_by_name=union_by_name,
        format=input_format,
        csv=csv,
        folder_types=folder_types or {},
        bad_rows=bad_rows,
    )
    writing = OutputOptions(
        sort_by=column_names(sort_by),
        partition_by=column_names(partition_by),
        row_group_rows=row_group_rows,
        file_bytes=file_bytes,
        append=append,
        table=table,
        replace_rows=replace_rows,
        replace_partitions=replace_partitions,
    )
    sizing = Sizing.of_function(workers, threads, memory_limit_bytes)
    network = NetworkOptions(wire_compression, ports, interface, encryption)
    serve_elsewhere(on, advertise, scheduler, network)
    # Inputs may be staged inside the result's temporary folder, so they are deleted first.
    with ExitStack() as result_kept, ExitStack() as inputs_kept:
        spec = compute_spec(
            function,
            named,
            partitions,
            sizing.on_cluster([1]) if on else sizing.on_this_machine(),  # a cluster chooses below
            sizing=sizing,
            remote=on is not None,
            out=_temporary(result_kept) if out is None else os.fspath(out),
            writing=writing,
            output_format="arrow" if out is None else output_format,
            compression=compression,
            overwrite=overwrite,
        )
        spec = with_staged(spec, data, inputs_kept, staging=staging, on=on, scheduler=scheduler)
        host = open_cluster(on, sizing, network, scheduler=scheduler, advertise=advertise)
        if host is not None:
            inputs_kept.callback(host.close)
            spec = spec.resized(host.size)
        summary = run_spec(spec, on_progress, host, network)
        return _result(Path(spec.out), result_kept) if out is None else summary


def named_inputs(
    sources: Mapping[str, tuple[str, ...]],
    by: PerInput[Columns],
    broadcast: Collection[str],
    reading: InputOptions,
    **options: Any,
) -> tuple[NamedInput, ...]:
    """Give each input its key, and ``reading`` with its values of ``options``.

    Raises :class:`~laminar.errors.ConfigError`.
    """
    _check_names(sources, {"by": by, "broadcast": dict.fromkeys(broadcast)})
    keys = by if isinstance(by, Mapping) else dict.fromkeys(sources.keys() - set(broadcast), by)
    inputs = []
    for one in reading_inputs(sources, reading, **options):
        key = column_names(keys.get(one.name) or ())
        if bool(key) == (one.name in broadcast):
            raise ConfigError(f"input {one.name!r} must either have a key (by) or be broadcast")
        inputs.append(replace(one, by=key))
    keyed = [one for one in inputs if one.by]
    if not keyed:
        raise ConfigError("at least one input must have a key (by)")
    if len({len(one.by) for one in keyed}) > 1:
        found = "; ".join(f"{one.name}: {', '.join(one.by)}" for one in keyed)
        raise ConfigError(f"all keys must have the same number of columns, got {found}")
    return tuple(inputs)


def reading_inputs(
    sources: Mapping[str, tuple[str, ...]], reading: InputOptions, **options: Any
) -> tuple[NamedInput, ...]:
    """:func:`named_inputs` without keys."""
    _check_names(sources, options)
    inputs = []
    for name, files in sources.items():
        own = {
            option: value[name] if isinstance(value, Mapping) else value
            for option, value in options.items()
            if not isinstance(value, Mapping) or name in value
        }
        if own.get("select") is not None:
            own["select"] = column_names(own["select"])
        if own.get("bad_rows") is not None:
            own["bad_rows"] = os.fspath(own["bad_rows"])
        inputs.append(NamedInput(name, files, (), replace(reading, **own)))
    reports = [os.path.realpath(one.reading.bad_rows) for one in inputs if one.reading.bad_rows]
    if len(set(reports)) < len(reports):
        raise ConfigError("each input requires its own path for bad rows")
    return tuple(inputs)


def check_table_names(names: Collection[str]) -> None:
    """Raise :class:`~laminar.errors.ConfigError` unless a query can tell these inputs apart."""
    if len({name.lower() for name in names}) < len(names):
        raise ConfigError("the names of inputs must differ in more than case, which SQL ignores")


def _check_names(sources: Mapping[str, object], options: Mapping[str, object]) -> None:
    for option, value in options.items():
        if isinstance(value, Mapping) and (unknown := value.keys() - sources.keys()):
            raise ConfigError(
                f"{option} names {min(unknown)!r}, but the inputs are {', '.join(sources)}"
            )


def compute_spec(
    function: Callable[..., object],
    inputs: tuple[NamedInput, ...],
    partitions: int | None,
    size: WorkerSize,
    *,
    remote: bool = False,
    **options: Any,
) -> JobSpec:
    """The job that runs ``function``; ``options`` are further fields of it."""
    packed = PackedFunction.of(function, [one.name for one in inputs], remote=remote)
    return JobSpec(
        inputs=tuple(source for one in inputs for source in one.sources),
        compute=Compute(packed, inputs, choose_partitions=partitions is None),
        partitions=1 if partitions is None else partitions,
        **size._asdict(),
        save_every_s=math.inf,  # a later run could not tell whether the function has changed
        **options,
    )


def all_inputs(inputs: object, broadcast: object, on: str | None) -> dict[str, Data]:
    """The data by name. Raises :class:`~laminar.errors.ConfigError`."""
    if not isinstance(inputs, Mapping) or not all(isinstance(name, str) for name in inputs):
        raise ConfigError("inputs must map names to data, like {'orders': 'orders/'}")
    more = broadcast if isinstance(broadcast, Mapping) else {}
    if twice := inputs.keys() & more.keys():
        raise ConfigError(f"both inputs and broadcast have data for {min(twice)!r}")
    data = {**inputs, **more}
    streams = [
        name for name, one in data.items() if isinstance(one, ArrowStream) and not engine_of(one)
    ]
    if on is not None and streams:
        raise ConfigError(f"input {min(streams)!r} is in memory, but a cluster reads shared files")
    return data


def with_staged(spec: JobSpec, data: Mapping[str, Data], kept: ExitStack, **where: Any) -> JobSpec:
    """Write the inputs that are not files to files; one that is given twice is read once."""
    if spec.compute is None:
        return spec
    specs, inputs = spec.input_specs, []
    sources: dict[int, tuple[str, ...]] = {}
    for one in spec.compute.inputs:
        given = data[one.name]
        if id(given) not in sources:
            if engine_of(given):
                blocks = staged_blocks(given, f"input {one.name!r}", out=spec.out, **where)
                sources[id(given)] = kept.enter_context(blocks)
            elif isinstance(given, ArrowStream):
                sources[id(given)] = (str(kept.enter_context(staged(given, specs[one.name]))),)
        inputs.append(replace(one, sources=sources.get(id(given), one.sources)))
    return replace(spec, compute=replace(spec.compute, inputs=tuple(inputs)))


def _temporary(kept: ExitStack) -> Path:
    from laminar.io.write.temporary_folder import temporary_folder

    return kept.enter_context(temporary_folder()) / "result"


def _result(folder: Path, kept: ExitStack) -> pa.RecordBatchReader:
    """Stream the files of ``folder``; ``kept`` is closed when the reader ends or is dropped."""
    import pyarrow as pa

    paths = sorted(map(str, folder.glob("*.arrow")))
    if not paths:
        return pa.RecordBatchReader.from_batches(pa.schema([]), [])

    def schema_then_batches() -> Iterator[Any]:
        with kept.pop_all():
            for path in paths:
                with pa.OSFile(path, "rb") as file, pa.ipc.open_file(file) as reader:
                    if path == paths[0]:
                        yield reader.schema
                    yield from map(reader.get_batch, range(reader.num_record_batches))

    items = schema_then_batches()
    return pa.RecordBatchReader.from_batches(next(items), items)
