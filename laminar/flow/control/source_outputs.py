"""Finds out where the rows of each source go, so that text files can get the types of a table."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache

import pyarrow as pa

from laminar.errors import OutputError
from laminar.flow.connectors.parquet_sink import ParquetFolder
from laminar.flow.connectors.source_context import Outputs
from laminar.flow.connectors.table_sink import TableSink
from laminar.flow.execution_plan import Branch, Plan, SourceStage
from laminar.flow.steps import Map
from laminar.io.commit.tables import load_table
from laminar.io.nested import is_text


def outputs_by_source(plan: Plan) -> dict[str, Outputs]:
    """Opens the tables that the job writes to."""

    @cache
    def columns(name: str) -> pa.Schema:
        sink = sinks[name]
        try:
            return (
                load_table(sink.writing).schema_for(pa.schema([]))
                if isinstance(sink, TableSink)
                else pa.schema([])
            )
        except OutputError:  # planning the sink reports it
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
        outputs[source.name] = Outputs(
            bool(direct), (columns(direct[0]) or None) if is_only else None, texts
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
