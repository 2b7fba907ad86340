"""Plans a shared query that cannot be distributed as a stage with one task.

The task plans that *part* again, from its text, as it would a whole query: see
``worker.single_task``. ``corrections.rules.isolation`` keeps such parts small.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import chain
from typing import Any, Final

import pyarrow as pa

from laminar.query.compiling import Compiled
from laminar.query.distribution.cutting import spread
from laminar.query.distribution.filters.indexes import has_only_safe_predicates
from laminar.query.engine import Engine, engine_partitions
from laminar.query.inputs.store import TABLES_FOLDER, number_in_path
from laminar.query.job import QueryPlan
from laminar.query.memory import Memory
from laminar.query.plan import building
from laminar.query.plan import operators as ops
from laminar.query.plan.fields import Kind
from laminar.query.plan.operators import Exchange, Operator
from laminar.query.plan.protobuf import Message
from laminar.query.script import Script, shared_name

_FULL_SORT: Final = re.compile(r"^ *SortExec: expr=", re.MULTILINE)
"""Matches a sort in DataFusion's display of a plan, but not a top-k: ``SortExec: TopK``."""


def single_exchange(subtrees: Iterable[Operator], schema: pa.Schema) -> Exchange:
    """Build the exchange for a part, with the scans of its ``subtrees`` for estimates of sizes."""
    scans = _scans_in(subtrees)
    rows = Operator(Kind.UNION, Message(), scans) if scans else building.empty(Message())
    return replace(spread(rows, schema), is_single_task=True)


def _scans_in(subtrees: Iterable[Operator]) -> tuple[Operator, ...]:
    operators = chain.from_iterable(map(ops.walk_operators, subtrees))
    return tuple(operator for operator in operators if operator.kind in ops.FILE_SCANS)


def _with_pruning(part: QueryPlan, physical: Any, subtrees: Iterable[Operator]) -> QueryPlan:
    """Let DataFusion skip row groups where that is safe. A recursion scans them in each iteration.

    Laminar cannot do that itself, because the task plans its scans.
    """
    scans = [scan for scan in _scans_in(subtrees) if scan.kind is Kind.PARQUET_SCAN]
    if len(scans) != physical.display_indent().count("file_type=parquet"):
        return part  # a scan was not understood
    unsafe_scans = [scan for scan in scans if not has_only_safe_predicates(scan)]
    excluded = {number_in_path(scan, TABLES_FOLDER) for scan in unsafe_scans}
    tables = {
        number: replace(table, is_pruned_by_engine=table.has_trusted_indexes)
        for number, table in part.tables.items()
        if number not in excluded
    }
    return replace(part, tables={**part.tables, **tables})


def single_part(
    plan: QueryPlan,
    engine: Engine,
    compiled: Compiled,
    number: int,
    functions: Sequence[str],
    reason: Exception,
    subtrees: Iterable[Operator],
) -> QueryPlan:
    """Plan the shared query ``number``. ``reason`` names what cannot be distributed."""
    script = Script(compiled.script.shared[number])
    tables = {key: table for key, table in plan.tables.items() if script.reads(table.private_name)}
    part = replace(plan, tables=tables, script=script, schema=compiled.schemas[number])
    part = _with_pruning(part, compiled.plans[number], subtrees)
    if tables or any(script.reads(shared_name(earlier)) for earlier in range(number)):
        note = f"a part of the query runs in one task, because it has {reason}"
        part = replace(part, notes=(note,))
    if sort_count := count_full_sorts(compiled.plans[number]):
        part = with_room_for_sorts(part, engine.memory, sort_count)
    if script.calls_helper or any(name.lower() in script.text.lower() for name in functions):
        part = replace(part, logical=(compiled.logical_plan(number, engine),))
    return part


def count_full_sorts(physical: Any) -> int:
    """Count the sorts of one of DataFusion's plans, without top-k operators."""
    return len(_FULL_SORT.findall(physical.display_indent()))


def with_room_for_sorts(plan: QueryPlan, memory: Memory, sort_count: int) -> QueryPlan:
    """Change a plan for one task so that its sorts can spill.

    A sorted batch of string views is charged for all buffers of its run, so the tables avoid views.
    All sorts are open at the same time, in every partition, so the batches shrink accordingly.
    """
    tables = {number: replace(table, avoids_views=True) for number, table in plan.tables.items()}
    sorts_per_thread = sort_count * engine_partitions(memory.threads) // memory.threads
    row_bytes = max((table.plan.layout.row_bytes for table in tables.values()), default=1)
    batch_rows = replace(memory, sorts_per_thread=sorts_per_thread).batch_rows(row_bytes)
    batch_rows = min(batch_rows, plan.batch_rows)
    return replace(plan, tables=tables, batch_rows=batch_rows, sorts_per_thread=sorts_per_thread)
