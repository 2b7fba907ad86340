"""Arrays and maps."""

from __future__ import annotations

from typing import Any

import ibis.expr.datatypes as dt
import sqlglot.expressions as sge
from ibis.backends.sql.compilers.base import NULL
from ibis.common.exceptions import UnsupportedOperationError

from laminar.ibis.operations.base import Operations, call

# ruff: noqa: N802 - Ibis finds a method by the name of its operation


class Arrays(Operations):
    """Positions start at 0 in Ibis, and at 1 in SQL."""

    __slots__ = ()

    def visit_ArraySlice(self, op: Any, *, arg: Any, start: Any, stop: Any) -> Any:
        """A slice as in Python."""
        return call.array_slice(arg, *self.slice_bounds(start, stop, call.array_length(arg)))

    def visit_ArrayPosition(self, op: Any, *, arg: Any, other: Any) -> Any:
        """A null array gives -1."""
        return self.if_(arg.is_(NULL), NULL, super().visit_ArrayPosition(op, arg=arg, other=other))

    def visit_ArrayMin(self, op: Any, *, arg: Any) -> Any:
        """Null elements are skipped."""
        return call.array_min(arg)

    def visit_ArrayMax(self, op: Any, *, arg: Any) -> Any:
        """Null elements are skipped."""
        return call.array_max(arg)

    def visit_ArrayMean(self, op: Any, *, arg: Any) -> Any:
        """Null elements are skipped."""
        return call.array_avg(arg)

    def visit_ArraySum(self, op: Any, *, arg: Any) -> Any:
        """SQL adds the elements as floats, so a sum that could be rounded is an error."""
        total = call.array_sum(arg)
        if op.dtype.is_floating():
            return total
        problem = "sums() could round these values: unnest the array, and use sum()"
        if not op.dtype.is_integer():
            raise UnsupportedOperationError(problem)
        floats = self.cast(arg, dt.Array(dt.float64))
        bound = call.greatest(call.array_max(floats), -call.array_min(floats)) * call.cardinality(
            arg
        )
        zero_or_error = self.cast(self.if_(bound >= 2**53, problem, "0"), dt.int64)
        return self.cast(total, dt.int64) + zero_or_error

    def visit_Map(self, op: Any, *, keys: Any, values: Any) -> Any:
        """Null arrays give an empty map or an error."""
        result = super().visit_Map(op, keys=keys, values=values)
        return self.if_(sge.or_(keys.is_(NULL), values.is_(NULL)), NULL, result)

    def visit_IntegerRange(self, op: Any, *, start: Any, stop: Any, step: Any) -> Any:
        """A step of 0 gives an empty array."""
        end = self.if_(sge.and_(step.eq(0), stop.is_(NULL).not_()), start, stop)
        return call.range(start, end, self.if_(step.eq(0), 1, step))

    def visit_TimestampRange(self, op: Any, *, start: Any, stop: Any, step: Any) -> Any:
        """The stop is excluded."""
        return call.range(start, stop, step)

    def visit_TableUnnest(
        self, op: Any, *, parent: Any, column: Any, column_name: str, offset: Any, keep_empty: bool
    ) -> Any:
        """The calls of ``unnest`` in one ``SELECT`` advance together, and are padded with nulls."""
        length = self.cast(call.array_length(column), dt.int64)
        if keep_empty:
            column = self.if_(length > 0, column, call.make_array(call.array_element(column, 1)))
        items = {name: self.visit_Field(op, rel=parent, name=name) for name in op.parent.schema}
        items[column_name] = call.unnest(column)
        if offset is not None:
            items[offset] = call.unnest(call.range(length))
        return sge.select(*self._cleanup_names(items)).from_(parent, copy=False)
