"""Binds function calls.

Aggregates and window functions are bound by :mod:`.calls`, and macros are expanded by
:mod:`.macros`. A call of any other function keeps its SQL text, and only its arguments are bound.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

import pyarrow as pa

from laminar.io.conversion.exact import is_number
from laminar.io.nested import is_list, map_children, map_fields, walk
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.binding import macros, syntax
from laminar.query.corrections.binding.calls import bind_call
from laminar.query.corrections.binding.conversions import with_conversions, with_typed_literals
from laminar.query.corrections.binding.scopes import ExpressionBinder, Scope
from laminar.query.corrections.binding.syntax import Node, refuse, variant
from laminar.query.corrections.faults import Fault, UncheckedError

_VOLATILE_FUNCTIONS: Final = ("random", "rand", "uuid")
_UNSIGNED_FUNCTIONS: Final = (
    *("row_number", "rank", "dense_rank", "ntile", "approx_distinct", "regr_count", "cardinality"),
    *("array_length", "array_ndims", "array_position", "array_indexof"),
    *("list_length", "list_ndims", "list_position", "list_indexof"),
)
_DATE_MACROS: Final = ("date", "date_add", "date_sub")
_NO_AGGREGATE: Final = "is no aggregate, so it takes no DISTINCT, FILTER, ORDER BY or OVER"


def bind_function(body: Node, scope: Scope, bind: ExpressionBinder) -> Expr:
    """Bind a call of any function, and cast the result of a rank, count or length to BIGINT.

    DataFusion returns these values unsigned, so a difference wraps around, and arithmetic with a
    signed integer gives a decimal. Here DataFusion returns 1.5 instead of 1::

        before: SELECT array_length([7, 8, 9]) / 2
        after:  SELECT CAST(array_length([7, 8, 9]) AS BIGINT) / 2
    """
    *schema, name = syntax.names_of(body["name"])
    if schema == ["safe"]:
        scope.catalog.faults.add(Fault.SYNTAX)  # DataFusion accepts it only for an aggregate
        body = {**body, "name": body["name"][-1:]}
        scope.catalog.notes.append(f"SAFE is ignored: an error in {name} fails the query")
    elif tuple(schema) not in (*syntax.SCHEMAS, ("pg_catalog",)):
        refuse(body, f"a function has no schema or prefix: write {name}(…)")
    arguments_kind, _ = variant(body["args"])
    if arguments_kind == "Subquery":
        raise UncheckedError(f"a subquery as the argument of {name}")

    catalog = scope.catalog
    if name in catalog.aggregates or (body["over"] and name in catalog.windows):
        value = bind_call(name, body, scope, bind)
    elif arguments_kind == "List" and _is_macro(name, body, catalog):
        value = _bind_macro(name, body, scope, bind)
    else:
        value = _bind_scalar_function(name, body, scope, bind)

    if name in _UNSIGNED_FUNCTIONS and name not in catalog.user_functions:
        catalog.faults.add(Fault.UNSIGNED)
        return ex.signed(value)
    if name == "union_tag" and name not in catalog.user_functions:
        catalog.faults.add(Fault.TEXT_TYPES)
        return ex.cast(value, "Utf8")  # the only function that makes a dictionary
    return value


def _is_macro(name: str, body: Node, catalog: Catalog) -> bool:
    if name not in macros.DEFINITIONS or name in catalog.user_functions:
        return False
    # By quoting its own name, a macro calls the function of DataFusion that it wraps.
    is_quoted = body["name"][-1]["Identifier"]["quote_style"]
    return not (is_quoted and name in catalog.scalars)


def _bind_macro(name: str, body: Node, scope: Scope, bind: ExpressionBinder) -> Expr:
    if name not in macros.AGGREGATES and _has_aggregate_clause(body):
        refuse(body, f"{name} {_NO_AGGREGATE}")
    value = bind(macros.expand(name, body), scope)
    if name in _DATE_MACROS and is_number(scope.catalog.type_of(value.args[0])):
        refuse(
            body["args"],
            "a number is no date: write to_date(n::text, '%Y%m%d'), or from_unixtime(n)",
        )
    return value


def _bind_scalar_function(name: str, body: Node, scope: Scope, bind: ExpressionBinder) -> Expr:
    if _has_aggregate_clause(body):
        if name not in scope.catalog.scalars:
            raise UncheckedError(f"Invalid function '{name}'")
        refuse(body, f"{name} {_NO_AGGREGATE}")
    call = syntax.bind_as_template(name, {"Function": body}, partial(bind, scope=scope))
    if name in scope.catalog.user_functions:
        return _adapt_user_function(call, scope.catalog)
    call = with_conversions(call, scope.catalog)
    if name == "coalesce":
        return with_typed_literals(call, scope.catalog)

    arguments_kind, argument_list = variant(body["args"])
    has_empty_parentheses = arguments_kind == "List" and not argument_list["args"]
    if has_empty_parentheses:
        if name in ("input_file_name", "file_row_index"):
            return _bind_file_function(name, body, scope)
        if name in _VOLATILE_FUNCTIONS:
            return ex.volatile(call)
    return call


def _has_aggregate_clause(body: Node) -> bool:
    kind, argument_list = variant(body["args"])
    if kind == "List" and (argument_list["duplicate_treatment"] or argument_list["clauses"]):
        return True
    return any(body[clause] for clause in ("filter", "null_treatment", "within_group", "over"))


def _adapt_user_function(call: Expr, catalog: Catalog) -> Expr:
    """Fit the arguments to a user-defined function, and mark the call if it is volatile."""
    try:
        catalog.type_of(call)
    except UncheckedError:
        # The function may declare a rank as unsigned, which is the type that DataFusion gives it.
        call = call.with_args(map(_restore_unsigned, call.args))
        call = call.with_args(_with_default_elements(arg, catalog) for arg in call.args)
    if catalog.is_volatile(call):
        return ex.volatile(call)
    return call


def _with_default_elements(value: Expr, catalog: Catalog) -> Expr:
    """Name list elements as pyarrow does. DataFusion cannot coerce Parquet's fixed-size lists."""

    def rename(_: object, field: pa.Field[Any]) -> pa.Field[Any]:
        if not is_list(field.type):
            return field
        return field.with_type(
            map_children(field.type, lambda _, item: pa.field("item", item.type))
        )

    declared = pa.schema({"value": catalog.type_of(value)})
    if not any(pa.types.is_fixed_size_list(field.type) for _, field in walk(declared)):
        return value
    catalog.faults.add(Fault.FUNCTION)
    return ex.cast(value, catalog.type_name(map_fields(declared, rename).types[0]))


def _restore_unsigned(value: Expr) -> Expr:
    if ex.definition_of(value).op == "SIGNED":
        return ex.cast(value, "UInt64")
    return value


def _bind_file_function(name: str, body: Node, scope: Scope) -> Expr:
    """Bind ``input_file_name()`` or ``file_row_index()`` to the hidden column of a scan.

    DataFusion returns the path within its object store, such as ``data/0.parquet`` instead of
    ``/data/0.parquet``::

        before: SELECT input_file_name() FROM t
        after:  SELECT <the hidden column> FROM t
    """
    columns = [entry.value for entry in scope.entries if entry.is_hidden and entry.name == name]
    if len(columns) != 1:
        refuse(body, f"select {name}() from one input, in a subquery that has no other table")
    if name == "input_file_name":
        scope.catalog.faults.add(Fault.FILE_NAME)
    return columns[0]
