"""Estimates the size of a query's widest rows.

DataFusion counts its batches in rows, so the size of a row must be known before the query runs.
"""

from __future__ import annotations

import math
import re
from typing import Any, Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.arrow.row_sizes import least_bytes
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, Expr, Subquery
from laminar.query.corrections.algebra.relations import Relation, Source
from laminar.query.corrections.faults import UncheckedError
from laminar.query.corrections.rules.scalars.casts import CASTS
from laminar.query.corrections.rules.sizes import scanned_table
from laminar.query.inputs.profiles import estimate_table, widest_row_bytes, widest_values
from laminar.query.inputs.tables import Table
from laminar.query.memory import BATCH_EXCESS_MAX, WIDE_ROW_BYTES, has_fixed_size

_REPEATING: Final = ("repeat", "array_repeat", "list_repeat")
_PADDING: Final = {"lpad": 1, "rpad": 1, "array_resize": 8, "list_resize": 8}
"""Functions whose second argument is the length of the result, with the bytes per item."""
_SERIES: Final = ("range", "generate_series")
_CHOICES: Final = ("UNION", "CASE", "coalesce", "nvl", "ifnull", "nullif", "greatest", "least")
GROWING_FUNCTIONS: Final = (*_REPEATING, *_PADDING, *_SERIES)
_GROWING: Final = re.compile(rf"\b({'|'.join(GROWING_FUNCTIONS)})\b")
_COMBINING: Final = ("||", "concat", "concat_ws", "replace", "make_array", "struct", "named_struct")
_KEEPING_MAGNITUDE: Final = (*_CHOICES, *CASTS, "NESTED", "SIGNED", "abs", "round", "CEIL", "FLOOR")
_UNNESTS: Final = ("unnest", "unnest_outer")
_NARROW_BYTES: Final = 8


class Widths:
    """The estimated bytes of the values of one query."""

    def __init__(self, root: Relation, catalog: Catalog) -> None:
        self._catalog = catalog
        self._bytes: dict[Expr, float] = {}
        self._magnitudes: dict[Expr, float] = {}
        self._tables: dict[Expr, Table] = {}
        self.row_bytes = 0.0
        """The size of the widest row or intermediate value; 0 if none can be wide."""
        if not _may_be_wide(catalog):
            return
        for rows in rel.walk(root):
            if isinstance(rows, Source):
                self._add_source(rows)
            computed = [node for node in rows.nodes() if not node.is_constant]
            row_bytes = sum(map(self.of, rows.columns))
            self.row_bytes = max([self.row_bytes, row_bytes, *map(self.of, computed)])

    def of(self, value: Expr) -> float:
        """The bytes of ``value`` in one row."""
        if value not in self._bytes:
            self._bytes[value] = self._estimate(value)
        return self._bytes[value]

    def _add_source(self, source: Source) -> None:
        if table := scanned_table(source, self._catalog):
            sizes = widest_values(table)
            for column in source.columns:
                self._bytes[column] = sizes.get(column.name, _NARROW_BYTES)
                self._tables[column] = table
        else:  # a series, or VALUES
            largest = max(map(float, re.findall(r"\b\d{1,9}\b", source.text)), default=1)
            self._magnitudes.update(dict.fromkeys(source.columns, largest))

    def _estimate(self, value: Expr) -> float:
        catalog = self._catalog
        if isinstance(value, Column):
            return self.of(value.origin) if isinstance(value.origin, Expr) else _NARROW_BYTES
        if isinstance(value, Subquery):
            return self.of(value.relation.columns[0]) if value.kind == "scalar" else 1
        if value.op == "STRING":
            return len(value.key) - 2
        if value.op == "PARAMETER":
            return _scalar_bytes(catalog.parameters.get(value.key.strip("($)")))
        is_function = value.op in catalog.user_functions or value.op == "RANDOM"
        size = self._size_from_operands(value)
        if size < WIDE_ROW_BYTES and not is_function:
            return size  # asking for the type takes a millisecond
        try:
            data_type = catalog.type_of(value)
        except UncheckedError:  # only a part of an expression, such as a row in a comparison
            return size
        return least_bytes(data_type) if has_fixed_size(data_type) else size

    def _size_from_operands(self, value: Expr) -> float:
        sizes = [self.of(operand) for operand in value.args] or [_NARROW_BYTES]
        if value.op in _REPEATING and len(sizes) > 1:
            return sizes[0] * self._magnitude(value.args[1])
        if value.op in _PADDING and len(sizes) > 1:
            return _PADDING[value.op] * self._magnitude(value.args[1])
        if value.op in _SERIES and value.args:
            return _NARROW_BYTES * self._series_length(*value.args[:3])
        if value.op in _UNNESTS:
            return _NARROW_BYTES  # a batch of elements is no larger than the batch of their lists
        if value.op in _CHOICES:
            return max(sizes)
        if value.op in _COMBINING or value.is_constant:
            return sum(sizes)
        # A long constant, such as a pattern or a list to search, is not part of the result.
        return sum(self.of(arg) for arg in value.args if not arg.is_constant) or _NARROW_BYTES

    def _series_length(self, first: Expr, *others: Expr) -> float:
        if not others:
            return self._magnitude(first)
        stop, *step = map(self._magnitude, others)
        return abs(stop - self._magnitude(first)) / max([1.0, *step])

    def _magnitude(self, number: Expr) -> float:
        """Estimate the largest value of a number; 1 if nothing is known."""
        number = ex.definition_of(number)
        if number not in self._magnitudes:
            self._magnitudes[number] = min(self._estimate_magnitude(number), 2**31)
        return self._magnitudes[number]

    def _estimate_magnitude(self, number: Expr) -> float:
        if number.op in ("NUMBER", "PARAMETER"):
            constant = self._catalog.value_of(number)
            return abs(constant) if isinstance(constant, int | float) else 1
        if isinstance(number, Column):
            table = self._tables.get(number)
            if table is None or number.name not in table.schema.names:
                return 1
            position = table.schema.names.index(number.name)
            bounds = estimate_table(table, [number.name]).columns[position].bounds
            if bounds is None or not pat.is_integer(table.schema.field(position).type):
                return 1
            return max(1, bounds[0], bounds[1] / BATCH_EXCESS_MAX)  # the maximum may be rare
        operands = ex.case_results(number) if number.op == "CASE" else number.args
        first, *others = [self._magnitude(operand) for operand in operands] or [1.0]
        if number.op == "*":
            return first * math.prod(others)
        if number.op == "/":
            return first / max([1.0, *others])
        if number.op == "-":
            return max(1.0, first - sum(others))
        if number.op in ("%", "least") and others:
            return others[-1]
        if number.op == "+":
            return first + sum(others)
        return max([first, *others]) if number.op in _KEEPING_MAGNITUDE else 1


def _may_be_wide(catalog: Catalog) -> bool:
    if catalog.user_functions or _GROWING.search(catalog.text):
        return True
    sizes = map(widest_row_bytes, catalog.tables.values())
    return max([0, *sizes, *map(_scalar_bytes, catalog.parameters.values())]) >= WIDE_ROW_BYTES


def _scalar_bytes(scalar: Any) -> int:
    return 0 if scalar is None else int(pa.repeat(scalar, 1).get_total_buffer_size())
