"""Numbers, text, conditions and Python functions."""

from __future__ import annotations

import math
from typing import Any

import ibis.expr.datatypes as dt
import ibis.expr.operations as ops
import sqlglot.expressions as sge
from ibis.backends.sql.compilers.base import NULL
from ibis.expr.operations.udf import InputType

from laminar.ibis.functions import name_of
from laminar.ibis.operations.base import Operations, call

# ruff: noqa: N802 - Ibis finds a method by the name of its operation


class Scalars(Operations):
    """Operations on one row."""

    __slots__ = ()

    def visit_NonNullLiteral(self, op: Any, *, value: Any, dtype: Any) -> Any:
        """Negative infinity loses its sign, a scale of 0 becomes 9, and fields are not compiled."""
        if dtype.is_decimal() and value.is_finite() and value == int(value):
            value = int(value)  # Ibis writes 100 as 1E+2, which SQL cannot cast
        if (dtype.is_floating() and value == -math.inf) or (
            dtype.is_decimal() and dtype.scale == 0
        ):
            return self.cast(str(value), dtype)
        if dtype.is_struct():
            fields = [
                self.visit_Literal(op, value=value[name], dtype=dtype[name]) for name in dtype
            ]
            return self.visit_StructColumn(op, names=dtype.names, values=fields)
        return super().visit_NonNullLiteral(op, value=value, dtype=dtype)

    def cast(self, arg: Any, to: Any) -> Any:
        """Unsigned integers get names that SQL lacks."""
        if to.is_unsigned_integer():
            return call.arrow_cast(arg, type(to).__name__)
        return super().cast(arg, to)

    def visit_Not(self, op: Any, *, arg: Any) -> Any:
        """The negation of a filtered aggregate extends over the operators that follow it."""
        return sge.Not(this=arg)

    def visit_Xor(self, op: Any, *, left: Any, right: Any) -> Any:
        """Each operand is evaluated twice."""
        return left.neq(right)

    def visit_Divide(self, op: Any, *, left: Any, right: Any) -> Any:
        """An operand that is a cast to a decimal or a small float limits the digits."""
        if digits := _digits_to_shift(op.left, op.right):  # as floats, 0.3 / 0.1 is less than 3
            left, right = (
                (value if operand.dtype.is_decimal() else self.cast(value, dt.float64)) * 10**digits
                for value, operand in ((left, op.left), (right, op.right))
            )
        return self.cast(left, dt.float64) / self.cast(right, dt.float64)

    def visit_FloorDivide(self, op: Any, *, left: Any, right: Any) -> Any:
        """Integers above 2**53 are rounded."""
        if op.left.dtype.is_int64() and op.right.dtype.is_signed_integer():
            return self.floor_quotient(left, right)
        return super().visit_FloorDivide(op, left=left, right=right)

    def visit_Log2(self, op: Any, *, arg: Any) -> Any:
        """Powers of two give inexact results."""
        return call.log2(self.cast(arg, dt.float64))

    def visit_Log10(self, op: Any, *, arg: Any) -> Any:
        """The logarithm of 1000 is less than 3."""
        return call.log10(self.cast(arg, dt.float64))

    def visit_HexDigest(self, op: Any, *, arg: Any, how: str) -> Any:
        """The digest in lowercase."""
        return call.sha1(arg) if how == "sha1" else call.encode(call.digest(arg, how), "hex")

    def visit_Hash(self, op: Any, *, arg: Any) -> Any:
        """64 bits from the MD5 of the value's text. Only ``crc32`` turns text into an integer."""
        if op.arg.dtype.is_floating():
            arg += 0.0  # -0.0 equals 0.0, but has another text
        digest = call.md5(arg if op.arg.dtype.is_binary() else self.cast(arg, dt.string))
        high, low = call.crc32(call.left(digest, 16)), call.crc32(call.right(digest, 16))
        return (high - 2**31) * 2**32 + low

    def visit_StringSlice(self, op: Any, *, arg: Any, start: Any, end: Any) -> Any:
        """Bounds that cross or lie before the text give an error or other characters."""
        first, last = self.slice_bounds(start, end, call.character_length(arg))
        return call.substr(call.left(arg, last), first)

    def visit_FindInSet(self, op: Any, *, needle: Any, values: Any) -> Any:
        """Null gives -1."""
        position = super().visit_FindInSet(op, needle=needle, values=values)
        return self.if_(needle.is_(NULL), NULL, position)

    def visit_ScalarUDF(self, op: Any, **arguments: Any) -> Any:
        """Ibis compiles only functions on Arrow arrays, and confuses two with the same name."""
        name = op.__func_name__ if op.__input_type__ is InputType.BUILTIN else name_of(op)
        return self.f.anon[name](*arguments.values())

    def visit_LPad(self, op: Any, *, arg: Any, length: Any, pad: Any) -> Any:
        """Null becomes empty text."""
        return self.if_(
            arg.is_(NULL), NULL, super().visit_LPad(op, arg=arg, length=length, pad=pad)
        )

    def visit_RPad(self, op: Any, *, arg: Any, length: Any, pad: Any) -> Any:
        """Null becomes empty text."""
        return self.if_(
            arg.is_(NULL), NULL, super().visit_RPad(op, arg=arg, length=length, pad=pad)
        )

    def visit_BitwiseXor(self, op: Any, *, left: Any, right: Any) -> Any:
        """Ibis writes ``#``, which only PostgreSQL's dialect has."""
        either, both = sge.BitwiseOr, sge.BitwiseAnd
        operands = {"this": sge.paren(left), "expression": sge.paren(right)}
        return sge.paren(sge.paren(either(**operands)) - sge.paren(both(**operands)))

    def visit_BitwiseNot(self, op: Any, *, arg: Any) -> Any:
        """Ibis also writes ``#``."""
        return sge.paren(sge.convert(-1) - sge.paren(arg))

    def visit_RegexExtract(self, op: Any, *, arg: Any, pattern: Any, index: Any) -> Any:
        """Ibis gives the group before the one that is asked for."""
        groups = self.f.regexp_match(arg, self.f.concat("(", pattern, ")"))
        return self.f.array_element(groups, index + 1)

    def visit_IsNan(self, op: Any, *, arg: Any) -> Any:
        """Null gives false, so a filter on the negation keeps that row."""
        return self.f.isnan(arg)

    def visit_StringSplit(self, op: Any, *, arg: Any, delimiter: Any) -> Any:
        """Empty text gives no element, and an empty delimiter does not separate the characters."""
        separator = call.nullif(delimiter, "")  # null separates them
        parts = self.if_(arg.eq(""), call.make_array(""), call.string_to_array(arg, separator))
        return self.if_(delimiter.is_(NULL), NULL, parts)

    def visit_TryCast(self, op: Any, *, arg: Any, to: Any) -> Any:
        """Ibis refuses the operation, or writes a cast that fails."""
        return self.f.try_cast_to_type(arg, self.cast(NULL, to))


def _digits_to_shift(*operands: Any) -> int:
    """The fraction digits in a division with a decimal constant, or 0 for any other division."""
    decimals = [operand for operand in operands if operand.dtype.is_decimal()]
    constants = [part.value for part in decimals if isinstance(part, ops.Literal) and part.value]
    if not constants or any(operand.dtype.is_floating() for operand in operands):
        return 0
    scales = [operand.dtype.scale or 0 for operand in decimals]
    digits: int = max(*scales, *(-constant.as_tuple().exponent for constant in constants))
    return digits if digits <= 6 else 0  # more could overflow a wide decimal
