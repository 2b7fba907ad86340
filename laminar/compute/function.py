"""The user's function, a class of ``map_batches`` or a SQL query, and how workers get it."""

from __future__ import annotations

import inspect
import pickle
import sys
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from laminar.batch.worker.calls import raised_by_user
from laminar.compute.resume.identity import Identity
from laminar.errors import ConfigError, FunctionError, LaminarError

if TYPE_CHECKING:
    import pyarrow as pa


@dataclass(frozen=True, slots=True)
class PackedFunction:
    """A pickled function."""

    pickled: bytes
    name: str

    @classmethod
    def of(
        cls, function: Callable[..., object] | BatchFunction, inputs: Iterable[str]
    ) -> PackedFunction:
        """Raises :class:`~laminar.errors.ConfigError` if workers could not call ``function``."""
        from laminar.batch.request.pickling import pickled

        names = dict.fromkeys(inputs)
        try:
            if not isinstance(function, BatchFunction):
                inspect.signature(function).bind(**names)
        except (TypeError, ValueError) as error:
            raise ConfigError(
                f"the function must take one argument per input ({', '.join(names)}): {error}"
            ) from error
        try:
            return cls(pickled(function), name_of(function))
        except (TypeError, pickle.PicklingError) as error:
            raise ConfigError(
                f"cannot send the function to the workers: {error}; "
                "create connections, locks and files inside it"
            ) from error

    def load(self) -> Any:
        """Unpickle the function in a worker. Raises :class:`~laminar.errors.FunctionError`."""
        with user_code("cannot load the function on a worker"):
            return pickle.loads(self.pickled)


@dataclass(frozen=True, slots=True)
class BatchFunction:
    """The function or class of ``map_batches``. Raises :class:`~laminar.errors.ConfigError`."""

    function: Callable[..., Any]
    batch_rows: int | None

    def __post_init__(self) -> None:
        if (rows := self.batch_rows) is not None:
            if isinstance(rows, bool) or rows < 1:
                raise ConfigError(f"batch_rows must be a whole number from 1, got {rows!r}")
            object.__setattr__(self, "batch_rows", min(int(rows), sys.maxsize))
        target = _without_partials(self.function)
        if not isinstance(target, type):
            _check_arguments(self.function, 1, "the function must take one record batch")
        elif "__call__" not in dir(target):
            raise ConfigError(f"{target.__name__} must have a method __call__(self, batch)")
        else:
            requirement = "pass the arguments of the constructor with functools.partial"
            _check_arguments(self.function, 0, requirement)

    def constructed(self) -> Callable[[pa.RecordBatch], object]:
        """What to call for each batch. Raises :class:`~laminar.errors.FunctionError`."""
        if not isinstance(_without_partials(self.function), type):
            return self.function
        with user_code(f"cannot construct {name_of(self)}"):
            instance: Callable[[pa.RecordBatch], object] = self.function()
        return instance


def _check_arguments(function: Callable[..., object], count: int, requirement: str) -> None:
    try:
        with suppress(ValueError):  # a compiled function may have no signature
            inspect.signature(function).bind(*[None] * count)
    except TypeError as error:
        raise ConfigError(f"{requirement}: {error}") from error


def _without_partials(function: object) -> object:
    while isinstance(function, partial):
        function = function.func
    return function


def identity_of(function: object) -> Callable[[], Identity]:
    """A callable for what an unnamed run must share with the run that it resumes."""
    if isinstance(function, Query):
        return partial(Identity.of_query, function.sql)
    if isinstance(function, BatchFunction):
        return Identity.deferred(function.function, function.batch_rows)
    return Identity.deferred(function)


def name_of(function: object) -> str:
    """A name without the arguments and attributes of ``function``, which may be secret."""
    if isinstance(function, BatchFunction):
        function = function.function
    function = _without_partials(function)
    if isinstance(function, Query):
        return "--sql"
    name = getattr(function, "__qualname__", type(function).__qualname__)
    return str(name).rpartition("<locals>.")[2]


@contextmanager
def user_code(failure: str | Callable[[], str], function: object = None) -> Iterator[None]:
    """Report an error of the user's code with its traceback, instead of losing the worker.

    ``failure`` begins the message; it may be a function, if that text is expensive.
    """
    try:
        yield
    except GeneratorExit:
        raise
    except BaseException as error:  # sys.exit and Rust panics too
        trace = error.__traceback__
        while trace and trace.tb_frame.f_globals.get("__name__", "").startswith("laminar."):
            trace = trace.tb_next
        if trace is None and isinstance(error, LaminarError):
            raise
        failure = failure if isinstance(failure, str) else failure()
        if isinstance(function, Query):  # the frames are DuckDB's, not the user's
            raise raised_by_user(FunctionError(f"{failure}: {error}")) from error
        text = "".join(traceback.format_exception(type(error), error, trace))
        raise raised_by_user(FunctionError(f"{failure}:\n{text.rstrip()}")) from error


@dataclass(frozen=True, slots=True)
class Query:
    """A DuckDB query in which each input is a table."""

    sql: str
    per_partition: bool = False
    """Whether the user intends clauses that would give another result over all rows."""

    def __call__(self, /, **inputs: pa.RecordBatchReader) -> Iterator[pa.RecordBatch]:
        """Run the query on one partition, with default settings; a job plans its own."""
        from laminar.compute.map_sql.database import Database
        from laminar.compute.plan import QueryPlan

        with Database(QueryPlan()) as database:
            yield from database.run(self.sql, inputs, 1 << 30)
