"""Hands batches to a serialized plan by reference, without a copy.

Such a plan cannot scan Python's objects, but it can call a Python function. So the file that the
plan scans has only a *ticket* for each batch, and a function returns the batch of a ticket::

    Projection(get_field(rows, '0') as a, get_field(rows, '1') as b)
      Projection(batch_of(ticket) as rows)
        ArrowScan(ticket)

A ticket is one run of the batch's number, as long as the batch. Its size is thus constant.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from typing import Any, Final

import pyarrow as pa

from laminar.arrow.unifying import concat
from laminar.query.engine import Engine
from laminar.query.inputs.store import write_arrow
from laminar.query.plan import building, scans
from laminar.query.plan.expressions import call, column
from laminar.query.plan.fields import Field, Schema
from laminar.query.plan.literals import literal
from laminar.query.plan.operators import Operator
from laminar.query.plan.protobuf import Message

COLUMNS_MAX: Final = 100
"""DataFusion copies the type of ``rows`` for each column, so loading a plan is quadratic."""

_TICKETS: Final = pa.schema({"ticket": pa.run_end_encoded(pa.int32(), pa.int64())})

_numbers: Final = count()
_batches: Final[dict[int, pa.StructArray]] = {}
"""The batches that the running tasks of this process hold, by their numbers."""


def can_hand_over(schema: pa.Schema) -> bool:
    """Whether the columns are few and flat. A function's result would lose their metadata."""
    return 0 < len(schema) <= COLUMNS_MAX and not any(
        field.metadata
        or pa.types.is_nested(field.type)
        or isinstance(field.type, pa.BaseExtensionType | pa.DictionaryType)
        for field in schema
    )


def hold(path: Path, batches: Iterable[pa.RecordBatch], cleanup: ExitStack) -> list[pa.RecordBatch]:
    """Keep ``batches`` until ``cleanup``, write their tickets to ``path``, and return them.

    Raises :class:`~laminar.errors.SpillError`.
    """
    held = []

    def tickets() -> Iterator[pa.RecordBatch]:
        for batch in batches:
            # DataFusion would charge a slice for the rows before it too.
            is_slice = any(array.offset for array in batch.columns)
            held.append(concat([batch]) if is_slice else batch)
            number = next(_numbers)
            _batches[number] = pa.StructArray.from_arrays(held[-1].columns, _keys(batch.schema))
            cleanup.callback(_batches.pop, number)
            run: list[Any] = [pa.array([len(batch)], pa.int32()), pa.array([number], pa.int64())]
            ticket = pa.Array.from_buffers(_TICKETS.types[0], len(batch), [None], children=run)
            yield pa.RecordBatch.from_arrays([ticket], schema=_TICKETS)

    write_arrow(path, _TICKETS, tickets())
    return held


def scan(engine: Engine, schema: pa.Schema, paths: Sequence[str], cleanup: ExitStack) -> Operator:
    """Build a scan of the batches whose tickets are in ``paths``. Load it before ``cleanup``."""
    from datafusion import ScalarUDF

    rows = pa.field("rows", pa.struct(zip(_keys(schema), schema.types, strict=True)))
    name = f"__batch_of_{next(_numbers)}"
    engine.context.register_udf(ScalarUDF(name, _batch_of, list(_TICKETS), rows, "volatile"))
    cleanup.callback(engine.context.deregister_udf, name)

    rows_type, *types = _encoded_types(engine, schema.insert(0, rows))
    tickets = scans.arrow_scan(engine.encoded_schema(_TICKETS), paths)
    batches = building.project(tickets, [("rows", call(name, rows_type, column("ticket", 0)))])
    values = (
        call("get_field", kind, column("rows", 0), literal(key, pa.string()))
        for key, kind in zip(_keys(schema), types, strict=True)
    )
    return building.project(batches, zip(schema.names, values, strict=True))


def _batch_of(ticket: Any) -> pa.StructArray:
    """DataFusion slices a ticket that is longer than the task's batch size."""
    return _batches[ticket.values[0].as_py()].slice(ticket.offset, len(ticket))


def _keys(schema: pa.Schema) -> list[str]:
    """Names for the columns, whose own may repeat."""
    return list(map(str, range(len(schema))))


def _encoded_types(engine: Engine, schema: pa.Schema) -> list[Message]:
    fields = engine.encoded_schema(schema).messages(Schema.COLUMNS)
    return [field.message(Field.ARROW_TYPE) for field in fields]
