"""Sort keys, and calls of aggregates and window functions.

The ``Sort``, ``Aggregate`` and ``Window`` operators of :mod:`.relations` hold these values.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import Final, NamedTuple, TypeAlias

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.expressions import TRUE, Column, Expr

Change: TypeAlias = Callable[[Expr], Expr]
"""A function that rewrites an expression."""

SUMS: Final = ("sum", "avg", "mean")
"""The aggregates that add up their values."""
IDEMPOTENT: Final = ("min", "max", "bool_and", "bool_or", "bit_and", "bit_or")
"""The aggregates whose result a repeated value does not change."""
RUNNING_ROWS: Final = "ROWS BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW"
"""The frame for ranks, because the default one, with ``RANGE``, refuses some types of key."""
_COUNTS: Final = ("count", "approx_distinct", "regr_count")
_RANGE_WITHOUT_OFFSET: Final = re.compile(r"RANGE( (BETWEEN|AND) (UNBOUNDED \w+|CURRENT ROW)){2}")


class Key(NamedTuple):
    """A sort key: one item of ``ORDER BY``."""

    value: Expr
    descending: bool = False
    nulls_first: bool = False

    @property
    def direction(self) -> str:
        """The SQL that follows the key's value, such as ``DESC NULLS FIRST``."""
        order = "DESC" if self.descending else "ASC"
        nulls = "FIRST" if self.nulls_first else "LAST"
        return f"{order} NULLS {nulls}"

    def reversed(self) -> Key:
        """Return the key that sorts in the opposite order."""
        return Key(self.value, not self.descending, not self.nulls_first)


@dataclass(frozen=True, slots=True)
class Call:
    """A call of an aggregate or, unless ``frame`` is None, of a window function."""

    name: str
    args: tuple[Expr, ...] = ()
    distinct: bool = False
    condition: Expr = TRUE
    """The condition of ``FILTER (WHERE …)``."""
    order: tuple[Key, ...] = ()
    """The order of an aggregate's values, or the ``ORDER BY`` of the window."""
    within_group: bool = False
    """Whether ``order`` is written as ``WITHIN GROUP (ORDER BY …)``."""
    ignore_nulls: bool = False
    partition: tuple[Expr, ...] = ()
    frame: str | None = None
    """The window frame as SQL. Empty for a window without a frame clause; None for an aggregate."""
    conversion: str = "{0}"
    """A template around the only argument, applied after the rows are shuffled and sorted."""

    def mapped(self, change: Change) -> Call:
        """Return a copy with ``change`` applied to the arguments, the filter and all keys."""
        args = tuple(map(change, self.args))
        condition = self.condition
        if condition != TRUE:
            condition = change(condition)
        order = tuple(key._replace(value=change(key.value)) for key in self.order)
        partition = tuple(map(change, self.partition))
        return replace(self, args=args, condition=condition, order=order, partition=partition)

    def or_empty(self, result: Expr) -> Expr:
        """Give ``result``, which is null for a group without rows, the call's value for no rows.

        That value is 0 for a count, and null for every other aggregate.
        """
        if self.name in _COUNTS:
            return ex.call("coalesce", result, ex.number(0))
        return result

    @property
    def has_range_offset(self) -> bool:
        """Whether the frame has a bound such as ``RANGE 5 PRECEDING``."""
        frame = self.frame or ""
        return frame.startswith("RANGE") and not _RANGE_WITHOUT_OFFSET.fullmatch(frame)

    @property
    def expression(self) -> Expr:
        """The call with all its clauses as one expression."""
        sort_values = [key.value for key in self.order]
        # The holes of the template are numbered in this order.
        operands = [self.condition, *self.args, *sort_values, *self.partition]
        order_start = 1 + len(self.args)
        keys = [f"{ex.hole(n)} {key.direction}" for n, key in enumerate(self.order, order_start)]
        order_by = f" ORDER BY {', '.join(keys)}" if keys else ""
        partition = ex.holes(self.partition, start=order_start + len(keys))
        partition_by = f"PARTITION BY {partition}" if partition else ""

        name = ex.escaped(self.name)
        arguments = self.conversion.format(ex.holes(self.args, start=1))
        if not arguments and self.name == "count":
            arguments = "*"
        if self.distinct:
            arguments = f"DISTINCT {arguments}"
        if self.within_group:
            template = f"{name}({arguments}) WITHIN GROUP ({order_by})"
        elif self.frame is None:
            template = f"{name}({arguments}{order_by})"
        else:
            template = f"{name}({arguments})"
        if self.condition != TRUE:
            template += " FILTER (WHERE {0})"
        if self.ignore_nulls:
            template += " IGNORE NULLS"
        if self.frame is not None:
            template += f" OVER ({partition_by}{order_by} {ex.escaped(self.frame)})"
        return Expr(self.name, template, operands)

    def with_result_column(self) -> tuple[Column, Call]:
        """Pair the call with a new column for its result."""
        origin = self
        if self.frame is not None:
            # The type of the result does not depend on the window.
            origin = replace(self, order=(), partition=(), frame="")
        return Column(self.name, origin.expression), self


Calls: TypeAlias = tuple[tuple[Column, Call], ...]
"""The calls of an operator, each with the column of its result."""
Compute: TypeAlias = Callable[[Call], Expr]
"""A function that adds a call to an operator, and returns the column of the call's result."""


def add_call(columns: dict[Call, Column], call: Call) -> Column:
    """Record a call with the column of its result, and return that. Equal calls share a column."""
    column, _ = call.with_result_column()
    return columns.setdefault(call, column)


def without_repetitions(keys: Iterable[Key]) -> tuple[Key, ...]:
    """Keep only the first sort key on each value, because a later one has no effect."""
    first_keys: dict[Expr, Key] = {}
    for key in keys:
        first_keys.setdefault(key.value, key)
    return tuple(first_keys.values())
