"""Plans and runs a whole script in one task."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pyarrow as pa

from laminar.io.read.parquet import checksums
from laminar.io.read.sources import local_path
from laminar.query.engine import Engine, with_types
from laminar.query.inputs.tables import register_shared
from laminar.query.job import QueryPlan


def run_script(engine: Engine, plan: QueryPlan) -> Iterator[pa.RecordBatch]:
    """The result of the query."""
    # Parquet's statistics omit NaN, and there is no serialized plan to remove them from.
    engine.context.sql("set datafusion.execution.collect_statistics = false")
    for table in plan.tables.values():
        if table.is_plain:
            table.link(engine)
        table.register(engine, [table.plan.splits])
        for split in table.files if table.is_plain else ():
            checksums.verify(local_path(split.source) or split.source, table.schema.names)
    for view in () if plan.logical else plan.script.views:
        engine.create_view(view)
    for number in range(len(plan.script.shared)):
        frame = _frame(engine, plan, number)
        schema = engine.result_schema(frame)
        register_shared(
            engine, number, schema, [(with_types(it, schema) for it in _batches(frame))]
        )
    return _batches(_frame(engine, plan, len(plan.script.shared)))


def _frame(engine: Engine, plan: QueryPlan, number: int) -> Any:
    from datafusion import LogicalPlan

    if not plan.logical:
        return engine.query([*plan.script.shared, plan.script.text][number])
    logical = LogicalPlan.from_bytes(engine.context, plan.logical[number])
    return engine.context.create_dataframe_from_logical_plan(logical)


def _batches(frame: Any) -> Iterator[pa.RecordBatch]:
    return (batch.to_pyarrow() for batch in frame.execute_stream())
