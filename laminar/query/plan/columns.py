"""Column lineage: traces expressions on the output of a node to expressions on its inputs.

Runtime filters use the lineage to reach the scans, and the planner to recognize a partitioning.

Invariant: a filter on a traced expression gives the same result below the node as above it. Where
that is not known, as for a limit or the null-extended side of an outer join, the trace ends.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import lru_cache
from typing import Final, NamedTuple, TypeVar

import pyarrow as pa

from laminar.query.plan import expressions, properties, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.expressions import UNKNOWN, Column
from laminar.query.plan.fallibility import type_of
from laminar.query.plan.fields import (
    AggregateExec,
    Field,
    FileScanExecConf,
    JoinType,
    Kind,
    Schema,
    UnnestExec,
)
from laminar.query.plan.join_types import EXISTENCE_SIDE
from laminar.query.plan.literals import OTHER_TYPE, decode_type
from laminar.query.plan.operators import BUILD_SIDE, PROBE_SIDE, Expression, Operator, Plan
from laminar.query.plan.protobuf import Message

T = TypeVar("T")

EXPRESSION_BYTES_MAX: Final = 4096
"""A trace ends beyond this size, because each projection can double an expression."""

_NULL_EXTENDED_SIDES: Final = {
    JoinType.LEFT: (PROBE_SIDE,),
    JoinType.RIGHT: (BUILD_SIDE,),
    JoinType.FULL: (BUILD_SIDE, PROBE_SIDE),
}
MATCHING_JOINS: Final = (JoinType.INNER, JoinType.LEFT_SEMI, JoinType.RIGHT_SEMI)
"""Joins in which every output row has a match on both sides."""


class OutputColumn(NamedTuple):
    """A column that a node emits."""

    name: str
    type: pa.DataType
    """``OTHER_TYPE`` unless the type is simple to tell."""


def output_columns(plan: Plan) -> Sequence[OutputColumn] | None:
    """Return the columns of a node; None for the few operators that do not show them."""
    if not isinstance(plan, Operator):
        return list(map(OutputColumn, plan.schema.names, plan.schema.types))
    if plan.kind in ops.FILE_SCANS:
        return _computed(scans.output_columns(plan), file_columns(plan))
    if plan.kind is Kind.UNNEST:
        return _decode_schema(plan.message.message(UnnestExec.SCHEMA))
    if not plan.inputs:
        return None
    first = output_columns(plan.inputs[0])
    if plan.kind is Kind.PROJECTION:
        return _computed(properties.named_outputs(plan), first or ())
    if plan.kind is Kind.AGGREGATE:
        return _aggregation_columns(plan, first or ())
    if first is None:
        return None
    if plan.kind in ops.JOINS:
        probe = output_columns(plan.inputs[PROBE_SIDE])
        mark = OutputColumn("mark", pa.bool_())
        return None if probe is None else join_outputs(plan, first, probe, mark)
    if plan.kind is Kind.WINDOW:
        return [*first, *(OutputColumn(name, OTHER_TYPE) for name in properties.window_names(plan))]
    return projected(plan, first)


def output_types(plan: Plan) -> list[pa.DataType]:
    """Return the types of a node's columns, as far as they are known."""
    return [column.type for column in output_columns(plan) or ()]


def file_columns(scan: Operator) -> Sequence[OutputColumn]:
    """Return all columns of the table that a file scan reads."""
    return _decode_schema(scans.config_of(scan).message(FileScanExecConf.SCHEMA))


def join_outputs(join: Operator, build: Sequence[T], probe: Sequence[T], mark: T) -> Sequence[T]:
    """Arrange facts about the columns of a join's inputs in the order of its output."""
    join_type = properties.join_type(join)
    if join_type not in EXISTENCE_SIDE:
        return projected(join, [*build, *probe])
    emitted = probe if EXISTENCE_SIDE[join_type] == BUILD_SIDE else build
    has_mark = join_type in (JoinType.LEFT_MARK, JoinType.RIGHT_MARK)
    return projected(join, [*emitted, mark] if has_mark else emitted)


def trace(
    plan: Plan,
    input_index: int,
    values: Sequence[Expression],
    functions: Collection[str] = (),
    *,
    to_partners: bool = False,
) -> list[Expression]:
    """Express ``values`` on one input of a node; for a file scan, on the columns of its table.

    A value that cannot be traced, or needs one of the user's ``functions``, becomes ``UNKNOWN``.

    With ``to_partners``, a join key is also traced to the optional side of an outer or anti join.
    A filter there changes only output rows that fail the filter, but it does not remove them.
    """
    source_of = _column_sources(plan, input_index, to_partners=to_partners)

    def known_source_of(column: Column) -> Expression:
        return expressions.substitute_columns(source_of(column), expressions.same_column, functions)

    traced = []
    for value in values:
        source = expressions.substitute_columns(value, known_source_of, functions)
        is_known = len(source) <= EXPRESSION_BYTES_MAX
        is_known = is_known and expressions.columns_in(source).determines_value
        traced.append(source if is_known else UNKNOWN)
    return traced


def find_outputs(plan: Plan, side: int, keys: Sequence[Expression]) -> list[Expression | None]:
    """For each of the ``keys`` of an input of ``plan``, find an output column with its value."""
    names = [column.name for column in output_columns(plan) or ()]
    outputs = [value for _, value in expressions.identity_projection(names)]
    by_source = dict(zip(trace(plan, side, outputs), outputs, strict=True))
    return [by_source.get(key) for key in keys]


def _column_sources(
    plan: Plan, input_index: int, *, to_partners: bool
) -> Callable[[Column], Expression]:
    sources: Sequence[Expression]
    if not isinstance(plan, Operator):
        is_numbered = isinstance(plan, ops.Exchange) and isinstance(plan.step, ops.TaskNumber)
        if not is_numbered and plan.offset_column is None:
            return expressions.same_column
        sources = ()
    elif properties.stops_early(plan) or properties.row_limit(plan) is not None:
        sources = ()
    elif plan.kind in ops.FILE_SCANS:
        is_limited = scans.limit_of(plan) is not None
        sources = () if is_limited else [value for _, value in scans.output_columns(plan)]
    elif plan.kind in (Kind.PROJECTION, Kind.AGGREGATE):
        sources = [value for _, value in properties.named_outputs(plan)]
    elif plan.kind in ops.JOINS:
        sources = _join_sources(plan, input_index, to_partners=to_partners)
    else:
        sources = _passed_columns(plan, input_index)
    return lambda column: sources[column.position] if column.position < len(sources) else UNKNOWN


def _passed_columns(operator: Operator, input_index: int) -> Sequence[Expression]:
    """Return the input column behind each output column of an operator that passes columns on."""
    stops = (Kind.GLOBAL_LIMIT, Kind.LOCAL_LIMIT, Kind.SCALAR_SUBQUERIES)
    references = _references(operator.inputs[input_index])
    if operator.kind in stops or references is None:
        return ()
    if operator.kind is Kind.WINDOW:
        keys = properties.window_partition_keys(operator)
        return [reference if reference in keys else UNKNOWN for reference in references]
    if operator.kind is Kind.UNNEST:
        # The columns after an unnested one may have moved.
        return references[: min(properties.unnested_positions(operator))]
    return projected(operator, references)


def _join_sources(join: Operator, side: int, *, to_partners: bool) -> Sequence[Expression]:
    other_side = 1 - side
    own = _references(join.inputs[side])
    others = _references(join.inputs[other_side])
    if own is None or others is None or properties.is_null_aware(join):
        return ()
    join_type = properties.join_type(join)
    null_extended = _NULL_EXTENDED_SIDES.get(join_type, ())
    if side in null_extended:
        own = [UNKNOWN] * len(own)
    equal_keys: dict[Expression, Expression] = {}
    if join_type in MATCHING_JOINS or (to_partners and other_side not in null_extended):
        keys = properties.join_keys(join, side)
        equal_keys.update(zip(properties.join_keys(join, other_side), keys, strict=True))
    partners = [
        equal_keys.get(reference, UNKNOWN) if _has_one_form(data_type) else UNKNOWN
        for reference, data_type in zip(others, output_types(join.inputs[other_side]), strict=True)
    ]
    build, probe = (own, partners) if side == BUILD_SIDE else (partners, own)
    return join_outputs(join, build, probe, UNKNOWN)


def _has_one_form(data_type: pa.DataType) -> bool:
    """Whether no function can tell equal values of a type apart, as one can 0.0 and -0.0."""
    is_flat = data_type != OTHER_TYPE and not pa.types.is_nested(data_type)
    return is_flat and not pa.types.is_floating(data_type)


def _references(plan: Plan) -> list[Expression] | None:
    columns = output_columns(plan)
    if columns is None:
        return None
    return [expressions.column(column.name, position) for position, column in enumerate(columns)]


def projected(operator: Operator, columns: Sequence[T]) -> Sequence[T]:
    """Arrange facts about the input columns of a filter or a join as it emits the columns."""
    positions = properties.embedded_projection(operator)
    return columns if positions is None else [columns[position] for position in positions]


def _computed(
    outputs: Sequence[tuple[str, Expression]], inputs: Sequence[OutputColumn]
) -> list[OutputColumn]:
    types = [column.type for column in inputs]
    return [OutputColumn(name, type_of(value, types)) for name, value in outputs]


def _aggregation_columns(
    aggregation: Operator, inputs: Sequence[OutputColumn]
) -> Sequence[OutputColumn] | None:
    message = aggregation.message
    if message.has(AggregateExec.SCHEMA):
        return _decode_schema(message.message(AggregateExec.SCHEMA))
    if message.has(AggregateExec.AGGR_EXPR):
        return None
    return _computed(properties.group_keys(aggregation), inputs)


@lru_cache(maxsize=256)
def _decode_schema(schema: Message) -> Sequence[OutputColumn]:
    return [
        OutputColumn(field.text(Field.NAME), decode_type(field.message(Field.ARROW_TYPE)))
        for field in schema.messages(Schema.COLUMNS)
    ]
