"""Makes the conversions that SQL implies and DataFusion lacks.

::

    before                         after
    opens >= TIME '09:00'          CAST(opens AS <TIME of nanoseconds>) >= TIME '09:00'
    id = 'a0eebc99-9c0b-…'         id = CAST(x'a0eebc999c0b…' AS <16 bytes>)
    CAST(id AS VARCHAR)            <the hexadecimal digits of id, with hyphens>
    ts > '2026-03-05 11:30'        ts > '2026-03-05 11:30:00'
    day = '2026-03-05 23:30-05'    day = '2026-03-05 23:30:00'
    ts + $1                        ts + CAST($1 AS <the type of its value>)

The binder does this, because the rules need the type of every expression, and DataFusion has none
for these. DataFusion does not know UUIDs, so any value of exactly 16 bytes counts as one.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.errors import QueryError
from laminar.io.nested import children, is_list, is_text, is_uuid, map_children, storage
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.instants import EPOCH_UNITS, declared_type, is_instant
from laminar.query.corrections.algebra.time_texts import (
    WITH_OFFSET,
    WITHOUT_SECONDS,
    can_repeat,
    with_seconds,
    without_offset,
)
from laminar.query.corrections.faults import Fault, UncheckedError
from laminar.query.corrections.rules.barriers import fail_if
from laminar.query.corrections.rules.scalars.casts import CASTS
from laminar.query.corrections.rules.times.units import (
    COMPARISONS,
    cast_to,
    innermost,
    is_time_point,
    zone_of,
)

_CHOICES: Final = ("coalesce", "nullif", "greatest", "least", "make_array")
_PARSERS: Final = (*EPOCH_UNITS, "to_date", "to_unixtime")
_TIME_POSITIONS: Final = {"ATTIMEZONE": 0, "date_trunc": 1, "date_part": 1, "date_bin": 2}
"""The operand that each of these operators reads as a timestamp, if it is text."""
_LOCAL_POSITIONS: Final = {
    **dict.fromkeys(("to_char", "date_format", "to_date"), (0,)),
    **dict.fromkeys(("date_trunc", "datetrunc", "date_part", "datepart"), (1,)),
    **dict.fromkeys(("range", "generate_series"), (0, 1)),
    "date_bin": (1, 2),
}
"""The operands of each function that are local times, if they are text and meet no instant."""
_UNITS: Final = ("s", "ms", "us", "ns")

_OFFSET_IN_LIST: Final = (
    "a text in a list has an offset: cast the list to timestamptz[], or unnest it before the cast"
)

_UUID: Final = "FixedSizeBinary(16)"
_UUID_DIGITS: Final = "^[0-9a-fA-F]{32}$"
_UUID_PUNCTUATION: Final = "[-{}]"
_NO_UUID: Final = "is compared with a UUID, but is none: cast the UUID to varchar"

_TIME_TEXT: Final = re.compile(r"\d{4}-\d\d?-\d|\d\d?:\d\d")


def comparable_rows(
    left: Sequence[Expr], right: Sequence[Expr], catalog: Catalog
) -> tuple[tuple[Expr, ...], tuple[Expr, ...]]:
    """Convert the values of two rows for a comparison by position."""
    pairs = zip(left, right, strict=True)
    converted = [with_conversions(ex.infix("=", *pair), catalog).args for pair in pairs]
    return tuple(pair[0] for pair in converted), tuple(pair[1] for pair in converted)


def with_conversions(node: Expr, catalog: Catalog) -> Expr:
    """Convert the direct operands of ``node`` where DataFusion would refuse or misread them."""
    if not node.args or node.op in catalog.user_functions:
        return node
    converted = _converted(node, catalog)
    if converted == node:
        return node
    if node.op in (*_CHOICES, "UNION", "CASE") and is_text(catalog.type_or_null(node)):
        return node  # DataFusion converts the other operands to text, and the texts must stay
    catalog.faults.add(Fault.CONVERSION)
    return converted


def _converted(node: Expr, catalog: Catalog) -> Expr:
    if node.op in (*COMPARISONS, *_CHOICES, "UNION"):
        return node.with_args(_unified(node.args, catalog, are_compared=node.op in COMPARISONS))
    if node.op == "CASE":
        results = ex.case_results(node)
        converted = dict(zip(results, _unified(results, catalog), strict=True))
        return node.with_args(converted.get(operand, operand) for operand in node.args)
    if node.op in CASTS:
        node = _cast_of_local_time(node, catalog)
        return _converted_cast(node, catalog) if node.op == "CAST" else node
    if node.op in _LOCAL_POSITIONS and (node.op != "to_date" or len(node.args) == 1):
        local = _as_local_times(node.args, catalog)
        positions = _LOCAL_POSITIONS[node.op]
        node = node.with_args(
            (local if n in positions else node.args)[n] for n in range(len(local))
        )
    if node.op == "-" and any(pat.is_timestamp(catalog.type_or_null(arg)) for arg in node.args):
        node = node.with_args(_as_local_times(node.args, catalog))
    if node.op in ("+", "-") and any(operand.op == "PARAMETER" for operand in node.args):
        if any(pat.is_temporal(catalog.type_or_null(operand)) for operand in node.args):
            return node.with_args(_with_type(operand, catalog) for operand in node.args)
        return node
    if node.op == "ALLOP" and "<>" in node.template and is_uuid(catalog.type_or_null(node.args[0])):
        return ex.negated(_converted(Expr("ANYOP", "({0} = ANY({1}))", node.args), catalog))
    if (operands := ex.value_and_list(node)) is not None:
        converted = dict(zip(operands, _unified_with_list(node, *operands, catalog), strict=True))
        return node.with_args(converted[operand] for operand in node.args)
    is_parser = node.op in _PARSERS and len(node.args) == 1
    if is_parser and node.op in EPOCH_UNITS:
        node = _refuse_offset(node, catalog)
    position = 0 if is_parser else _TIME_POSITIONS.get(node.op)
    return node.with_args(
        _as_timestamp_text(operand, catalog) if index == position else operand
        for index, operand in enumerate(node.args)
    )


def _unified(values: Sequence[Expr], catalog: Catalog, *, are_compared: bool = False) -> list[Expr]:
    """Convert ``values`` so that DataFusion finds a common type for them."""
    types = [catalog.type_or_null(value) for value in values]
    has_text = any(map(is_text, types))
    time_types = set(filter(pat.is_time, types))
    if has_text and any(map(is_uuid, types)):
        return [_as_uuid(value, catalog) for value in values]
    if has_text and any(map(is_time_point, types)):
        return [_as_timestamp_text(value, catalog) for value in _as_local_times(values, catalog)]
    if time_types and has_text and are_compared:  # the text may have more digits
        time_types.add(pa.time64("ns"))
    if len(time_types) < 2:
        return list(values)
    finest = max(time_types, key=_precision)
    return [
        cast_to(value, finest, catalog) if pat.is_time(data_type) else value
        for value, data_type in zip(values, types, strict=True)
    ]


def _unified_with_list(node: Expr, value: Expr, items: Expr, catalog: Catalog) -> tuple[Expr, Expr]:
    """Convert the operands of ``ANY``, ``ALL`` or ``array_has``."""
    list_type: Any = catalog.type_or_null(items)
    value_type: Any = catalog.type_or_null(value)
    if not is_list(list_type):
        return value, items
    item_type = list_type.value_type
    if is_uuid(value_type) and items.op == "PARAMETER":
        if is_text(item_type):
            literals = ", ".join(_uuid_literal(text).key for text in catalog.value_of(items) or ())
            items = ex.leaf("VALUE", f"make_array({literals})")  # no rule needs to visit them
        return value, _cast_items(items, value_type, catalog)
    if items.op == "make_array":
        value, *elements = _unified([value, *items.args], catalog, are_compared=True)
        if tuple(elements) != items.args:
            return value, items.with_args(elements)
    if not pat.is_null(catalog.type_or_null(node)):  # DataFusion accepts the operands
        return value, items
    are_times = pat.is_time(value_type) and pat.is_time(item_type)
    are_timestamps = pat.is_timestamp(value_type) and pat.is_timestamp(item_type)
    if are_times or are_timestamps:
        if _precision(value_type) > _precision(item_type):
            return value, _cast_items(items, _with_unit_of(value_type, item_type), catalog)
        value = cast_to(value, _with_unit_of(item_type, value_type), catalog)
    return value, _with_type(items, catalog)


def _as_local_times(values: Sequence[Expr], catalog: Catalog) -> Sequence[Expr]:
    """Remove the offsets from the texts among ``values``, unless any value is an instant."""
    types = [catalog.type_or_null(value) for value in values]
    if not any(map(is_text, types)) or any(map(zone_of, types)):
        return values
    known = [value for value, kind in zip(values, types, strict=True) if not pat.is_null(kind)]
    if any(is_instant(value, catalog) for value in known):
        return values
    return [
        without_offset(value, catalog) if is_text(data_type) else value
        for value, data_type in zip(values, types, strict=True)
    ]


def _cast_of_local_time(cast: Expr, catalog: Catalog) -> Expr:
    """Keep the local time of a text that becomes a date, or a timestamp without a zone."""
    value, *others = cast.args
    source = catalog.type_or_null(value)
    if not is_text(innermost(source)) or is_instant(value, catalog):
        return cast
    unknown = cast.with_args([ex.cast(ex.NULL, catalog.type_name(source)), *others])
    target = innermost(catalog.type_or_null(unknown))
    if not is_time_point(target) or zone_of(target) or declared_type(unknown, catalog):
        return cast
    if is_text(source):
        return cast.with_args([without_offset(value, catalog), *others])
    lines = ex.call("array_to_string", value, ex.string("\n"))
    has_offset = ex.call("regexp_like", lines, ex.string(WITH_OFFSET.pattern))
    return cast.with_args([fail_if(has_offset, _OFFSET_IN_LIST, value), *others])


def _refuse_offset(call: Expr, catalog: Catalog) -> Expr:
    """Fail where ``to_timestamp`` would give a time in UTC the type of a local time."""
    [text] = call.args
    if catalog.time_zone or not is_text(catalog.type_or_null(text)) or is_instant(call, catalog):
        return call
    if (local := without_offset(text, catalog)) == text or not can_repeat(text, catalog):
        return call.with_args([local])  # a check would evaluate it again
    is_utc = ex.call("regexp_like", text, ex.string("([+-]00(:?00)?|UTC)$"))
    is_shifted = ex.all_of([ex.infix("<>", local, text), ex.negated(is_utc)])
    message = f"a text in {call.op} has an offset: cast it to timestamptz, or to timestamp"
    return call.with_args([fail_if(is_shifted, f"{message} for its local time", text)])


def _converted_cast(cast: Expr, catalog: Catalog) -> Expr:
    [value] = cast.args
    casts_uuid = is_uuid(catalog.type_or_null(value))
    if not casts_uuid and not _lacks_seconds(value, catalog):
        return cast  # the rule ``parse_without_seconds`` treats text that is no constant
    target = catalog.type_or_null(cast.with_args([ex.NULL]))
    if casts_uuid and is_text(target):
        groups = ex.string("(.{8})(.{4})(.{4})(.{4})"), ex.string("${1}-${2}-${3}-${4}-")
        digits = ex.call("encode", value, ex.string("hex"))
        return cast.with_args([ex.call("regexp_replace", digits, *groups)])
    return cast.with_args([_as_timestamp_text(value, catalog)]) if is_time_point(target) else cast


def _lacks_seconds(value: Expr, catalog: Catalog) -> bool:
    """Whether ``value`` is a constant, with a timestamp's text but no seconds."""
    text = ex.string_of(value)
    is_computed = text is None and value.is_constant and can_repeat(value, catalog)
    if is_computed and is_text(catalog.type_or_null(value)):
        with suppress(UncheckedError):  # an error may stand in a branch that no row takes
            text = catalog.constant_text(value)
    return WITHOUT_SECONDS.match(text or "") is not None


def _as_timestamp_text(value: Expr, catalog: Catalog) -> Expr:
    if value.op in ("STRING", "PARAMETER") and not _lacks_seconds(value, catalog):
        return value
    if not is_text(catalog.type_or_null(value)) or is_instant(value, catalog):  # as from nvl
        return value
    return with_seconds(_with_type(value, catalog), catalog)


def _as_uuid(value: Expr, catalog: Catalog) -> Expr:
    if not is_text(catalog.type_or_null(value)):
        return value
    if value.is_constant:
        return ex.cast(_uuid_literal(ex.string_of(value) or catalog.value_of(value)), _UUID)
    options = ex.string(_UUID_PUNCTUATION), ex.string(""), ex.string("g")
    digits = ex.call("regexp_replace", value, *options)
    is_invalid = ex.negated(ex.call("regexp_like", digits, ex.string(_UUID_DIGITS)))
    decoded = ex.cast(ex.call("decode", digits, ex.string("hex")), _UUID)
    return fail_if(is_invalid, f"a text {_NO_UUID}", decoded)


def _uuid_literal(text: str | None) -> Expr:
    if text is None:
        return ex.NULL
    digits = re.sub(_UUID_PUNCTUATION, "", text)
    if not re.fullmatch(_UUID_DIGITS, digits):
        raise QueryError(f"invalid query: the text {text!r} {_NO_UUID}")
    return ex.leaf("VALUE", f"(x'{digits}')")


def _with_type(value: Expr, catalog: Catalog) -> Expr:
    """State the type of a parameter. DataFusion would infer it from the other operand."""
    data_type = catalog.type_or_null(value)
    if value.op != "PARAMETER" or pat.is_null(data_type):
        return value
    return ex.cast(value, catalog.type_name(data_type))


def _cast_items(items: Expr, data_type: pa.DataType, catalog: Catalog) -> Expr:
    return ex.cast(items, catalog.type_name(pa.list_(storage(data_type))))


def _with_unit_of(model: Any, data_type: Any) -> Any:
    return pa.timestamp(model.unit, data_type.tz) if pat.is_timestamp(data_type) else model


def _precision(data_type: Any) -> int:
    return _UNITS.index(data_type.unit)


# --- Timestamps in literals, series and stored tables ---


def with_typed_literals(call: Expr, catalog: Catalog) -> Expr:
    """Give the text literals of ``coalesce`` the type of its times. DataFusion refuses them.

    ::

        before: coalesce(closed, '9999-12-31')
        after:  coalesce(closed, CAST('9999-12-31' AS <the type of closed>))
    """
    literals = [arg for arg in call.args if _TIME_TEXT.match(ex.string_of(arg) or "")]
    others = [arg for arg in call.args if arg not in literals]
    if not literals or not others:
        return call
    data_type = catalog.type_of(ex.call("coalesce", *others))
    if pat.is_timestamp(data_type):
        if data_type.unit != "ns":
            data_type = pa.timestamp("us", data_type.tz)
    elif not (pat.is_date(data_type) or pat.is_time(data_type)):
        return call
    catalog.faults.add(Fault.TIME)
    name = catalog.type_name(data_type)
    return call.with_args(
        ex.implicit_cast(arg, name) if arg in literals else arg for arg in call.args
    )


def as_series_bound(value: Expr, catalog: Catalog) -> Expr:
    """Convert a timestamp to nanoseconds, the only unit that DataFusion's table functions take."""
    data_type = catalog.type_of(value)
    if not pat.is_timestamp(data_type) or data_type.unit == "ns":
        return value
    catalog.faults.add(Fault.TIME)
    return ex.cast(value, catalog.type_name(pa.timestamp("ns", data_type.tz)))


def stored_field(table: str, field: pa.Field[Any], catalog: Catalog) -> tuple[Column, str]:
    """Return the column of a table's field, with its declared type, and the SQL that selects it.

    Like any TIMESTAMPTZ, a stored one takes the session's zone, also in a list or a struct.
    """
    declared = catalog.stored_types.get(table, {}).get(field.name)
    value = ex.leaf("FIELD", ex.quoted(field.name))
    if declared is not None and catalog.time_zone:
        catalog.faults.add(Fault.TIME)
        for zone in ("UTC", catalog.time_zone):
            data_type = _with_zone(field.type, declared, zone)
            value = ex.cast(value, catalog.type_name(data_type))
        return Column(field.name, data_type), value.key
    column = Column(field.name, field.type)
    catalog.declared_types[column] = declared
    return column, value.key


def _with_zone(stored: pa.DataType, declared: pa.DataType, zone: str) -> Any:
    """Put ``zone`` into a type wherever its declared type has one."""
    if pat.is_timestamp(stored) and pat.is_timestamp(declared) and declared.tz:
        return pa.timestamp(stored.unit, zone)
    declared_children = children(declared)

    def change(name: str, child: pa.Field[Any]) -> pa.Field[Any]:
        return child.with_type(_with_zone(child.type, declared_children[name].type, zone))

    return map_children(stored, change)
