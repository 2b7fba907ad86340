"""Ibis's DataFusion compiler, with more operations and without its wrong results."""

from __future__ import annotations

from typing import Any, ClassVar

import datafusion.functions
import ibis.expr.operations as ops
import sqlglot.expressions as sge
from ibis.backends.sql.compilers.base import FuncGen
from ibis.backends.sql.dialects import DataFusion

from laminar.ibis.operations.aggregates import (
    Aggregates,
    order_window_by_its_function,
    shift_with_computed_default,
)
from laminar.ibis.operations.arrays import Arrays
from laminar.ibis.operations.intervals import (
    Intervals,
    convert_counts,
    convert_timestamp_difference,
    multiply_interval_count,
)
from laminar.ibis.operations.relations import (
    Relations,
    limit_by_position,
    sample_by_hash,
    sort_after_distinct,
)
from laminar.ibis.operations.scalars import Scalars
from laminar.ibis.operations.temporal import Temporal
from laminar.query.corrections.binding.macros import DEFINITIONS
from laminar.query.engine import SPARK_FUNCTIONS

_OPERATORS = (sge.Binary, sge.Between, sge.In, sge.Not, sge.Neg, sge.Concat)

# Asking a session for its functions would start DataFusion's threads during the import.
_OWN_FUNCTIONS = {*datafusion.functions.__all__, *SPARK_FUNCTIONS, *DEFINITIONS}
_OWN_FUNCTIONS -= {"array", "is_nan"}  # only in the Python API


class Laminar(DataFusion):  # type: ignore[misc]
    """The sqlglot dialect in which Ibis writes queries, and reads the text given to ``sql``.

    It omits the translations for PostgreSQL that change a result, or that Laminar cannot run.
    """

    TIME_MAPPING: ClassVar[dict[str, str]] = {}

    class Parser(DataFusion.parser_class):  # type: ignore[misc]
        """Keeps calls of Laminar's functions: a translated ``date_add(d, 1)`` adds a second."""

        FUNCTIONS: ClassVar[dict[str, Any]] = {
            name: build
            for name, build in DataFusion.parser_class.FUNCTIONS.items()
            if name.lower() not in _OWN_FUNCTIONS
            or name in DataFusion.parser_class.FUNCTION_PARSERS
        }

    class Generator(DataFusion.Generator):  # type: ignore[misc]
        """Keeps ``QUALIFY``, ``TRY_CAST`` and ``IGNORE NULLS``, and rounds floats as floats."""

        TRANSFORMS = DataFusion.Generator.TRANSFORMS.copy()
        del TRANSFORMS[sge.Select], TRANSFORMS[sge.TryCast], TRANSFORMS[sge.Round]
        TRANSFORMS[sge.IgnoreNulls] = lambda self, node: f"{self.sql(node.this)} IGNORE NULLS"


class Compiler(Intervals, Scalars, Temporal, Arrays, Aggregates, Relations):
    """Ensures that the SQL of an operation means the same wherever it is used."""

    dialect = Laminar

    # Ibis makes three passes over an expression. In each, a node gets the first rule that matches.
    LOWERED_OPS: ClassVar[dict[type, Any]] = {
        ops.Limit: limit_by_position,
        ops.Sample: sample_by_hash,
        ops.StringSlice: None,
        ops.WindowFunction: shift_with_computed_default,
    }
    rewrites = (
        *Scalars.rewrites,
        multiply_interval_count,
        order_window_by_its_function,
        convert_timestamp_difference,
        convert_counts,
    )
    post_rewrites = (sort_after_distinct,)

    def __init__(self) -> None:
        super().__init__()
        self.f = FuncGen(dialect=DataFusion)  # the inherited methods rely on its translations

    def translate(self, op: Any, *, params: Any) -> Any:
        """A syntax tree in which each node occurs once.

        Ibis uses one node for all occurrences of a value. sqlglot edits nodes while it writes
        them, and finds the place of an edit through the node's only link to a parent.
        """
        return super().translate(op, params=params).copy()

    def visit_node(self, op: Any, **operands: Any) -> Any:
        """Parenthesize every operator, since sqlglot writes a tree without regard to precedence."""
        for name, operand in operands.items():
            if isinstance(operand, tuple):  # sqlglot neither links nor copies the nodes in one
                operands[name] = list(operand)
        result = super().visit_node(op, **operands)
        if isinstance(op, ops.Value) and isinstance(result, _OPERATORS):
            return sge.Paren(this=result)
        return result

    def binop(self, operator: Any, left: Any, right: Any) -> Any:
        """Keep a chain such as ``a + b + c`` flat, because parsers limit the nesting."""
        if isinstance(left, sge.Paren) and type(left.this) is operator:
            left = left.this
        return super().binop(operator, left, right)
