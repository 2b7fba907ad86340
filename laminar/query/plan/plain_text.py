"""Keeps text in its shuffled form through a stage that only moves, sorts, groups or joins it.

Plans have text as string views, and shuffles as plain strings. Converting a column costs two passes
in each stage. A sort is charged for all buffers of a view in every batch, and a sliding window
never frees them. Most operators take their types from their input, so only the reads must change::

    Projection(upper(a), b)
      Sort(b)
        Read(a: Utf8View, b: Utf8View)    ->    Read(a: Utf8View, b: Utf8)

Invariant: a column that any expression computes with keeps its planned type. So does every column
below an operator that may drop most rows, for which views avoid copies. Scans keep their views too:
they share the values of a Parquet dictionary, whose sizes nobody has measured.
"""

from __future__ import annotations

from collections.abc import Iterable, Set
from dataclasses import replace
from typing import Final

import pyarrow as pa

from laminar.partition.gather import is_view
from laminar.query.plan import building, columns, properties, windows
from laminar.query.plan.expressions import as_column, binary, cast, columns_in, identity_projection
from laminar.query.plan.fields import AggregateExec, ArrowType, Field, Kind, Schema, WindowExpr
from laminar.query.plan.literals import literal
from laminar.query.plan.operators import BUILD_SIDE, PROBE_SIDE, Expression, Operator, Plan, Read
from laminar.query.plan.protobuf import Message

_TYPE_FIELDS: Final[dict[pa.DataType, int]] = {
    pa.string(): ArrowType.UTF8,
    pa.large_string(): ArrowType.LARGE_UTF8,
    pa.string_view(): ArrowType.UTF8_VIEW,
    pa.binary(): ArrowType.BINARY,
    pa.large_binary(): ArrowType.LARGE_BINARY,
    pa.binary_view(): ArrowType.BINARY_VIEW,
}


class _UnknownUseError(Exception):
    """An expression does not show which columns it uses."""


def with_plain_text(plan: Plan, text: pa.DataType) -> Plan:
    """Return a stage that gives the same rows, with the type ``text`` in place of some views.

    An operator may concatenate a column, so ``string`` needs a task with well below 2 GiB of text.
    """
    try:
        return _retyped(plan, frozenset(), text)
    except _UnknownUseError:
        return plan


def _retyped(plan: Plan, views: Set[int], text: pa.DataType) -> Plan:
    """Change the reads of ``plan``. Its outputs at the positions ``views`` keep their types."""
    if isinstance(plan, Read):
        return replace(plan, schema=_plain_schema(plan.schema, views, text))
    if not isinstance(plan, Operator):
        return plan
    if properties.stops_early(plan) or properties.row_limit(plan) is not None:
        return plan
    if plan.kind is Kind.HASH_JOIN:
        return _retyped_join(plan, views, text)
    if plan.kind is Kind.AGGREGATE:
        return _retyped_aggregation(plan, views, text)
    input_views = _input_views(plan, views)
    if input_views is None:
        return plan
    rows = _retyped(plan.inputs[0], input_views, text)
    return plan.with_inputs(_copied_views(rows, text) if plan.kind is Kind.SORT else rows)


def _copied_views(plan: Plan, text: pa.DataType) -> Plan:
    """Read the remaining views in their plain form too, and make them from a copy of that.

    A fetched batch is one allocation, which any view into it keeps alive. When a sort concatenates
    small batches, it would hold the other columns twice, and fail instead of spilling.
    """
    if isinstance(plan, Operator) and plan.kind is Kind.PROJECTION:
        return plan.with_inputs(_copied_views(plan.inputs[0], text))
    plain_types: dict[pa.DataType, pa.DataType] = {
        pa.string_view(): text,
        pa.binary_view(): pa.binary() if text == pa.string() else pa.large_binary(),
    }
    if not isinstance(plan, Read) or not any(map(is_view, plan.schema.types)):
        return plan
    fields, outputs = list(plan.schema), identity_projection(plan.schema.names)
    for position, field in enumerate(plan.schema):
        if is_view(field.type):
            fields[position] = field.with_type(plain := plain_types[field.type])
            empty = cast(literal("", pa.string()), _encoded(plain))
            copy = binary("StringConcat", outputs[position][1], empty)
            outputs[position] = field.name, cast(copy, _encoded(field.type))
    return building.project(replace(plan, schema=pa.schema(fields)), outputs)


def _encoded(kind: pa.DataType) -> Message:
    return Message.of((_TYPE_FIELDS[kind], b""))


def _input_views(operator: Operator, views: Set[int]) -> Set[int] | None:
    """Return the input columns that keep their types; None for all."""
    match operator.kind:
        case Kind.PROJECTION:
            return _sources(properties.named_outputs(operator), views)
        case Kind.SORT | Kind.SORT_PRESERVING_MERGE:
            return views | _operands(_sort_values(properties.sort_keys(operator)))
        case Kind.FILTER if properties.emits_slices(operator):  # groups are copied in any case
            positions = properties.embedded_projection(operator)
            passed = {positions[position] for position in views} if positions else views
            return passed | _used([properties.filter_condition(operator)])
        case Kind.WINDOW:
            return _window_views(operator, views)
    return None


def _window_views(window: Operator, views: Set[int]) -> Set[int] | None:
    inputs = columns.output_columns(window.inputs[0])
    if inputs is None:
        return None
    used = {position for position in views if position < len(inputs)}
    for function in windows.window_functions(window):
        used |= _used(function.repeated(WindowExpr.ARGS))
        used |= _operands(function.repeated(WindowExpr.PARTITION_BY))
        used |= _operands(_sort_values(function.messages(WindowExpr.ORDER_BY)))
    return used


def _retyped_join(join: Operator, views: Set[int], text: pa.DataType) -> Operator:
    reads = [side for side in join.inputs if isinstance(side, Read)]
    if len(reads) < len(join.inputs):
        return join
    sides = (BUILD_SIDE, PROBE_SIDE)
    build, probe = ([(side, n) for n in range(len(reads[side].schema))] for side in sides)
    outputs = columns.join_outputs(join, build, probe, None)
    kept = {source for position, source in enumerate(outputs) if position in views}
    if condition := properties.join_condition(join):
        kept.update(condition.sources)
    keys = [(side, key) for side in sides for key in properties.join_keys(join, side)]
    key_columns = {(side, position) for side, key in keys for position in _used([key])}
    # The two keys of a pair must have the same type.
    if kept & key_columns or not all(as_column(key) for _, key in keys):
        kept |= key_columns
    inputs = []
    for side, read in enumerate(reads):
        positions = {position for position in range(len(read.schema)) if (side, position) in kept}
        inputs.append(_retyped(read, positions, text))
    return join.with_inputs(*inputs)


def _retyped_aggregation(aggregation: Operator, views: Set[int], text: pa.DataType) -> Operator:
    """Change the keys of a final aggregation, which are the first columns of input and output."""
    [read] = aggregation.inputs
    is_final = properties.is_final(aggregation) and properties.is_plain_aggregation(aggregation)
    if not is_final or not isinstance(read, Read):
        return aggregation
    key_count = len(properties.group_keys(aggregation))
    message = aggregation.message
    if message.has(AggregateExec.SCHEMA):
        schema = message.message(AggregateExec.SCHEMA)
        results = range(key_count, len(schema.repeated(Schema.COLUMNS)))
        plain = _plain_message(schema, {*views, *results}, text)
        message = message.replace(AggregateExec.SCHEMA, plain)
    states = range(key_count, len(read.schema))
    return replace(aggregation, message=message, inputs=(_retyped(read, {*views, *states}, text),))


def _sources(outputs: Iterable[tuple[str, Expression]], views: Set[int]) -> set[int]:
    """Return the columns that ``outputs`` compute with, or pass on to the positions ``views``."""
    return _used(
        value
        for position, (_, value) in enumerate(outputs)
        if position in views or as_column(value) is None
    )


def _operands(keys: Iterable[Expression]) -> set[int]:
    """Return the columns that ``keys`` compute with. A bare key may have any type."""
    return _used(key for key in keys if as_column(key) is None)


def _used(values: Iterable[Expression]) -> set[int]:
    positions = set()
    for use in map(columns_in, values):
        if not use.determines_value:
            raise _UnknownUseError
        positions |= {column.position for column in use.columns}
    return positions


def _sort_values(keys: Iterable[Message]) -> list[Expression]:
    return [properties.decode_sort_key(key).expression for key in keys]


def _plain_schema(schema: pa.Schema, views: Set[int], text: pa.DataType) -> pa.Schema:
    fields = list(schema)
    for position, field in enumerate(fields):
        if position not in views and pa.types.is_string_view(field.type):
            fields[position] = field.with_type(text)
    return pa.schema(fields)


def _plain_message(schema: Message, views: Set[int], text: pa.DataType) -> Message:
    """Like :func:`_plain_schema`, for a serialized schema."""
    fields = schema.messages(Schema.COLUMNS)
    plain = _encoded(text)
    for position, field in enumerate(fields):
        if position not in views and field.message(Field.ARROW_TYPE).has(ArrowType.UTF8_VIEW):
            fields[position] = field.replace(Field.ARROW_TYPE, plain)
    return schema.replace(Schema.COLUMNS, *fields)
