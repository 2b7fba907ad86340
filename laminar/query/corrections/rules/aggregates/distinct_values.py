"""Computes several ``DISTINCT`` aggregates in one pass, as two groupings, for :mod:`.splitting`.

Each row is repeated once for each distinct input, with a *tag* that numbers the inputs from 1. The
copy with the tag 0 feeds the plain aggregates. The inner grouping removes the duplicates, and the
outer one aggregates what remains::

    before: SELECT k, count(DISTINCT a), count(DISTINCT b), sum(x) FROM t GROUP BY k

    after:  SELECT k, count(v) FILTER (tag = 1), count(v) FILTER (tag = 2), max(s) FILTER (tag = 0)
            FROM (SELECT k, tag, CASE tag WHEN 1 THEN a WHEN 2 THEN b END AS v,
                         sum(x) FILTER (tag = 0) AS s
                  FROM unnest([0, 1, 2]) AS tags(tag), t GROUP BY k, tag, v)
            GROUP BY k

Unlike the state of an aggregate, the inner groups can be divided by an exchange, and can spill.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.calls import Call, Calls
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import Aggregate, Join, Project

_BIGINT_DIGITS: Final = 18
_PLAIN_TAG: Final = 0
_FIRST_DISTINCT_TAG: Final = 1


class DistinctInput(NamedTuple):
    """What a ``DISTINCT`` aggregate reads: the distinct values of some columns."""

    columns: tuple[Column, ...]
    condition: Expr
    """The aggregate's ``FILTER``, or ``TRUE``."""


class _Slot(NamedTuple):
    """A key of the inner grouping, like ``v`` above. Inputs share slots to keep the rows narrow."""

    data_type: pa.DataType
    number: int
    """Tells the slots apart if one input has several columns of this type."""


class _TaggedInput(NamedTuple):
    """A distinct input, with the calls that read it and its place in the inner grouping."""

    tag: int
    condition: Expr
    calls: Calls
    slot_by_column: dict[Column, _Slot]
    value_by_slot: dict[_Slot, Expr]


def grouping_set_markers(aggregate: Aggregate) -> Calls:
    """Return the calls of ``grouping(key)`` that tell the grouping sets apart, if there are any."""
    if not aggregate.sets:
        return ()
    return tuple(Call("grouping", (key,)).with_result_column() for key in aggregate.keys)


def aggregate_in_one_pass(
    aggregate: Aggregate,
    distinct_calls: Mapping[DistinctInput, Calls],
    plain_calls: Calls,
    catalog: Catalog,
) -> Aggregate:
    """Compute the given calls over the input and the groups of ``aggregate``.

    The result's columns are the keys, the :func:`grouping_set_markers`, a new column for each
    distinct call, and a new column for each plain call.
    """
    first_tag = _PLAIN_TAG if plain_calls else _FIRST_DISTINCT_TAG
    tags = _tag_table(range(first_tag, _FIRST_DISTINCT_TAG + len(distinct_calls)))
    [tag_column] = tags.columns
    inputs = []
    for tag, (distinct_input, calls) in enumerate(distinct_calls.items(), _FIRST_DISTINCT_TAG):
        inputs.append(_assign_slots(tag, distinct_input, calls, catalog))

    slot_values = _slot_values(inputs, tag_column)
    key_values = [_tag_unless_filtered(inputs, tag_column), *slot_values.values()]
    repeated_rows, added_keys = rel.append_columns(Join("inner", tags, aggregate.input), key_values)
    tag_key, *slot_keys = added_keys
    key_by_slot = dict(zip(slot_values, slot_keys, strict=True))

    markers = grouping_set_markers(aggregate)
    inner_calls = []
    for _, call in plain_calls:
        condition = ex.all_of([_has_tag(tag_column, _PLAIN_TAG), call.condition])
        inner_calls.append(replace(call, condition=condition).with_result_column())
    inner = rel.aggregated(repeated_rows, [*markers, *inner_calls], [*aggregate.keys, *added_keys])
    unique_sets = dict.fromkeys(aggregate.sets)
    inner = replace(inner, sets=tuple((*keys, *added_keys) for keys in unique_sets))

    outer_calls = []
    for tagged_input in inputs:
        outer_calls += _calls_on_slots(tagged_input, tag_key, key_by_slot)
    for plain_result, _ in inner_calls:
        # A group has one row with this tag, so max only picks that row's value.
        outer_calls.append(Call("max", (plain_result,), condition=_has_tag(tag_key, _PLAIN_TAG)))
    marker_columns = [column for column, _ in markers]
    return rel.aggregated(
        inner, map(Call.with_result_column, outer_calls), [*aggregate.keys, *marker_columns]
    )


def _tag_table(tags: range) -> Project:
    """Return a relation with a row for each tag.

    DataFusion has no size estimate for ``unnest``, so it never holds the other side of the join in
    memory instead.
    """
    tag_list = ex.cast(ex.call("make_array", *map(ex.number, tags)), "List(Int16)")
    item = (Column("tag", pa.int16()), ex.call("unnest", tag_list))
    return Project(rel.ONE_ROW, (item,))


def _has_tag(tag_column: Column, tag: int) -> Expr:
    return ex.infix("=", tag_column, ex.number(tag))


def _assign_slots(
    tag: int, distinct_input: DistinctInput, calls: Calls, catalog: Catalog
) -> _TaggedInput:
    is_only_counted = all(call.name == "count" for _, call in calls)
    slots_used: Counter[pa.DataType] = Counter()
    slot_by_column = {}
    value_by_slot = {}
    for column in distinct_input.columns:
        # Each slot costs time. A count needs no original values, so many types can share a slot.
        value = _encode_as_bigint(column, catalog) if is_only_counted else column
        data_type = catalog.type_of(value)
        slot = _Slot(data_type, slots_used[data_type])
        slots_used[data_type] += 1
        slot_by_column[column] = slot
        value_by_slot[slot] = value
    return _TaggedInput(tag, distinct_input.condition, calls, slot_by_column, value_by_slot)


def _encode_as_bigint(column: Column, catalog: Catalog) -> Expr:
    """Return a different BIGINT for each value, or ``column`` if its type does not allow that."""
    data_type = catalog.type_of(column)
    if (
        pat.is_decimal128(data_type)
        and 0 <= data_type.scale <= data_type.precision <= _BIGINT_DIGITS
    ):
        return ex.cast(ex.infix("*", column, ex.number(10**data_type.scale)), "Int64")
    if (
        pat.is_signed_integer(data_type)
        or pat.is_boolean(data_type)
        or pat.is_date(data_type)
        or pat.is_timestamp(data_type)
    ):
        return ex.cast(column, "Int64")
    return column


def _slot_values(inputs: Iterable[_TaggedInput], tag_column: Column) -> dict[_Slot, Expr]:
    """Return the ``CASE`` that fills each slot according to a row's tag."""
    branches_by_slot: dict[_Slot, list[Expr]] = defaultdict(list)
    for tagged_input in inputs:
        is_input_row = ex.all_of([_has_tag(tag_column, tagged_input.tag), tagged_input.condition])
        for slot, value in tagged_input.value_by_slot.items():
            branches_by_slot[slot] += [is_input_row, value]
    return {slot: ex.case(*branches) for slot, branches in branches_by_slot.items()}


def _tag_unless_filtered(inputs: Iterable[_TaggedInput], tag_column: Column) -> Expr:
    """Return a row's tag, or null if the row fails the ``FILTER`` of that tag's input.

    Such a row is not dropped, because its group must still appear in the result.
    """
    branches = []
    for tagged_input in inputs:
        if tagged_input.condition != ex.TRUE:
            fails_filter = ex.postfix("IS NOT TRUE", tagged_input.condition)
            is_excluded = ex.all_of([_has_tag(tag_column, tagged_input.tag), fails_filter])
            branches += [is_excluded, ex.NULL]
    if not branches:
        return tag_column
    return ex.case(*branches, tag_column)


def _calls_on_slots(
    tagged_input: _TaggedInput, tag_key: Column, key_by_slot: Mapping[_Slot, Column]
) -> list[Call]:
    """Return the calls of an input, changed to read its slots in the rows with its tag."""
    slot_keys = {column: key_by_slot[slot] for column, slot in tagged_input.slot_by_column.items()}
    calls = []
    for _, call in tagged_input.calls:
        call_on_slots = call.mapped(lambda value: value.replaced(slot_keys))
        calls.append(replace(call_on_slots, condition=_has_tag(tag_key, tagged_input.tag)))
    return calls
