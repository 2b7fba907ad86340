"""What the families of operations share."""

from __future__ import annotations

from typing import Any, ClassVar

import ibis.expr.datatypes as dt
import sqlglot.expressions as sge
from ibis.backends.sql.compilers.base import AnonymousFuncGen
from ibis.backends.sql.compilers.datafusion import DataFusionCompiler

call = AnonymousFuncGen()
"""``call.name(x)`` is written as it stands, whereas ``Compiler.f`` translates for PostgreSQL."""


class Operations(DataFusionCompiler):  # type: ignore[misc]
    """Ibis compiles an operation with the method ``visit_`` and its name, after its operands.

    A method that replaces one of Ibis says in its docstring what the original gets wrong.
    """

    __slots__ = ()

    # Ibis would overwrite the methods of each subclass from the inherited lists.
    SIMPLE_OPS: ClassVar[dict[type, str]] = {}
    UNSUPPORTED_OPS = ()

    def slice_bounds(self, start: Any, stop: Any, length: Any) -> tuple[Any, Any]:
        """The first and last position of a Python slice, counted from 1."""
        length = self.cast(length, dt.int64)

        def from_start(index: Any, default: Any) -> Any:
            if index is None:
                return default
            position = self.if_(index < 0, call.greatest(length + index, 0), index)
            return call.coalesce(position, default)

        return from_start(start, 0) + 1, from_start(stop, length)

    def quotient(self, left: Any, right: Any) -> Any:
        """Integer division that rounds towards zero."""
        left, right = self.cast(left, dt.int64), self.cast(right, dt.int64)
        return sge.Paren(this=sge.Div(this=left, expression=right, typed=True))

    def floor_quotient(self, left: Any, right: Any) -> Any:
        """Integer division that rounds down, and evaluates each operand once.

        The decimal quotient has 19 fraction digits, which show any remainder of 64-bit integers.
        """
        exact = self.cast(left, dt.Decimal(34, 15)) / self.cast(right, dt.Decimal(19, 0))
        return self.cast(call.floor(exact), dt.int64)
