"""Makes a query fail where DataFusion would silently wrap a number around, or truncate it.

Arithmetic and sums are computed in a wider type and cast back, which fails if the result does not
fit. An expression whose operands are provably small enough stays as it is.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

import pyarrow.types as pat

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.calls import Call, Compute
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr
from laminar.query.corrections.algebra.relations import Relation, Union
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import fail_if, unsimplified

WRAPPING: Final = ("+", "-", "*", "NEGATIVE")
_COUNTS: Final = ("count", "SIGNED")
"""``SIGNED`` is a rank, a count or a length that was cast to ``BIGINT``."""
_WIDE_INTEGER: Final = "Decimal128(20, 0)"
_BIGINT_BITS: Final = 63
"""The bits of a BIGINT without its sign."""
_ROW_COUNT_BITS: Final = 47
"""No query has more rows than two to this power."""
_SAFE_SUMMAND_BITS: Final = _BIGINT_BITS - _ROW_COUNT_BITS
_SAFE_SUMMAND_DIGITS: Final = 28


def unchecked(node: Expr) -> Expr:
    """Exempt the operator of ``node``, and a sum of ``node``, because another check covers them."""
    return node if node.op == "UNCHECKED" else Expr("UNCHECKED", "({0})", [node])


def check_arithmetic(value: Expr, catalog: Catalog) -> Expr:
    """Make the integer arithmetic anywhere in ``value`` fail if a result does not fit its type.

    In DataFusion, ``9223372036854775807 + 1`` is -9223372036854775808::

        before: a + b
        after:  unsimplified(CAST(CAST(a AS DECIMAL(20, 0)) + CAST(b AS DECIMAL(20, 0)) AS BIGINT))
    """
    if not value.args:
        return value
    if value.op == "UNCHECKED" and value.args[0].op in WRAPPING:
        [node] = value.args
        return unchecked(node.with_args(check_arithmetic(arg, catalog) for arg in node.args))
    if not _is_integer_arithmetic(value, catalog) or _always_fits(value, catalog):
        return value.with_args([check_arithmetic(operand, catalog) for operand in value.args])
    catalog.faults.add(Fault.OVERFLOW)
    result_type = catalog.type_of(value)
    wide_type = "Int64" if _magnitude_bits(value, catalog) <= _BIGINT_BITS else _WIDE_INTEGER

    def widen(node: Expr) -> Expr:
        if _is_integer_arithmetic(node, catalog):
            return node.with_args(map(widen, node.args))
        return ex.cast(check_arithmetic(node, catalog), wide_type)

    prefix = "UInt" if pat.is_unsigned_integer(result_type) else "Int"
    return _cast_back(widen(value), f"{prefix}{result_type.bit_width}")


def check_sum(call: Call, compute: Compute, catalog: Catalog) -> Expr | None:
    """Return a sum that fails on overflow, or None if the sum ``call`` needs no check.

    In DataFusion, the sum of 9223372036854775807 and 1 is -9223372036854775808::

        before: sum(a)
        after:  unsimplified(CAST(sum(CAST(a AS DECIMAL(20, 0))) AS BIGINT))
    """
    [summand] = call.args
    if ex.definition_of(summand).op == "UNCHECKED":
        return None
    data_type = catalog.type_of(summand)
    if pat.is_integer(data_type) and _magnitude_bits(summand, catalog) > _SAFE_SUMMAND_BITS:
        wide_type = _WIDE_INTEGER
        result_type = "Int64" if pat.is_signed_integer(data_type) else "UInt64"
    elif pat.is_decimal128(data_type) and _stated_digits(summand, catalog) > _SAFE_SUMMAND_DIGITS:
        wide_type = f"Decimal256(66, {data_type.scale})"
        result_type = f"Decimal128(38, {data_type.scale})"
    else:
        return None

    catalog.faults.add(Fault.OVERFLOW)
    wide_summand = ex.cast(summand, wide_type)
    if call.distinct and call.frame is not None:
        # DataFusion implements this window function for BIGINT alone, so only a bound is widened.
        bound = compute(replace(call, args=(ex.call("abs", wide_summand),), distinct=False))
        may_overflow = ex.infix(">", bound, ex.number(2**_BIGINT_BITS - 1))
        return fail_if(may_overflow, "sum(DISTINCT) may overflow: sum distinct rows", compute(call))
    wide_sum = compute(replace(call, args=(wide_summand,)))
    return _cast_back(wide_sum, result_type)


def check_shift_distance(node: Expr, catalog: Catalog) -> Expr:
    """Make a bit shift fail unless its distance is within the width of its type.

    DataFusion takes the distance modulo the width, so ``1 << 64`` is 1::

        before: a << n
        after:  fail_if(n < 0 OR n >= 64, '...', a << n)
    """
    if node.op not in ("<<", ">>"):
        return node
    result_type = catalog.type_of(node)
    if not pat.is_integer(result_type):
        return node
    width = result_type.bit_width
    distance = node.args[1]
    if distance.key.isdecimal() and int(distance.key) < width:
        return node

    catalog.faults.add(Fault.OVERFLOW)
    is_negative = ex.infix("<", distance, ex.number(0))
    is_too_far = ex.infix(">=", distance, ex.number(width))
    message = f"a shift must be by 0 to {width - 1} bits: test its distance with CASE"
    return fail_if(ex.infix("OR", is_negative, is_too_far), message, node)


def check_recursion_fractions(rows: Relation, catalog: Catalog) -> Relation:
    """Make a recursive CTE fail if a step puts a fraction into an integer column.

    DataFusion casts each step to the types of the first branch, so 1 is followed by 0, not 0.5::

        before: SELECT 1 AS n UNION SELECT n * 0.5 FROM r
        after:  SELECT 1 AS n UNION SELECT fail_if(n * 0.5 <> floor(n * 0.5), '...', n * 0.5) FROM r
    """
    if not isinstance(rows, Union) or rows.work_table is None:
        return rows

    def check_column(value: Column, output: Column) -> Expr:
        step_type = catalog.type_of(value)
        may_have_fraction = pat.is_floating(step_type) or pat.is_decimal(step_type)
        if not may_have_fraction or not pat.is_integer(catalog.type_of(output)):
            return value
        catalog.faults.add(Fault.OVERFLOW)
        has_fraction = ex.infix("<>", value, ex.call("floor", value))
        return fail_if(has_fraction, "a recursion has a fraction: cast its start to double", value)

    start, step = rows.branches
    checked_step = rel.renamed(step, map(check_column, step.columns, rows.columns))
    return rows.with_inputs(start, checked_step)


def _cast_back(wide_value: Expr, type_name: str) -> Expr:
    # Without the barrier, a comparison with a constant would drop the cast.
    return unsimplified(ex.cast(wide_value, type_name))


def _is_integer_arithmetic(node: Expr, catalog: Catalog) -> bool:
    if node.op not in WRAPPING:
        return False
    return all(pat.is_integer(catalog.type_of(value)) for value in (*node.args, node))


def _always_fits(arithmetic: Expr, catalog: Catalog) -> bool:
    """Whether the result of ``arithmetic`` fits its type for all values of the operands."""
    data_type = catalog.type_of(arithmetic)
    if pat.is_unsigned_integer(data_type):
        return arithmetic.op != "-" and _magnitude_bits(arithmetic, catalog) <= data_type.bit_width
    return _magnitude_bits(arithmetic, catalog) < data_type.bit_width


def _magnitude_bits(value: Expr, catalog: Catalog) -> int:
    """Return an ``n`` such that ``abs(value) < 2**n`` holds for an integer expression."""
    data_type = catalog.type_of(value)
    if pat.is_null(data_type):
        return 0
    if not pat.is_integer(data_type):
        return 2 * _BIGINT_BITS

    node = _shallow_definition(value)
    if node.op == "NUMBER":
        return int(node.key.strip("()")).bit_length()
    if node.op in _COUNTS:
        return _ROW_COUNT_BITS
    type_bits = data_type.bit_width
    if not _is_integer_arithmetic(node, catalog):
        bounds = [_magnitude_bits(operand, catalog) for operand in _bounding_operands(node)]
        return min(type_bits, max(bounds, default=type_bits))

    operand_bits = [_magnitude_bits(operand, catalog) for operand in node.args]
    if node.op == "*":
        result_bits = sum(operand_bits)
    else:
        carry_bits = len(operand_bits) - 1
        result_bits = max(operand_bits) + carry_bits
    if node is value:
        return result_bits
    return min(type_bits, result_bits)  # a column cannot exceed its type


def _shallow_definition(value: Expr) -> Expr:
    """Return the expression behind a column, unless that is built on further computed columns.

    One step is enough for the argument of an aggregate.
    """
    definition = ex.definition_of(value)
    if definition is value or definition.op in ("NUMBER", *_COUNTS):
        return definition
    if all(map(ex.is_source_column, definition.columns)):
        return definition
    return value


def _bounding_operands(node: Expr) -> tuple[Expr, ...]:
    """Return operands whose largest magnitude ``node`` cannot exceed; none if that is unknown."""
    if node.op == "CASE":
        return ex.case_results(node)
    if node.op == "%":
        return node.args[1:]
    if node.op in ("/", "CAST", "abs", "nullif"):
        return node.args[:1]
    if node.op == "coalesce":
        return node.args
    return ()


def _stated_digits(value: Expr, catalog: Catalog) -> int:
    """Return the largest precision of the stored decimals and casts that ``value`` comes from.

    The type of ``value`` itself would not do, because arithmetic overstates its precision.
    """
    digits = 0
    for node in ex.lineage(value):
        if node.op == "CAST" or ex.is_source_column(node):
            data_type = catalog.type_of(node)
            if pat.is_decimal(data_type):
                digits = max(digits, data_type.precision)
    return digits
