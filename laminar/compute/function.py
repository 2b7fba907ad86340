"""The function of ``map_partitions``: its serialization, and SQL queries as functions."""

from __future__ import annotations

import inspect
import io
import marshal
import pickle
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from types import CodeType
from typing import TYPE_CHECKING, Final

from laminar.batch.worker.calls import raised_by_user
from laminar.compute.resume.identity import Identity
from laminar.errors import ConfigError, FunctionError, LaminarError

if TYPE_CHECKING:
    import pyarrow as pa

WORKER_MODULES: Final = (
    "laminar.compute.tasks",
    "laminar.compute.planning",
)


@dataclass(frozen=True, slots=True)
class PackedFunction:
    """A pickled function."""

    pickled: bytes
    name: str

    @classmethod
    def of(cls, function: Callable[..., object], inputs: Iterable[str]) -> PackedFunction:
        """Raises :class:`~laminar.errors.ConfigError` if workers could not call ``function``."""
        names = dict.fromkeys(inputs)
        try:
            inspect.signature(function).bind(**names)
        except (TypeError, ValueError) as error:
            raise ConfigError(
                f"the function must take one argument per input ({', '.join(names)}): {error}"
            ) from error
        try:
            pickled = _pickled(function)
        except (TypeError, pickle.PicklingError) as error:
            raise ConfigError(
                f"cannot send the function to the workers: {error}; "
                "create connections, locks and files inside it"
            ) from error
        return cls(pickled, name_of(function))

    def load(self) -> Callable[..., object]:
        """Unpickle the function in a worker. Raises :class:`~laminar.errors.FunctionError`."""
        with user_code("cannot load the function on a worker"):
            function: Callable[..., object] = pickle.loads(self.pickled)
        return function


def _pickled(function: object) -> bytes:
    """``cloudpickle`` alone drops the file names of code, which tracebacks and stacks need."""
    import cloudpickle

    class Pickler(cloudpickle.Pickler):  # type: ignore[misc]
        def reducer_override(self, value: object) -> object:
            if isinstance(value, CodeType):
                with suppress(ValueError):  # a library has put other objects among its constants
                    return marshal.loads, (marshal.dumps(value),)
            return super().reducer_override(value)

    Pickler(pickled := io.BytesIO()).dump(function)
    return pickled.getvalue()


def identity_of(function: object) -> Callable[[], Identity]:
    """A callable for what an unnamed run must share with the run that it resumes."""
    if isinstance(function, Query):
        return partial(Identity.of_query, function.sql)
    return Identity.deferred(function)


def name_of(function: object) -> str:
    """A name without the arguments and attributes of ``function``, which may be secret."""
    while isinstance(function, partial):
        function = function.func
    if isinstance(function, Query):
        return "--sql"
    name = getattr(function, "__qualname__", type(function).__qualname__)
    return str(name).rpartition("<locals>.")[2]


@contextmanager
def user_code(failure: str, function: object = None) -> Iterator[None]:
    """Report an error of the user's code with its traceback, instead of losing the worker."""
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
        from laminar.compute.map_sql.plan import QueryPlan

        with Database(QueryPlan()) as database:
            yield from database.run(self.sql, inputs, 1 << 30)
