"""Answers the questions of the binder and the rules about tables, functions and types.

Laminar does not repeat DataFusion's rules for types. The catalog has DataFusion plan a small probe
query instead, on an empty table that has a column of each type seen so far. For example, the type
of ``price * 2`` is read from the schema of::

    SELECT (t0 * 2) FROM "types of the query"    -- t0 has the type of price
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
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
from laminar.query.engine import Engine
from laminar.query.engine_errors import is_time_out_of_range, reason_of
from laminar.query.inputs.tables import Table
from laminar.query.script import HELPER_PREFIX, TimeFallback

_BOOLEAN_OPS: Final = (*COMPARISONS, "AND", "OR", "NOT", "IN", "IS NULL", "IS NOT NULL", "BOOLEAN")
_FIXED_TYPES: Final[dict[str, pa.DataType]] = {
    **dict.fromkeys(_BOOLEAN_OPS, pa.bool_()),
    "STRING": pa.string(),
    "NULL": pa.null(),
    "SIGNED": pa.int64(),
    "count": pa.int64(),
    "grouping": pa.int32(),
}
"""The result types that follow from the operator alone, and so need no probe."""

_INT64_DIGITS: Final = len(str(2**63))
"""An integer with fewer digits than this always fits in BIGINT."""

_PROBE_TABLE: Final = '"types of the query"'


@contextmanager
def _unchecked_errors() -> Iterator[None]:
    try:
        yield
    except Exception as error:
        raise UncheckedError(reason_of(error)) from error


class Catalog:
    """The tables, functions and parameters of one query, and the faults found in it so far.

    A method that asks DataFusion raises :class:`UncheckedError` if DataFusion rejects the probe.
    """

    def __init__(
        self, engine: Engine, tables: Mapping[str, Table], user_functions: frozenset[str], text: str
    ) -> None:
        self.text = text
        """The text of the user's statements, in lowercase."""
        self.tables = tables
        self.memory = engine.memory
        self.parameters = engine.parameters
        self.expects_extreme_values = engine.session.expects_extreme_values
        self.time_zone = engine.session.time_zone
        self.saves_user_calls = bool(user_functions) and engine.session.saves_user_calls
        self.time_fallback = engine.session.time_fallback
        self.has_wide_times = TimeFallback.FAR_OPERANDS in self.time_fallback
        self.stored_types = engine.session.declared_types
        self.declared_types: dict[Expr, pa.DataType | None] = {}
        """What :mod:`.instants` has inferred, and what the binder knows of source columns."""
        self.user_functions = user_functions
        self.faults: set[Fault] = set()
        """The faults of DataFusion that the user's text would meet. Binder and rules add them."""
        self.notes: list[str] = []
        """What the user should know about parts of the query that are ignored."""
        self._engine = engine
        self._expression_types: dict[Expr, pa.DataType] = {}
        self._query_schemas: dict[str, pa.Schema] = {}
        self._probe_columns: dict[pa.DataType, str] = {}
        self._type_names: dict[pa.DataType, str] = {}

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
        """The names of the dedicated window functions, such as ``rank`` and ``lag``."""
        return frozenset(self._engine.context.udwfs())

    def type_of(self, value: Expr) -> pa.DataType:
        """Return the type that DataFusion gives an expression."""
        while isinstance(value, Column):
            if not isinstance(value.origin, Expr):
                return value.origin
            value = value.origin
        if value not in self._expression_types:
            self._expression_types[value] = self._infer_type(value)
        return self._expression_types[value]

    def type_or_null(self, value: Expr) -> pa.DataType:
        """Like :meth:`type_of`, but null if DataFusion refuses ``value``; planning reports that."""
        try:
            return self.type_of(value)
        except UncheckedError:
            return pa.null()

    def redefine(self, column: Column, value: Expr | pa.DataType) -> None:
        """Record that ``column`` is now computed by ``value``, which may have another type."""
        column.origin = value
        self._expression_types.clear()  # any cached type may depend on the column

    def schema_of(self, text: str) -> pa.Schema:
        """Return the schema of a query's result, after type coercion."""
        if text not in self._query_schemas:
            with _unchecked_errors():
                frame = self._engine.query(text)
                self._query_schemas[text] = self._engine.result_schema(frame)
        return self._query_schemas[text]

    def constant_text(self, expression: Expr) -> str:
        """Evaluate an expression if it is a constant string; otherwise return an empty string."""
        if expression.is_constant:
            value = self.value_of(expression)
            if isinstance(value, str):
                return value
        return ""

    def value_of(self, constant: Expr) -> Any:
        """Evaluate a constant to a Python value. Other expressions raise ``UncheckedError``."""
        if constant.op == "NUMBER" and constant.key.isdecimal():
            return int(constant.key)
        if not constant.is_constant:
            raise UncheckedError("an expression that must be constant")
        with _unchecked_errors():
            table = self._engine.query(f"SELECT {constant.key}").to_arrow_table()
            return table[0][0].as_py()

    def inline_parameters(self, value: Expr) -> Expr:
        """Replace an integer expression that contains parameters with its value as a literal.

        DataFusion needs some values, such as a frame's offset, before it binds any parameter.
        """
        if value.has("PARAMETER"):
            result = self.value_of(value)
            if isinstance(result, int):
                return number(result)
        return value

    def type_name(self, data_type: pa.DataType) -> str:
        """Return the name by which ``arrow_cast`` knows a type, such as ``Int64``."""
        if data_type not in self._type_names:
            name_query = leaf("TYPE", f"arrow_typeof(({self._select_probe_column(data_type)}))")
            self._type_names[data_type] = self.value_of(name_query)
        return self._type_names[data_type]

    def function_for(self, function: Callable[[Any], Any], data_type: pa.DataType) -> str:
        """Register a function from arrays of ``data_type`` to the same type; return its name."""
        from datafusion import udf

        name = f"{HELPER_PREFIX}{function.__name__}_{self._probe_column(data_type)}"
        self._engine.context.register_udf(udf(function, [data_type], data_type, "immutable", name))
        return name

    def is_volatile(self, call: Expr) -> bool:
        """Whether the called function can return different results for the same arguments.

        DataFusion's Python API does not tell. Its optimizer merges equal calls of all other
        functions, though, so the probe has the call twice and counts the calls that remain.
        """
        self._probe_column(pa.bool_())  # the table must exist even if the call has no arguments
        args = [self._probe_column(self.type_of(arg)) for arg in call.args]
        text = call.template.format(*args)
        probe = f"SELECT {text} IS NULL AS a, {text} IS NOT NULL AS b FROM {_PROBE_TABLE}"
        with _unchecked_errors():
            plan = self._engine.query(probe).optimized_logical_plan()
        remaining_calls: int = plan.display_indent().count(f"{call.op}(")
        return remaining_calls > 1

    def _infer_type(self, value: Expr) -> pa.DataType:
        if isinstance(value, Subquery):
            if value.kind == "scalar":
                return self.type_of(value.relation.columns[0])
            return pa.bool_()
        if value.op in _FIXED_TYPES:
            return _FIXED_TYPES[value.op]
        if value.op == "NUMBER":
            digits = value.key.strip("(-)")
            if len(digits) < _INT64_DIGITS:
                return pa.int64() if digits.isdecimal() else pa.float64()
        if value.op == "UNION":
            return self._union_type(list(map(self.type_of, value.args)))

        try:
            return self._probe_type(value, keeps_constants=True)
        except UncheckedError as error:
            if not (self.has_wide_times and is_time_out_of_range(str(error))):
                raise
        # A constant does not fit the type that the node has before it is widened.
        return self._probe_type(value, keeps_constants=False)

    def _probe_type(self, value: Expr, *, keeps_constants: bool) -> pa.DataType:
        args = []
        for arg in value.args:
            is_name = arg.op == "STRING" and not re.match(r"'\s*\d{4}-", arg.key)
            if arg.is_constant and (keeps_constants or is_name):
                # Constants stay, because the types of some functions follow from their values.
                args.append(arg.key)
            else:
                args.append(self._probe_column(self.type_of(arg)))
        probe = f"SELECT {value.template.format(*args)}"
        if self._probe_columns:
            probe += f" FROM {_PROBE_TABLE}"
        return self.schema_of(probe).types[0]

    def _union_type(self, branch_types: Sequence[pa.DataType]) -> pa.DataType:
        """Return the common type to which ``UNION ALL`` coerces the types of its branches."""
        distinct_types = list(dict.fromkeys(branch_types))
        if len(distinct_types) == 1:
            return distinct_types[0]
        probe = " UNION ALL ".join(map(self._select_probe_column, distinct_types))
        return self.schema_of(probe).types[0]

    def _select_probe_column(self, data_type: pa.DataType) -> str:
        return f"SELECT {self._probe_column(data_type)} FROM {_PROBE_TABLE}"

    def _probe_column(self, data_type: pa.DataType) -> str:
        """Return the name of the probe table's column of a type, and add the column if needed."""
        if data_type not in self._probe_columns:
            self._probe_columns[data_type] = f"t{len(self._probe_columns)}"
            fields = [(name, column_type) for column_type, name in self._probe_columns.items()]
            schema = pa.schema(fields)
            self._engine.context.deregister_table(_PROBE_TABLE)
            self._engine.context.register_record_batches(_PROBE_TABLE, [[empty_batch(schema)]])
        return self._probe_columns[data_type]
