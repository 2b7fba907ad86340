"""The function of ``map_partitions``: its serialization, and SQL queries as functions."""

from __future__ import annotations

import inspect
import pickle
import sys
import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from laminar.errors import ConfigError, FunctionError, LaminarError
from laminar.hosting.worker_output import log_levels, set_log_levels

if TYPE_CHECKING:
    import pyarrow as pa


@dataclass(frozen=True, slots=True)
class PackedFunction:
    """A pickled function, and the module search path of the process that defined it."""

    pickled: bytes
    path: tuple[str, ...]
    modules: str = ""
    """The user's modules, for workers on other machines."""
    log_levels: Mapping[str, int] = field(default_factory=dict)

    @classmethod
    def of(
        cls, function: Callable[..., object], inputs: Iterable[str], *, remote: bool = False
    ) -> PackedFunction:
        """Raises :class:`~laminar.errors.ConfigError` if workers could not call ``function``."""
        import cloudpickle

        from laminar.hosting.user_modules import pack_modules

        names = dict.fromkeys(inputs)
        try:
            inspect.signature(function).bind(**names)
        except (TypeError, ValueError) as error:
            raise ConfigError(
                f"the function must take one argument per input ({', '.join(names)}): {error}"
            ) from error
        try:
            pickled = cloudpickle.dumps(function)
        except (TypeError, pickle.PicklingError) as error:
            raise ConfigError(
                f"cannot send the function to the workers: {error}; "
                "create connections, locks and files inside it"
            ) from error
        return cls(
            pickled, tuple(map(str, sys.path)), pack_modules() if remote else "", log_levels()
        )

    def load(self) -> Callable[..., object]:
        """Unpickle it in a worker. Raises :class:`~laminar.errors.FunctionError`."""
        from laminar.hosting.user_modules import install_modules

        install_modules(self.modules)
        set_log_levels(self.log_levels)
        sys.path[:] = dict.fromkeys([*self.path, *sys.path])
        with user_code("cannot load the function on a worker"):
            function: Callable[..., object] = pickle.loads(self.pickled)
        return function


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
            raise FunctionError(f"{failure}: {error}") from error
        text = "".join(traceback.format_exception(type(error), error, trace))
        raise FunctionError(f"{failure}:\n{text.rstrip()}") from error


@dataclass(frozen=True, slots=True)
class Query:
    """A DuckDB query in which each input is a table."""

    sql: str
    per_partition: bool = False
    """Whether the user intends clauses that would give another result over all rows."""

    def __call__(self, /, **inputs: pa.RecordBatchReader) -> Iterator[pa.RecordBatch]:
        """Run the query on one partition, with default settings; a job plans its own."""
        from laminar.repartition.map_sql.database import Database
        from laminar.repartition.map_sql.plan import QueryPlan

        with Database(QueryPlan()) as database:
            yield from database.run(self.sql, inputs, 1 << 30)
