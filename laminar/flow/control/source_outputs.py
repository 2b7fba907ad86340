"""Finds out where the rows of each source go: that decides their types and their order."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import chain

import pyarrow as pa
import pyarrow.compute as pc

from laminar.errors import OutputError
from laminar.flow.connectors.parquet_sink import ParquetFolder
from laminar.flow.connectors.source_context import Outputs
from laminar.flow.connectors.table_sink import TableSink
from laminar.flow.execution_plan import Branch, Plan, SourceStage, Stage
from laminar.flow.operators.aggregates import Aggregates
from laminar.flow.operators.ranking import Ranking
from laminar.flow.runtime.folder_clock import event_times_of, folder_branches
from laminar.flow.staging.delta_sink import KeyedDeltaSink
from laminar.flow.staging.sink import StagedSink
from laminar.flow.steps import Filter, Map, Upsert
from laminar.io.commit.tables import Table, load_table
from laminar.io.nested import is_text
from laminar.io.output_options import OutputOptions


def outputs_by_source(
    plan: Plan, open_table: Callable[[OutputOptions], Table] = load_table
) -> dict[str, Outputs]:
    """Where the rows of each source go, by its name. Opens the tables that the job writes to."""
    tables, columns = _written_tables(plan, open_table)
    fields = chain.from_iterable(columns.values())
    texts = frozenset(field.name for field in fields if is_text(field.type))
    outputs = {}
    for source in plan.sources:
        direct = list(_direct_file_sinks(plan, source))
        is_only_output = len(direct) == len(source.outputs) == 1
        only_columns = columns.get(direct[0]) if is_only_output else None
        stages = _downstream(plan, source)
        times = event_times_of(folder_branches(plan, source))
        needs_order = any(stage.follows_source for stage in plan.consumers(source).values())
        places, plain_folders = [], []
        for stage in stages:
            for branch in (*stage.outputs, *stage.late.values()):
                places += _places(branch, tables.get(branch.name))
                if type(branch.sink) is ParquetFolder:
                    plain_folders.append(branch.sink.path)
        outputs[source.name] = Outputs(
            are_files=bool(direct),
            table=only_columns or None,
            texts=texts,
            places=tuple(places),
            plain_folders=tuple(plain_folders),
            is_filtered=_is_filtered(source, stages),
            needs_order=needs_order,
            has_one_reader=plan.has_one_reader(source),
            time_columns=times.columns if times else (),
            ordered=_ordered_columns(stages),
            conditions=_conditions([source, *stages]),
        )
    return outputs


def _written_tables(
    plan: Plan, open_table: Callable[[OutputOptions], Table]
) -> tuple[dict[str, Table], dict[str, pa.Schema]]:
    """The table of each table sink and its columns, both by the name of the sink."""
    tables, columns = {}, {}
    for stage in plan.stages:
        for branch in stage.outputs:
            if isinstance(branch.sink, TableSink | KeyedDeltaSink):
                with suppress(OutputError):  # planning the sink reports it
                    tables[branch.name] = open_table(branch.sink.writing)
                    columns[branch.name] = tables[branch.name].schema_for(pa.schema([]))
    return tables, columns


def _direct_file_sinks(plan: Plan, source: SourceStage) -> Iterator[str]:
    """The file and table sinks that get the source's rows with no function or stateful step."""
    links = set()
    for branch in source.outputs:
        if not any(isinstance(operation, Map) for operation in branch.operations):
            links.add(branch.name)
    for stage in plan.stages:
        keeps_rows = stage.operator is None or isinstance(stage.reduction, Upsert)
        if keeps_rows and any(link.name in links for link in stage.inputs):
            for output in stage.outputs:
                if isinstance(output.sink, ParquetFolder | KeyedDeltaSink):
                    yield output.name


def _downstream(plan: Plan, source: SourceStage) -> list[Stage]:
    """The stages that the source's rows reach."""
    links, stages = {branch.name for branch in source.outputs}, []
    for stage in plan.stages:
        if any(link.name in links for link in stage.inputs):
            links.update(stage.output_links)
            stages.append(stage)
    return stages


def _ordered_columns(stages: list[Stage]) -> frozenset[str]:
    names: set[str | None] = set()
    for stage in reversed(stages):
        match stage.reduction:
            case Aggregates(columns=columns):
                for name, source, function in columns:
                    is_passed_on = function in ("first", "last") and name in names
                    if is_passed_on or function in ("min", "max"):
                        names.add(source)
            case Ranking(order=order):
                names.update(dict(order))
    return frozenset(filter(None, names))


def _conditions(stages: list[SourceStage | Stage]) -> str:
    functions = (it for stage in stages for branch in stage.outputs for it in branch.functions)
    return " ".join(str(it) for it in functions if isinstance(it, pc.Expression))


def _is_filtered(source: SourceStage, stages: list[Stage]) -> bool:
    operations = (operation for branch in source.outputs for operation in branch.operations)
    has_filter = any(isinstance(operation, Filter | Map) for operation in operations)
    return has_filter or any(stage.operator is not None for stage in stages)


def _places(branch: Branch, table: Table | None) -> list[str]:
    """The names under which a watched folder could meet the output of a sink."""
    sink = branch.sink
    if isinstance(sink, StagedSink):
        own = [sink.path] if isinstance(sink, KeyedDeltaSink) else []
        return own if sink.rejected is None else [*own, sink.rejected]
    if not isinstance(sink, ParquetFolder):
        return []
    if sink.kind != "iceberg":
        return [sink.path]
    folders = [table.folder.removesuffix("/data")] if table else []
    return [str(sink.writing.table), *folders]
