"""Plans and runs a whole query, or a shared one, in one task, if it cannot be distributed."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from laminar.io.read.parquet import checksums
from laminar.io.read.sources import local_path
from laminar.query.engine import Engine, plan_metrics, with_types
from laminar.query.inputs.plain_files import link_files
from laminar.query.inputs.store import register_shared
from laminar.query.inputs.tables import Table
from laminar.query.job import QueryPlan
from laminar.query.memory import split_batch
from laminar.query.worker.feeds import Fetch

if TYPE_CHECKING:
    from laminar.batch.worker.attempt import Attempt


def fetch_shared(engine: Engine, attempt: Attempt, fetches: Iterable[Fetch]) -> None:
    """Register the results of earlier shared queries. The name of a fetch is its query's number."""
    for fetch in fetches:
        batches = (
            with_types(part, fetch.schema)
            for batch in fetch.batches(attempt)
            for part in split_batch(batch, engine.memory.batch_bytes)
        )
        register_shared(engine, int(fetch.name), fetch.schema, [batches])


def run_script(engine: Engine, plan: QueryPlan, spills: list[int]) -> Iterator[pa.RecordBatch]:
    """Register the inputs, run the shared queries, and yield the batches of the result.

    The spilled bytes of each query are appended to ``spills`` after its last batch.
    """
    for table in plan.tables.values():
        _register_table(engine, table)
    if not plan.logical:  # logical plans already contain the views
        for view in plan.script.views:
            engine.create_view(view)
    shared_count = len(plan.script.shared)
    for number in range(shared_count):
        frame = _data_frame(engine, plan, number)
        schema = engine.result_schema(frame)
        batches = (with_types(batch, schema) for batch in _execute(frame, spills))
        register_shared(engine, number, schema, [batches])
    # Yielding keeps the engine alive, and with it the idle sorts that leave room in the pool.
    yield from _execute(_data_frame(engine, plan, shared_count), spills)


def _register_table(engine: Engine, table: Table) -> None:
    if table.is_plain:
        link_files(table, engine)
    table.register(engine, [table.plan.splits])
    if table.is_plain:  # DataFusion scans the files, and ignores their checksums
        for split in table.files:
            checksums.verify(local_path(split.source) or split.source, table.schema.names)


def _data_frame(engine: Engine, plan: QueryPlan, number: int) -> Any:
    """The data frame for one of the script's queries, from its logical plan or else its text."""
    from datafusion import LogicalPlan

    if not plan.logical:
        return engine.query(plan.script.queries[number])
    logical = LogicalPlan.from_bytes(engine.context, plan.logical[number])
    return engine.context.create_dataframe_from_logical_plan(logical)


def _execute(frame: Any, spills: list[int]) -> Iterator[pa.RecordBatch]:
    for batch in frame.execute_stream():
        yield batch.to_pyarrow()
    spilled_bytes, _ = plan_metrics(frame.execution_plan())
    spills.append(spilled_bytes)
