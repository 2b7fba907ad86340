"""Skips files and row groups by their statistics and partition values.

Invariant: a piece is skipped only if no row in it can match. The condition is rewritten into one on
minimum and maximum, which the same engine evaluates, so both agree on casts and time zones.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import pyarrow as pa

from laminar.io.read.where.bounds import Known, bounds_of, is_ordered
from laminar.io.read.where.sql import COMPARISONS, Engine, Node, column_name, columns_of, identifier

_NEGATED: Final = {"=": "<>", "<>": "=", "<": ">=", "<=": ">", ">": "<=", ">=": "<"}
_MIRRORED: Final = {"<": ">", "<=": ">=", ">": "<", ">=": "<="}


class Pruner:
    """Decides which ``pieces`` may hold a matching row. Columns outside ``schema`` may be any."""

    def __init__(self, engine: Engine, schema: pa.Schema, pieces: Sequence[Known]) -> None:
        self._engine, self._schema = engine, schema
        self._partitions: set[str] = set()
        self._ranged: set[str] = set()
        self._known: dict[str, Any] = {}
        for field in schema:
            low, high, nulls, is_constant = bounds_of(field, pieces)
            parts = {"nulls": nulls}
            if is_ordered(field.type):
                parts |= {"low": low, "high": high}
            if is_constant:
                self._partitions.add(field.name)
            elif is_ordered(field.type):
                self._ranged.add(field.name)
            struct = pa.StructArray.from_arrays(list(parts.values()), list(parts))
            self._known[field.name] = low if is_constant else struct

    def possible(self, condition: Node) -> set[int]:
        """The indices of the pieces that must be read."""
        keep = self._engine.evaluate(f"({self._may(condition, True)})", pa.table(self._known))
        return {number for number, kept in enumerate(keep.to_pylist()) if kept is not False}

    def _may(self, node: Node, outcome: bool) -> str:
        """SQL that is false only if ``node`` has that outcome for no row of a piece."""
        kind, operands = node["type"], node.get("children", ())
        if self._partitions.issuperset(columns_of(node)):
            return f"({self._engine.render(node)} IS {outcome})"
        if kind == "OPERATOR_NOT":
            return self._may(operands[0], not outcome)
        if node["class"] == "CONJUNCTION":
            parts = [self._may(operand, outcome) for operand in operands]
            return _joined(parts, every=(kind == "CONJUNCTION_AND") == outcome)
        if kind in COMPARISONS:
            left, operator, right = node["left"], COMPARISONS[kind], node["right"]
            if column_name(right) is not None:
                left, operator, right = right, _MIRRORED.get(operator, operator), left
            return self._compared(left, operator, right, outcome)
        if kind == "COMPARE_BETWEEN" and _same_type([node["lower"], node["upper"]]):
            ends = ((">=", node["lower"]), ("<=", node["upper"]))
            parts = [self._compared(node["input"], *end, outcome) for end in ends]
            return _joined(parts, every=outcome)
        if kind in ("COMPARE_IN", "COMPARE_NOT_IN") and _same_type(operands[1:]):
            inside = (kind == "COMPARE_IN") == outcome
            parts = [self._compared(operands[0], "=", value, inside) for value in operands[1:]]
            return _joined(parts, every=not inside)
        if kind == ("OPERATOR_IS_NULL" if outcome else "OPERATOR_IS_NOT_NULL"):
            name = column_name(operands[0])
            return f"{identifier(name)}['nulls']" if name and name in self._known else "true"
        name = column_name(node)
        if name and name in self._ranged and self._schema.field(name).type == pa.bool_():
            return self._compared(node, "=", self._engine.parse("true"), outcome)
        return "true"

    def _compared(self, column: Node, operator: str, constant: Node, outcome: bool) -> str:
        name = column_name(column)
        if name is None or name not in self._ranged or columns_of(constant):
            return "true"
        is_string = constant.get("literal", {}).get("kind") == "STRING"
        if self._schema.field(name).type in (pa.string(), pa.large_string()) and not is_string:
            return "true"  # the column would be cast or collated, which changes its order
        low, high = f"{identifier(name)}['low']", f"{identifier(name)}['high']"
        operator, value = operator if outcome else _NEGATED[operator], self._engine.render(constant)
        if operator == "=":  # DuckDB's optimiser is quadratic in the number of ANDs within an OR
            return f"least({low} <= {value}, {high} >= {value})"
        return f"({low} {operator} {value} OR {high} {operator} {value})"


def _joined(parts: list[str], *, every: bool) -> str:
    operator = " AND " if every else " OR "
    return f"({operator.join(parts)})"


def _same_type(constants: Sequence[Node]) -> bool:
    """IN and BETWEEN cast all operands to one type, which separate comparisons would not do."""
    kinds = {
        node.get("literal", {}).get("kind") or node.get("type_expr", {}).get("type_name")
        for node in constants
    }
    return len(kinds) == 1 and kinds.isdisjoint({None, "NUMERIC"})
