"""Finds out where the rows of each source go: that decides their types and their order."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from typing import Literal

import pyarrow as pa

from laminar.errors import OutputError
from laminar.flow.connectors.parquet_sink import ParquetFolder
from laminar.flow.connectors.source_context import Outputs
from laminar.flow.connectors.table_sink import TableSink
from laminar.flow.execution_plan import Branch, Plan, SourceStage, Stage
from laminar.flow.operators.aggregates import Aggregates
from laminar.flow.steps import Filter, Fold, Map
from laminar.io.commit.tables import Table, load_table
from laminar.io.nested import is_text
from laminar.io.output_options import OutputOptions


def outputs_by_source(
    plan: Plan, open_table: Callable[[OutputOptions], Table] = load_table
) -> dict[str, Outputs]:
    """Opens the tables that the job writes to."""

    @cache
    def table(name: str) -> Table | None:
        sink = sinks.get(name)
        try:
            return open_table(sink.writing) if isinstance(sink, TableSink) else None
        except OutputError:  # planning the sink reports it
            return None

    def columns(name: str) -> pa.Schema:
        with suppress(OutputError):  # likewise
            if (opened := table(name)) is not None:
                return opened.schema_for(pa.schema([]))
        return pa.schema([])

    sinks = {
        branch.name: branch.sink
        for stage in plan.stages
        for branch in stage.outputs
        if branch.sink is not None
    }
    texts = frozenset(
        field.name for name in sinks for field in columns(name) if is_text(field.type)
    )
    outputs = {}
    for source in plan.sources:
        direct = [
            branch.name
            for branch in _direct(plan, source)
            if isinstance(branch.sink, ParquetFolder)
        ]
        is_only = len(direct) == 1 == len(source.outputs)
        stages = _downstream(plan, source)
        branches = [branch for stage in stages for branch in (*stage.outputs, *stage.late.values())]
        places = tuple(
            place for branch in branches for place in _places(branch, table(branch.name))
        )
        outputs[source.name] = Outputs(
            bool(direct),
            (columns(direct[0]) or None) if is_only else None,
            texts,
            places,
            plain_folders=tuple(
                branch.sink.path for branch in branches if type(branch.sink) is ParquetFolder
            ),
            is_filtered=_is_filtered(source, stages),
            order=_order(source, stages),
        )
    return outputs


def _direct(plan: Plan, source: SourceStage) -> Iterator[Branch]:
    """The sinks that get the source's rows with no function or stateful step in between."""
    links = {
        branch.name
        for branch in source.outputs
        if not any(isinstance(op, Map) for op in branch.operations)
    }
    for stage in plan.stages:
        if stage.operator is None and any(link.name in links for link in stage.inputs):
            yield from stage.outputs


def _downstream(plan: Plan, source: SourceStage) -> list[Stage]:
    """The stages that the source's rows reach."""
    links, stages = {branch.name for branch in source.outputs}, []
    for stage in plan.stages:
        if any(link.name in links for link in stage.inputs):
            links |= {branch.name for branch in stage.outputs if branch.sink is None}
            stages.append(stage)
    return stages


def _is_filtered(source: SourceStage, stages: list[Stage]) -> bool:
    operations = (operation for branch in source.outputs for operation in branch.operations)
    has_filter = any(isinstance(operation, Filter | Map) for operation in operations)
    return has_filter or any(stage.operator is not None for stage in stages)


def _places(branch: Branch, table: Table | None) -> list[str]:
    """The names under which a watched folder could meet the output of a sink."""
    sink = branch.sink
    if not isinstance(sink, ParquetFolder):
        return []
    if sink.kind != "iceberg":
        return [sink.path]
    folders = [table.folder.removesuffix("/data")] if table else []
    return [str(sink.writing.table), *folders]


def _order(source: SourceStage, stages: list[Stage]) -> Literal["direct", "indirect"] | None:
    """See :attr:`.Outputs.order`."""
    links = {branch.name for branch in source.outputs}
    by_clock = {
        branch.name
        for branch in source.outputs
        if branch.event_time and branch.event_time.processing
    }
    are_direct = []
    for stage in stages:
        fold, inputs = stage.operator, {link.name for link in stage.inputs}
        if isinstance(fold, Fold) and isinstance(fold.reduction, Aggregates):
            functions = {function for _, _, function in fold.reduction.columns}
            if functions & {"first", "last"} and (fold.reduction.time is None or inputs & by_clock):
                are_direct.append(bool(inputs & links))
    if not are_direct:
        return None
    return "direct" if all(are_direct) else "indirect"
