"""The Python functions of an Ibis expression, as the ``udfs`` of a query."""

from __future__ import annotations

import inspect
import typing
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import datafusion
import ibis
import ibis.expr.operations as ops
import pandas as pd
import pyarrow as pa
from ibis.backends.datafusion import udfs as compiler_functions
from ibis.expr.operations.udf import InputType

from laminar.errors import ConfigError


def functions_of(expression: ibis.Expr, query: str) -> list[datafusion.ScalarUDF]:
    """The user's functions, and those that Ibis's compiler has called in ``query``."""
    found = []
    for name, function in inspect.getmembers(compiler_functions, inspect.isfunction):
        if function.__module__ == compiler_functions.__name__ and f"{name.upper()}(" in query:
            *arguments, result = map(ibis.dtype, typing.get_type_hints(function).values())
            found.append(_udf(name, function, arguments, result, "immutable"))
    for call in expression.op().find(ops.ScalarUDF):
        if call.__input_type__ is InputType.BUILTIN:
            continue
        if not call.args:
            raise ConfigError(f"{call.__func_name__} has no argument: pass it any column")
        adapter = _ADAPTERS[call.__input_type__]
        adapted = partial(adapter, call.__func__, call.dtype.to_pyarrow())
        arguments = [argument.dtype for argument in call.args]
        volatility = call.__config__.get("volatility", "volatile")
        found.append(_udf(name_of(call), adapted, arguments, call.dtype, volatility))
    return found


def name_of(call: Any) -> str:
    """Each definition has a name of its own, so that none hides another or a built-in function."""
    signature = hash(tuple(value.dtype for value in call.args)) % 2**32
    return f"{type(call).__name__}_{signature:x}".lower()


def _udf(
    name: str, function: Callable[..., Any], arguments: Sequence[Any], result: Any, volatility: str
) -> datafusion.ScalarUDF:
    types = [kind.to_pyarrow() for kind in arguments]
    return datafusion.udf(function, types, result.to_pyarrow(), volatility, name)


def _on_arrays(function: Callable[..., Any], result: pa.DataType, *arrays: Any) -> Any:
    return function(*arrays).cast(result)


def _on_series(function: Callable[..., Any], result: pa.DataType, *arrays: Any) -> Any:
    return pa.Array.from_pandas(function(*map(_series, arrays)), type=result)


def _series(array: Any) -> Any:
    if pa.types.is_integer(array.type) and array.null_count:  # as floats, they could be rounded
        return array.to_pandas(types_mapper=pd.ArrowDtype)
    return array.to_pandas()


def _on_values(function: Callable[..., Any], result: pa.DataType, *arrays: Any) -> Any:
    """A null argument gives null, as with Ibis's default backend."""
    rows = zip(*(array.to_pylist() for array in arrays), strict=True)
    values = [None if None in row else function(*row) for row in rows]
    if pa.types.is_signed_integer(result):  # pyarrow would drop a fraction
        return pa.array(values).cast(result)
    return pa.array(values, result)


_ADAPTERS = {
    InputType.PYARROW: _on_arrays,
    InputType.PANDAS: _on_series,
    InputType.PYTHON: _on_values,
}
