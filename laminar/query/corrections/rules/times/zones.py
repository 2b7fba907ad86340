"""Corrects local times and instants that meet a time zone.

In the examples, ``tokyo`` is the timestamp 2024-03-30 00:00 in the zone Asia/Tokyo.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.io.nested import is_list, is_text
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.algebra.instants import EPOCH_UNITS, declared_type, is_instant
from laminar.query.corrections.algebra.relations import Relation
from laminar.query.corrections.rules.barriers import unsimplified
from laminar.query.corrections.rules.equality.canonical import NANOSECONDS_PER_UNIT
from laminar.query.corrections.rules.times import traversal
from laminar.query.corrections.rules.times.units import (
    COMBINING,
    COMPARISONS,
    NAIVE_TIMESTAMP,
    cast_to,
    element_of,
    is_time_point,
    ticks,
    unit_of,
    zone_of,
)

_UTC_ZONES: Final = ("UTC", "+00:00", "Etc/UTC")
_KEEPING_ZONE: Final = ("UNION", "make_array", "lead", "lag", "date_bin")
"""The operators whose result stays in the local zone when an instant is among the operands."""


def correct_zones(rows: Relation, catalog: Catalog) -> Relation:
    """Correct an operator, and record its declared types before later rules add casts."""
    rows = traversal.apply(_correct_node, rows, catalog)
    for column in rows.columns:
        if column not in catalog.declared_types:
            catalog.declared_types[column] = declared_type(column, catalog)
    return rows


def _correct_node(node: Expr, catalog: Catalog) -> Expr:
    if node.op == "CAST":
        return _cast_to_local_time(node, catalog)
    if node.op == "from_unixtime" and len(node.args) == 1:
        return _in_session_zone(node, catalog)
    if node.op in EPOCH_UNITS:
        return _count_from_epoch(node, catalog)
    if node.op in (*COMBINING, "ATTIMEZONE", "date_bin"):
        return _unify_time_zones(node, catalog)
    if ex.value_and_list(node) is not None:
        return _unify_with_list(node, catalog)
    return node


def restore_session_zone(node: Expr, catalog: Catalog) -> Expr:
    """Give parsed text the zone that its type states. DataFusion's values lack it.

    ::

        before: to_timestamp(s)
        after:  <the integer of to_timestamp(s), as a timestamp with the session's zone>
    """
    if node.op not in EPOCH_UNITS or not catalog.time_zone or node.is_constant:
        return node
    if not is_text(catalog.type_of(node.args[0])):
        return node
    return cast_to(ticks(node), catalog.type_of(node), catalog)


def _in_session_zone(node: Expr, catalog: Catalog) -> Expr:
    """Give ``from_unixtime`` the session's zone. DataFusion returns the time in UTC."""
    if catalog.time_zone is None or catalog.time_zone in _UTC_ZONES:
        return node
    return ex.call(node.op, *node.args, ex.string(catalog.time_zone))


def _count_from_epoch(node: Expr, catalog: Catalog) -> Expr:
    """Count a number from 1970 in UTC. DataFusion counts from midnight in the session's zone.

    ::

        before: to_timestamp(n)
        after:  to_timestamp(<n as a timestamp of seconds with that zone>)
    """
    if not catalog.time_zone or not pat.is_integer(catalog.type_of(node.args[0])):
        return node
    unit: Any = EPOCH_UNITS[node.op]
    instant = cast_to(ticks(node.args[0]), pa.timestamp(unit, catalog.time_zone), catalog)
    return node.with_args([instant])


def _cast_to_local_time(node: Expr, catalog: Catalog) -> Expr:
    """Make a cast that removes a time zone keep the local time.

    DataFusion gives the time in UTC, here 2024-03-29 15:00::

        before: CAST(tokyo AS TIMESTAMP)
        after:  CAST(to_local_time(tokyo) AS TIMESTAMP)
    """
    operand = node.args[0]
    if catalog.time_zone and is_instant(operand, catalog) and zone_of(catalog.type_of(node)):
        return node.with_args([_with_zone(operand, "UTC", catalog)])
    if first_local_zone([operand], catalog) is None or is_instant(node, catalog):
        return node
    target_type = catalog.type_of(node)
    if not pat.is_timestamp(target_type) or target_type.tz:
        return node
    return node.with_args([ex.call("to_local_time", operand)])


def _unify_time_zones(node: Expr, catalog: Catalog) -> Expr:
    """Read dates and timestamps without a zone as local times of the zone that they meet.

    DataFusion reads them as UTC, so this condition is false::

        before: tokyo = DATE '2024-03-30'
        after:  tokyo = unsimplified(CAST(DATE '2024-03-30' AS TIMESTAMP) AT TIME ZONE 'Asia/Tokyo')

    The exception is an instant, which is in UTC even where DataFusion gives it no zone.
    """
    zone = first_local_zone(node.args, catalog)
    if zone is None and node.op != "ATTIMEZONE":
        return node

    def add_zone(operand: Expr) -> Expr:
        data_type = catalog.type_of(operand)
        if pat.is_date(data_type) and zone is not None:
            midnight = ex.cast(operand, NAIVE_TIMESTAMP)
            return unsimplified(ex.cast(midnight, catalog.type_name(pa.timestamp("us", zone))))
        if is_instant(operand, catalog):
            instant = _with_zone(operand, "UTC", catalog)
            return _with_zone(instant, zone, catalog) if node.op in _KEEPING_ZONE else instant
        if not pat.is_timestamp(data_type) or data_type.tz:
            return operand
        is_read_correctly = node.op in COMPARISONS and any(arg.is_constant for arg in node.args)
        if zone is not None and not is_read_correctly:
            return _with_zone(operand, zone, catalog)
        return operand

    return node.with_args(map(add_zone, node.args))


def _unify_with_list(node: Expr, catalog: Catalog) -> Expr:
    """Do the same for the operands of ``ANY``, ``ALL`` and ``array_has``, which need one type.

    ::

        before: tokyo = ANY(local_times)
        after:  tokyo = ANY(CAST(local_times AS <a list of timestamps in Asia/Tokyo>))
    """
    types: list[Any] = [catalog.type_of(operand) for operand in node.args]
    types = [kind.value_type if is_list(kind) else kind for kind in types]
    if not all(map(is_time_point, types)) or all(map(zone_of, types)):
        return node
    zone = first_local_zone([element_of(operand, catalog) for operand in node.args], catalog)
    if zone is None:
        return node
    unit: Any = min((unit_of(kind) or "s" for kind in types), key=NANOSECONDS_PER_UNIT.__getitem__)

    def convert(operand: Expr, data_type: pa.DataType) -> Expr:
        zones: list[Any] = [zone]
        if zone_of(data_type) is None:
            zones.insert(0, None if declared_type(operand, catalog) is None else "UTC")
        are_many = is_list(catalog.type_of(operand))
        for step in (pa.timestamp(unit, name) for name in zones):
            target = pa.list_(step) if are_many else step
            if catalog.type_of(operand) != target:  # a far year must be able to change the unit
                operand = ex.implicit_cast(operand, catalog.type_name(target))
        return operand if are_many or zone_of(data_type) else unsimplified(operand)

    return node.with_args(map(convert, node.args, types))


def _with_zone(value: Expr, zone: Any, catalog: Catalog) -> Expr:
    unit: Any = unit_of(catalog.type_of(value)) or "ns"
    return ex.implicit_cast(value, catalog.type_name(pa.timestamp(unit, zone)))


def first_local_zone(values: Sequence[Expr], catalog: Catalog) -> str | None:
    """Return the first time zone other than UTC among the types of ``values``."""
    types = [catalog.type_of(value) for value in values]
    for data_type in types:
        if pat.is_timestamp(data_type) and data_type.tz not in (None, *_UTC_ZONES):
            return str(data_type.tz)
    return None
