"""The tables, functions and parameters of a query; and types, for which DataFusion is asked."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cached_property
from typing import Any, Final

import pyarrow as pa

from laminar.arrow.codec import empty_batch
from laminar.query.corrections.algebra.expressions import (
    COMPARISONS,
    Column,
    Expr,
    Subquery,
    leaf,
    number,
)
from laminar.query.corrections.faults import Fault, UncheckedError
from laminar.query.engine import Engine, reason_of
from laminar.query.inputs.tables import Table

_CONDITIONS: Final = (*COMPARISONS, "AND", "OR", "NOT", "IN", "IS NULL", "IS NOT NULL", "BOOLEAN")
_KNOWN: Final[dict[str, pa.DataType]] = {
    **dict.fromkeys(_CONDITIONS, pa.bool_()),
    "STRING": pa.string(),
    "NULL": pa.null(),
    "SIGNED": pa.int64(),
    "count": pa.int64(),
    "grouping": pa.int32(),
}
_TYPES: Final = "types of the query"
"""A table without rows that has a column of each type."""


@contextmanager
def _unchecked_errors() -> Iterator[None]:
    try:
        yield
    except Exception as error:
        raise UncheckedError(reason_of(error)) from error


class Catalog:
    """Also collects the faults that the query would meet."""

    def __init__(
        self, engine: Engine, tables: Mapping[str, Table], user_functions: frozenset[str], text: str
    ) -> None:
        self.text = text
        """The statements, in lowercase."""
        self.tables = tables
        self.parameters = engine.parameters
        self.expects_extreme_values = engine.session.expects_extreme_values
        self.user_functions = user_functions
        self.faults: set[Fault] = set()
        self._engine = engine
        self._types: dict[Expr, pa.DataType] = {}
        self._schemas: dict[str, pa.Schema] = {}
        self._samples: dict[pa.DataType, str] = {}
        self._names: dict[pa.DataType, str] = {}

    @cached_property
    def aggregates(self) -> frozenset[str]:
        """The names of the aggregate functions."""
        return frozenset(self._engine.context.udafs())

    @cached_property
    def scalars(self) -> frozenset[str]:
        """The names of the scalar functions."""
        return frozenset(self._engine.context.udfs())

    @cached_property
    def windows(self) -> frozenset[str]:
        """The names of the other window functions."""
        return frozenset(self._engine.context.udwfs())

    def type_of(self, value: Expr) -> pa.DataType:
        """Raises :class:`UncheckedError`."""
        while isinstance(value, Column):
            if not isinstance(value.origin, Expr):
                return value.origin
            value = value.origin
        if value not in self._types:
            self._types[value] = self._inferred(value)
        return self._types[value]

    def redefine(self, column: Column, value: Expr) -> None:
        """Take the type of a column, and of all that is computed from it, from ``value``."""
        column.origin = value
        self._types.clear()

    def schema_of(self, text: str) -> pa.Schema:
        """The columns of a query, after coercion. Raises :class:`UncheckedError`."""
        if text not in self._schemas:
            with _unchecked_errors():
                self._schemas[text] = self._engine.result_schema(self._engine.query(text))
        return self._schemas[text]

    def constant_text(self, expression: Expr) -> str:
        """The value of ``expression`` if that is constant text, and otherwise empty text."""
        value = self.value_of(expression) if expression.is_constant else None
        return value if isinstance(value, str) else ""

    def value_of(self, constant: Expr) -> Any:
        """Raises :class:`UncheckedError`."""
        if constant.op == "NUMBER" and constant.key.isdecimal():
            return int(constant.key)
        if not constant.is_constant:
            raise UncheckedError("an expression that must be constant")
        with _unchecked_errors():
            return self._engine.query(f"SELECT {constant.key}").to_arrow_table()[0][0].as_py()

    def inlined(self, value: Expr) -> Expr:
        """An integer parameter as a literal, where DataFusion needs it before it binds any."""
        if value.has("PARAMETER") and isinstance(found := self.value_of(value), int):
            return number(found)
        return value

    def name_of(self, kind: pa.DataType) -> str:
        """A type as ``arrow_cast`` takes it."""
        if kind not in self._names:
            sample = f'(SELECT {self._sample(kind)} FROM "{_TYPES}")'
            self._names[kind] = self.value_of(leaf("TYPE", f"arrow_typeof({sample})"))
        return self._names[kind]

    def is_volatile(self, call: Expr) -> bool:
        """Python has no accessor for it, but equal calls of any other function are merged."""
        self._sample(pa.bool_())
        text = call.template.format(*(self._sample(self.type_of(arg)) for arg in call.args))
        probe = f'SELECT {text} IS NULL AS a, {text} IS NOT NULL AS b FROM "{_TYPES}"'
        with _unchecked_errors():
            plan = self._engine.query(probe).optimized_logical_plan()
        return bool(plan.display_indent().count(f"{call.op}(") > 1)

    def _inferred(self, value: Expr) -> pa.DataType:
        if isinstance(value, Subquery):
            return self.type_of(value.relation.columns[0]) if value.kind == "scalar" else pa.bool_()
        if value.op in _KNOWN:
            return _KNOWN[value.op]
        if value.op == "NUMBER" and len(digits := value.key.strip("(-)")) < len(str(2**63)):
            return pa.int64() if digits.isdecimal() else pa.float64()
        if value.op == "UNION":
            kinds = list(dict.fromkeys(map(self.type_of, value.args)))
            if len(kinds) == 1:
                return kinds[0]
            selects = [f'SELECT {self._sample(kind)} FROM "{_TYPES}"' for kind in kinds]
            return self.schema_of(" UNION ALL ".join(selects)).types[0]
        # Constants stay, because the types of some functions follow from their values.
        args = [it.key if it.is_constant else self._sample(self.type_of(it)) for it in value.args]
        source = f' FROM "{_TYPES}"' * bool(self._samples)
        return self.schema_of(f"SELECT {value.template.format(*args)}{source}").types[0]

    def _sample(self, kind: pa.DataType) -> str:
        if kind not in self._samples:
            self._samples[kind] = f"t{len(self._samples)}"
            schema = pa.schema((name, one) for one, name in self._samples.items())
            self._engine.context.deregister_table(f'"{_TYPES}"')
            self._engine.context.register_record_batches(f'"{_TYPES}"', [[empty_batch(schema)]])
        return self._samples[kind]
