"""Ibis's DataFusion compiler, with all kinds of Python function and without its wrong results."""

from __future__ import annotations

import math
from typing import Any

import ibis.expr.datatypes as dt
import sqlglot.expressions as sge
from ibis.backends.sql.compilers.base import NULL, SQLGlotCompiler
from ibis.backends.sql.compilers.datafusion import DataFusionCompiler
from ibis.expr.operations.udf import InputType

from laminar.ibis.functions import name_of

# ruff: noqa: N802, N815 - Ibis finds a method by the name of its operation


class Compiler(DataFusionCompiler):  # type: ignore[misc]
    """Each docstring says what the original method gets wrong."""

    __slots__ = ()

    visit_Aggregate = SQLGlotCompiler.visit_Aggregate
    """A key with the name of a column replaces that column in the aggregates."""

    def visit_ScalarUDF(self, op: Any, **arguments: Any) -> Any:
        """Ibis compiles only functions on Arrow arrays, and confuses two with the same name."""
        name = op.__func_name__ if op.__input_type__ is InputType.BUILTIN else name_of(op)
        return self.f.anon[name](*arguments.values())

    def visit_NonNullLiteral(self, op: Any, *, value: Any, dtype: Any) -> Any:
        """Negative infinity loses its sign, and a date becomes a timestamp."""
        if dtype.is_date() or (dtype.is_floating() and value == -math.inf):
            return self.cast(str(value), dtype)
        return super().visit_NonNullLiteral(op, value=value, dtype=dtype)

    def visit_Date(self, op: Any, *, arg: Any) -> Any:
        """The result is a timestamp."""
        return self.cast(arg, dt.date)

    def visit_ExtractMinute(self, op: Any, *, arg: Any) -> Any:
        """Ibis gives the minute in UTC."""
        return self.f.date_part("minute", arg)

    def visit_ExtractEpochSeconds(self, op: Any, *, arg: Any) -> Any:
        """Ibis fails for a date, and after 2038."""
        return self.cast(self.f.floor(self.f.date_part("epoch", arg)), dt.int64)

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

    def visit_Strftime(self, op: Any, *, arg: Any, format_str: Any) -> Any:
        """``%f`` has nine digits."""
        unescaped = "((?:^|[^%])(?:%%)*)%f"
        pattern = self.f.anon.regexp_replace(format_str, unescaped, "${1}%6f", "g")
        return self.f.date_format(arg, pattern)

    def visit_IsNan(self, op: Any, *, arg: Any) -> Any:
        """Null gives false, so a filter on the negation keeps that row."""
        return self.f.isnan(arg)

    def visit_StringSplit(self, op: Any, *, arg: Any, delimiter: Any) -> Any:
        """Empty text gives no element instead of an empty one."""
        return self.if_(arg.eq(""), self.f.make_array(""), self.f.split(arg, delimiter))

    def visit_TryCast(self, op: Any, *, arg: Any, to: Any) -> Any:
        """Ibis refuses the operation, or writes a cast that fails."""
        return self.f.try_cast_to_type(arg, self.cast(NULL, to))
