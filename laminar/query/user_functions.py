"""Sends a query's scalar Python functions to the workers, each of which loads them once.

DataFusion pickles a function into every call in every plan, and each copy would load its own model.
So Laminar registers a :class:`SharedFunction` in its place, whose pickle is only a key. The
function itself travels with the stage. Aggregate and window functions stay in the plans, but are
pickled by Laminar.
"""

from __future__ import annotations

import pickle
import re
import uuid
from collections.abc import Callable, Iterable, Iterator
from threading import Lock
from typing import Any, Final, NamedTuple
from weakref import WeakValueDictionary

import pyarrow as pa

from laminar.arrow.row_sizes import total_bytes
from laminar.errors import QueryError
from laminar.io.conversion.cast import cast
from laminar.io.nested import paths_of
from laminar.query.encodings import refuse_encodings
from laminar.query.memory import WIDE_ROW_BYTES, has_fixed_size
from laminar.query.plan.protobuf import Message

FIRST_CALL_ROWS: Final = 8
"""The rows of a worker's first call, if the size of the function's values is unknown."""
CALL_GROWTH: Final = 8
"""A later call gets at most this many times the rows of all calls before it."""

_DEFINITION_HEADER: Final = re.compile(rb"DFPYUD[FAW]\x01..", re.DOTALL)
"""The kind of function, the version of the format, and that of Python."""
_WIDE_VALUES: Final = re.compile(r"the function returns (\d+) bytes per row")

_functions: WeakValueDictionary[str, SharedFunction] = WeakValueDictionary()


class PackedFunction(NamedTuple):
    """A pickled function. ``key`` is unique to one query."""

    key: str
    name: str
    pickled: bytes
    result_schema: bytes
    """A serialized schema, whose only field is the declared result."""


class SharedFunction:
    """A process's only copy of a function, which plans can refer to while this object exists."""

    def __init__(self, packed: PackedFunction) -> None:
        self.packed = packed
        self._function: Callable[..., Any] | None = None
        self._result_type = pa.ipc.read_schema(pa.py_buffer(packed.result_schema)).types[0]
        self._lock = Lock()
        self._limits: tuple[int, int] | None = None
        self._rows_seen = 0
        self._bytes_seen = 0

    def __reduce__(self) -> tuple[object, ...]:
        return _find_function, (self.packed.key,)

    def limit_results(self, batch_rows: int, bytes_max: int) -> None:
        """Make calls fail if ``batch_rows`` of their values would exceed ``bytes_max``."""
        if not has_fixed_size(self._result_type):
            self._limits = batch_rows, bytes_max

    def __call__(self, *arguments: Any) -> Any:
        """Call the function on a batch, or at first on growing slices to measure its values."""
        with self._lock:
            if self._function is None:
                self._function = pickle.loads(self.packed.pickled)
        if self._limits is None or not arguments or len(arguments[0]) <= 1:
            return _copy_result(self._function(*arguments), self._result_type)
        rows_left = len(arguments[0])
        results = []
        while rows_left:
            count = min(rows_left, max(FIRST_CALL_ROWS, CALL_GROWTH * self._rows_seen))
            result = self._function(
                *(_copy_rows(argument, rows_left, count) for argument in arguments)
            )
            result = _copy_result(result, self._result_type)
            if not isinstance(result, pa.Array):
                return result  # DataFusion reports the mistake
            rows_left -= count
            self._rows_seen += count
            self._bytes_seen += _size_of(result)
            self._check_size(rows_left, *self._limits)
            results.append(result)
        return results[0] if len(results) == 1 else pa.concat_arrays(results)

    def _check_size(self, rows_left: int, batch_rows: int, bytes_max: int) -> None:
        value_bytes = self._bytes_seen // self._rows_seen
        # A later operator may combine the results of several calls into one batch.
        rows = min(batch_rows, self._rows_seen + rows_left)
        if rows > 1 and value_bytes >= WIDE_ROW_BYTES and rows * value_bytes > bytes_max:
            raise QueryError(f"the function returns {value_bytes} bytes per row")


def _copy_result(result: Any, declared: pa.DataType) -> Any:
    """The function's next call may return the same buffers with other values."""
    if not isinstance(result, pa.Array) and hasattr(result, "__arrow_c_array__"):
        result = pa.array(result)
    if not isinstance(result, pa.Array):
        return result
    if result.type != declared and _may_be_inferred(result.type, declared):
        result = cast(result, declared)
    return pa.concat_arrays([result])


def _may_be_inferred(found: pa.DataType, declared: pa.DataType) -> bool:
    """A few rows may have only nulls or empty lists, or lack a field."""
    found_paths, declared_paths = (paths_of(pa.schema({"": kind})) for kind in (found, declared))
    return pa.types.is_null(found) or (pa.types.is_nested(found) and found_paths <= declared_paths)


def _copy_rows(array: Any, rows_left: int, count: int) -> Any:
    """A slice would mislead code that reads ``values`` or buffers, which ignore its bounds."""
    return array if count == len(array) else pa.concat_arrays([array[-rows_left:][:count]])


def _size_of(array: Any) -> int:
    return total_bytes(pa.RecordBatch.from_arrays([array], ["result"]))


def excessive_value_bytes(error: QueryError) -> int:
    """The size of a function's values if they have caused ``error``, and otherwise 0."""
    found = _WIDE_VALUES.search(str(error))
    return int(found[1]) if found else 0


def share(udfs: Iterable[Any]) -> Iterator[tuple[Any, PackedFunction | None]]:
    """Yield the UDF to register for each of ``udfs``, and what the workers need to call it."""
    for udf in udfs:
        from datafusion import AggregateUDF, ScalarUDF, WindowUDF

        from laminar.batch.request.pickling import pickled

        is_udf = isinstance(udf, ScalarUDF | AggregateUDF | WindowUDF)
        definition = _definition_of(udf) if is_udf else None
        if definition is None:
            yield udf, None
            continue
        name, function, *schemas, volatility = definition
        inputs, result, *states = (pa.ipc.read_schema(pa.py_buffer(schema)) for schema in schemas)
        refuse_encodings(result.types[0], f"the function {name}")
        if isinstance(udf, ScalarUDF):
            packed = PackedFunction(uuid.uuid4().hex, name, pickled(function), schemas[1])
            shared = function_for(packed)
            yield ScalarUDF(name, shared, list(inputs), result.field(0), volatility), packed
            continue
        arguments = (name, _Factory(function, pickled(function)), inputs.types, result.types[0])
        if isinstance(udf, AggregateUDF):
            for state_type in states[0].types:
                refuse_encodings(state_type, f"state() of the function {name}")
            yield AggregateUDF(*arguments, states[0].types, volatility), None
        else:
            yield WindowUDF(*arguments, volatility), None


class _Factory:
    """Makes accumulators or window evaluators. DataFusion's pickler cannot send all of those."""

    def __init__(self, create: Callable[[], Any], pickled: bytes) -> None:
        self._create, self._pickled = create, pickled

    def __call__(self) -> Any:
        return self._create()

    def __reduce__(self) -> tuple[object, ...]:
        return _load_factory, (self._pickled,)


def _load_factory(pickled: bytes) -> _Factory:
    return _Factory(pickle.loads(pickled), pickled)


def function_for(packed: PackedFunction) -> SharedFunction:
    """Return this process's copy of a function. The caller must keep it for the query."""
    return _functions.setdefault(packed.key, SharedFunction(packed))


def _find_function(key: str) -> SharedFunction:
    return _functions[key]


def _definition_of(udf: Any) -> Any:
    """The arguments of a UDF, which only a serialized call reveals; None for a native one."""
    try:
        expression = Message.decode(udf().to_bytes())
        [(kind, _)] = expression.fields
        for _, value in expression.message(kind).fields:
            if isinstance(value, bytes) and (header := _DEFINITION_HEADER.match(value)):
                return pickle.loads(value[header.end() :])
    except Exception:  # noqa: BLE001 - planning reports the error, if the query calls the function
        return None
    return None
