"""Integer arithmetic and sums wrap around in DataFusion. A wider type and a cast back do not."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr, defined
from laminar.query.corrections.algebra.relations import Call, Relation, Union, renamed
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import failing, lineage, unsimplified

_ARITHMETIC: Final = ("+", "-", "*", "NEGATIVE")
_COUNTS: Final = ("count", "SIGNED")
_WIDE: Final = "Decimal128(20, 0)"
_SIGNED_BITS: Final = 63
_ROWS_BITS: Final = 47
"""No query has more rows than this."""
_SUMMAND_BITS: Final = _SIGNED_BITS - _ROWS_BITS
_SUMMAND_DIGITS: Final = 28


def checked(value: Expr, catalog: Catalog) -> Expr:
    """The expression, which fails where an integer does not fit its type."""
    if not value.args:
        return value
    if value.op not in _ARITHMETIC or not _is_integral(value, catalog) or _fits(value, catalog):
        return value.over([checked(arg, catalog) for arg in value.args])
    catalog.faults.add(Fault.OVERFLOW)
    kind = catalog.type_of(value)
    wide = "Int64" if _bits(value, catalog) <= _SIGNED_BITS else _WIDE

    def widened(node: Expr) -> Expr:
        if node.op in _ARITHMETIC and _is_integral(node, catalog):
            return node.over(map(widened, node.args))
        return ex.cast(checked(node, catalog), wide)

    return _narrowed(widened(value), _name(kind))


def total(call: Call, compute: Callable[[Call], Expr], catalog: Catalog) -> Expr | None:
    """A sum that cannot wrap around; None if ``call`` is one."""
    [value] = call.args
    kind = catalog.type_of(value)
    if pat.is_integer(kind) and _bits(value, catalog) > _SUMMAND_BITS:
        wide, result = _WIDE, "Int64" if pat.is_signed_integer(kind) else "UInt64"
    elif pat.is_decimal128(kind) and _digits(value, catalog) > _SUMMAND_DIGITS:
        wide, result = f"Decimal256(66, {kind.scale})", f"Decimal128(38, {kind.scale})"
    else:
        return None
    catalog.faults.add(Fault.OVERFLOW)
    if call.distinct and call.frame is not None:  # it is implemented for BIGINT alone
        sizes = replace(call, args=(ex.call("abs", ex.cast(value, wide)),), distinct=False)
        is_large = ex.infix(">", compute(sizes), ex.number(2**_SIGNED_BITS - 1))
        return failing(is_large, "sum(DISTINCT) may overflow: sum distinct rows", compute(call))
    return _narrowed(compute(replace(call, args=(ex.cast(value, wide),))), result)


def with_whole_steps(rows: Relation, catalog: Catalog) -> Relation:
    """Each step of a recursion is cast to the types of its start, which may drop fractions."""
    if not isinstance(rows, Union) or rows.work_table is None:
        return rows

    def whole(value: Column, out: Column) -> Expr:
        kind = catalog.type_of(value)
        if not (pat.is_floating(kind) or pat.is_decimal(kind)):
            return value
        if not pat.is_integer(catalog.type_of(out)):
            return value
        catalog.faults.add(Fault.OVERFLOW)
        has_fraction = ex.infix("<>", value, ex.call("floor", value))
        return failing(has_fraction, "a recursion has a fraction: cast its start to double", value)

    first, step = rows.branches
    return rows.over(first, renamed(step, map(whole, step.columns, rows.columns)))


def _narrowed(value: Expr, kind: str) -> Expr:
    return unsimplified(ex.cast(value, kind))  # a comparison with a constant would drop the cast


def _name(kind: pa.DataType) -> str:
    return f"{'U' * pat.is_unsigned_integer(kind)}Int{kind.bit_width}"


def _is_integral(value: Expr, catalog: Catalog) -> bool:
    return all(pat.is_integer(catalog.type_of(it)) for it in (*value.args, value))


def _fits(value: Expr, catalog: Catalog) -> bool:
    kind = catalog.type_of(value)
    if pat.is_unsigned_integer(kind):
        return value.op != "-" and _bits(value, catalog) <= kind.bit_width
    return _bits(value, catalog) < kind.bit_width


def _bits(value: Expr, catalog: Catalog) -> int:
    """The magnitude of an integer expression is less than two to this power."""
    kind, node = catalog.type_of(value), defined(value)
    if value is not node and node.op not in ("NUMBER", *_COUNTS):
        # One step is enough for the argument of an aggregate.
        node = node if all(it is defined(it) for it in node.columns) else value
    if not pat.is_integer(kind):
        return 0 if pat.is_null(kind) else 2 * _SIGNED_BITS
    most = kind.bit_width
    if node.op == "NUMBER":
        return int(node.key.strip("()")).bit_length()
    if node.op in _COUNTS:
        return _ROWS_BITS
    if node.op in _ARITHMETIC and _is_integral(node, catalog):
        bits = [_bits(arg, catalog) for arg in node.args]
        grown = sum(bits) if node.op == "*" else max(bits) + len(bits) - 1
        return grown if node is value else min(most, grown)
    parts = {
        "CASE": (*node.args[1::2], *node.args[len(node.args) // 2 * 2 :]),
        "%": node.args[1:],
        **dict.fromkeys(("/", "CAST", "abs", "nullif"), node.args[:1]),
        "coalesce": node.args,
    }.get(node.op, ())
    return min(most, max((_bits(part, catalog) for part in parts), default=most))


def _digits(value: Expr, catalog: Catalog) -> int:
    """The precision of the stored decimals in ``value``; arithmetic overstates its own."""
    stored = (
        it for it in lineage(value) if it.op == "CAST" or (it is defined(it) and it.op == "COLUMN")
    )
    kinds = map(catalog.type_of, stored)
    return max((kind.precision for kind in kinds if pat.is_decimal(kind)), default=0)
