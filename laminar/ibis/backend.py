"""An Ibis backend on a :class:`laminar.Context`."""

from __future__ import annotations

import math
import os
import re
import uuid
import weakref
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any
from urllib.parse import unquote

import ibis
import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.compute as pc
import sqlglot
from ibis.backends import NoUrl, SupportsTempTables
from ibis.backends.sql import SQLBackend
from ibis.common.exceptions import TableNotFound
from ibis.util import gen_name, normalize_filenames, promote_list
from pyarrow.dataset import Dataset

from laminar import __version__
from laminar.arrow.polars_objects import check_no_objects
from laminar.arrow.readers import shared_reader
from laminar.config.arguments import checks_arguments
from laminar.context.context import Context
from laminar.errors import ConfigError, OutputError, QueryError
from laminar.ibis.compiler import Compiler
from laminar.ibis.databases import CATALOG, DEFAULT_DATABASE, Databases
from laminar.ibis.functions import functions_of
from laminar.ibis.operations.intervals import is_day_count_column
from laminar.io.nested import is_uuid, leaves, map_fields
from laminar.query.corrections.algebra.expressions import quoted
from laminar.support.paths import user_path


class Backend(SupportsTempTables, Databases, SQLBackend, NoUrl):  # type: ignore[misc]
    """``context`` has its tables and views, also for SQL and ``map_partitions``."""

    name = "laminar"
    version = __version__
    compiler = Compiler()
    supports_python_udfs = True

    def do_connect(self, inputs: Mapping[str, Any] | Context | None = None, **options: Any) -> None:
        """Start a ``laminar.Context`` with these inputs and options, or use the one given."""
        if isinstance(inputs, Context) and options:
            raise ConfigError(f"pass {min(options)} to the Context, which has started already")
        self.context = self.con = (
            inputs if isinstance(inputs, Context) else Context(inputs, **options)
        )
        self.db_identity = uuid.uuid4().hex  # equal options do not make equal tables
        self._views: dict[str, tuple[ibis.Table, list[Any]]] = {}
        """The expression and functions of each view; the former keeps its temporary tables."""
        self._created_databases = set()
        self._unused: list[str] = []
        """Tables to drop. The garbage collector adds them, possibly in the middle of a call."""

    @classmethod
    def from_connection(cls, con: Context, /) -> Backend:
        """A backend on an existing context."""
        backend: Backend = cls().connect(con)
        return backend

    # -- queries -----------------------------------------------------------------------------

    def raw_sql(self, query: Any, /, **options: Any) -> Any:
        """Run statements, with the options of ``Context.sql``."""
        text = query if isinstance(query, str) else query.sql(self.dialect)
        while self._unused:
            self.context.sql(f"DROP TABLE IF EXISTS {quoted(self._unused.pop())}")
        functions = [*options.pop("udfs", ()), *self._functions_of_views(text)]
        return self.context.sql(text, udfs=functions, **options)

    def to_pyarrow_batches(
        self,
        expr: ibis.Expr,
        /,
        *,
        params: Mapping[Any, Any] | None = None,
        limit: int | str | None = None,
        chunk_size: int = 1_000_000,
        **kwargs: Any,
    ) -> pa.RecordBatchReader:
        """Further options are those of ``Context.sql``."""
        query, functions = self._compiled(expr, params=params, limit=limit)
        result = self.raw_sql(query, udfs=functions, **kwargs)
        schema = _exact_schema(expr, result.schema).to_pyarrow()
        batches = (
            _with_schema(batch.slice(start, chunk_size), schema)
            for batch in result
            for start in range(0, len(batch), chunk_size)
        )
        return shared_reader(schema, batches)

    def to_pyarrow(self, expr: ibis.Expr, /, **options: Any) -> Any:
        """The options are those of :meth:`to_pyarrow_batches`."""
        self._run_pre_execute_hooks(expr)
        table = self.to_pyarrow_batches(expr, **options).read_all()
        return expr.__pyarrow_result__(table, schema=_exact_schema(expr, table.schema))

    def to_polars(self, expr: ibis.Expr, /, **options: Any) -> Any:
        """The options are those of :meth:`to_pyarrow_batches`."""
        table = self.to_pyarrow(expr.as_table(), **options)
        exact = _exact_schema(expr, table.schema)
        # Ibis converts to the types of an expression, so this one is not run.
        typed = expr.cast(exact if isinstance(expr, ibis.Table) else exact.types[0])
        return typed.__polars_result__(pl.from_arrow(table))

    def execute(
        self, expr: ibis.Expr, /, *, params: Any = None, limit: Any = None, **kwargs: Any
    ) -> Any:
        """The result for pandas."""
        result = self.to_pyarrow_batches(expr, params=params, limit=limit, **kwargs)
        frame, table = result.read_pandas(timestamp_as_object=True), expr.as_table().op()
        for name, kind in table.schema.items():
            if kind.is_interval() and is_day_count_column(table, name):  # Arrow gives DateOffsets
                days = frame[name].map(lambda offset: offset.days, na_action="ignore")
                frame[name] = pd.to_timedelta(days, unit="D")
        return expr.__pandas_result__(frame, schema=_exact_schema(expr, result.schema))

    def _compiled(self, expr: ibis.Expr, **options: Any) -> tuple[str, list[Any]]:
        self._register_in_memory_tables(expr)
        query = self.compile(expr.as_table(), **options)
        return query, [*functions_of(expr, query), *self._functions_of_views(query)]

    def _typed(
        self, expr: ibis.Expr, params: Any = None, *, is_declared: bool = False
    ) -> tuple[str, list[Any]]:
        """The query for rows that are stored, whose numbers and dates get the types of ``expr``.

        Decimals are rounded only if those types are declared.
        """
        query, functions = self._compiled(expr, params=params)
        planned, items = self.context.schema(query, udfs=functions), []
        schema = expr.as_table().schema() if is_declared else _exact_schema(expr, planned)
        for (name, kind), field in zip(schema.items(), planned, strict=True):
            item = sqlglot.column(field.name, quoted=True)
            is_castable = kind.is_numeric() or kind.is_date() or pa.types.is_null(field.type)
            if kind.is_integer():  # its dialect has no small or unsigned ones
                item = self.compiler.f.arrow_cast(item, type(kind).__name__)
            elif is_castable and field.type != kind.to_pyarrow():
                item = self.compiler.cast(item, kind)
            items.append(f"{item.sql(self.dialect)} AS {quoted(name)}")
        return f"SELECT {', '.join(items)} FROM ({query})", functions

    def _functions_of_views(self, query: str) -> list[Any]:
        views = (view for name, view in self._views.items() if name.lower() in query.lower())
        return [function for _, functions in views for function in functions]

    @contextmanager
    def _safe_raw_sql(self, query: Any) -> Iterator[Any]:
        yield self.raw_sql(query)

    def _get_schema_using_query(self, query: str) -> ibis.Schema:
        schema = self.context.schema(query, udfs=self._functions_of_views(query))
        return ibis.schema([(field.name, _ibis_type(field)) for field in schema])

    def _register_udfs(self, expr: ibis.Expr) -> None:
        """Nothing is registered: functions travel with each query."""

    # -- files -------------------------------------------------------------------------------

    def read(self, data: Any, /, *, table_name: str | None = None, **options: Any) -> ibis.Table:
        """Any input of Laminar, with the options of ``Context.register``."""
        name = table_name or gen_name("read")
        is_named = isinstance(data, str | os.PathLike | list | tuple)
        if is_named and not str(data).startswith("iceberg:"):
            data = normalize_filenames(list(map(_path, promote_list(data))))
        self.context.register(name, data, **options)
        return self.table(name)

    def read_parquet(
        self, path: Any, /, *, table_name: str | None = None, **kwargs: Any
    ) -> ibis.Table:
        """Parquet files."""
        return self.read(path, table_name=table_name, input_format="parquet", **kwargs)

    def read_csv(self, path: Any, /, *, table_name: str | None = None, **kwargs: Any) -> ibis.Table:
        """CSV files."""
        return self.read(path, table_name=table_name, input_format="csv", **kwargs)

    def read_json(
        self, path: Any, /, *, table_name: str | None = None, **kwargs: Any
    ) -> ibis.Table:
        """JSON files."""
        return self.read(path, table_name=table_name, input_format="json", **kwargs)

    def read_delta(
        self, path: Any, /, *, table_name: str | None = None, **kwargs: Any
    ) -> ibis.Table:
        """A Delta table."""
        return self.read(path, table_name=table_name, **kwargs)

    def to_parquet(
        self, expr: ibis.Table, /, path: Any, *, params: Any = None, **kwargs: Any
    ) -> None:
        """The workers write the folder ``path``, with the output options of ``Context.sql``."""
        query, functions = self._typed(expr, params)
        self.raw_sql(query, udfs=functions, out=_path(path), **kwargs)

    def to_csv(self, expr: ibis.Table, /, path: Any, *, params: Any = None, **kwargs: Any) -> None:
        """This process writes one file."""
        target = _path(path) if isinstance(path, str | os.PathLike) else path
        super().to_csv(expr, target, params=params, **kwargs)

    def to_parquet_dir(
        self, expr: ibis.Table, /, directory: Any, *, params: Any = None, **kwargs: Any
    ) -> None:
        """The same as :meth:`to_parquet`."""
        self.to_parquet(expr, directory, params=params, **kwargs)

    def to_delta(
        self, expr: ibis.Table, /, path: Any, *, params: Any = None, **kwargs: Any
    ) -> None:
        """The workers write the files of one commit. ``mode`` is as for ``write_deltalake``."""
        from deltalake import DeltaTable

        mode, path = kwargs.pop("mode", "error"), _path(path).rstrip("/")
        if mode not in ("error", "append", "overwrite", "ignore"):
            raise ConfigError(f"mode must be error, append, overwrite or ignore, got {mode!r}")
        if mode in ("error", "ignore") and DeltaTable.is_deltatable(path):
            if mode == "error":
                raise OutputError(
                    f"the Delta table {path} exists: pass mode='append' or 'overwrite'"
                )
            return
        kwargs |= {"table": f"delta:{path}", "replace_rows": mode == "overwrite"}
        self.to_parquet(expr, f"{path}/run-{uuid.uuid4().hex}", params=params, **kwargs)

    # -- tables and views --------------------------------------------------------------------

    def table(self, name: str, /, *, database: Any = None) -> ibis.Table:
        """Raises ``TableNotFound``."""
        return super().table(self._prefix(database) + name)

    def list_tables(self, *, like: str | None = None, database: Any = None) -> list[str]:
        """The inputs, tables and views of the context."""
        return list(self._filter_with_like(self._tables_of(database, self._kinds()), like))

    def _kinds(self) -> dict[str, str]:
        rows = self.raw_sql("SHOW TABLES").read_all().to_pylist()
        return {row["table_name"]: row["table_type"] for row in rows}

    def get_schema(
        self, table_name: str, *, catalog: Any = None, database: Any = None
    ) -> ibis.Schema:
        """Raises ``TableNotFound``."""
        table_name = self._prefix((catalog or CATALOG, database or DEFAULT_DATABASE)) + table_name
        try:
            return self._get_schema_using_query(f"SELECT * FROM {quoted(table_name)}")
        except QueryError as error:
            if table_name in self._kinds():
                raise
            raise TableNotFound(table_name) from error

    @checks_arguments()
    def create_table(
        self,
        name: str,
        /,
        obj: Any = None,
        *,
        schema: Any = None,
        database: Any = None,
        temp: bool = False,
        overwrite: bool = False,
    ) -> ibis.Table:
        """Every table is temporary: it lasts until the context closes."""
        name = self._prefix(database) + name
        if obj is None and schema is None:
            raise ValueError("a table requires obj or schema")
        if obj is None:
            obj = ibis.schema(schema).to_pyarrow().empty_table()
        table = _as_table(obj)
        if schema is not None:
            table = table.select(*ibis.schema(schema)).cast(schema)
        self._create("TABLE", name, table, overwrite, is_declared=schema is not None)
        return self.table(name)

    @checks_arguments()
    def create_view(
        self, name: str, /, obj: ibis.Table, *, database: Any = None, overwrite: bool = False
    ) -> ibis.Table:
        """The view keeps the Python functions that it calls."""
        name = self._prefix(database) + name
        self._views[name] = obj, self._create("VIEW", name, obj, overwrite)
        return self.table(name)

    @checks_arguments()
    def drop_view(self, name: str, /, *, database: Any = None, force: bool = False) -> None:
        """With ``force``, the view need not exist."""
        name = self._prefix(database) + name
        self.raw_sql(f"DROP VIEW {'IF EXISTS' if force else ''} {quoted(name)}")
        self._views.pop(name, None)

    @checks_arguments()
    def drop_table(self, name: str, /, *, database: Any = None, force: bool = False) -> None:
        """With ``force``, the table need not exist. The files of an input are never deleted."""
        name = self._prefix(database) + name
        self.raw_sql(f"DROP TABLE {'IF EXISTS' if force else ''} {quoted(name)}")

    @checks_arguments()
    def insert(
        self, name: str, /, obj: Any, *, database: Any = None, overwrite: bool = False
    ) -> None:
        """Write the whole table again with the further rows, whose columns are matched by name."""
        name = self._prefix(database) + name
        if self._kinds().get(name) == "input":
            raise ConfigError(f"{name!r} is an input, whose files stay as they are: use to_delta")
        table, rows = self.table(name), _as_table(obj)
        if set(rows.columns) != set(table.columns):
            raise ConfigError(f"the rows for {name!r} must have the columns {table.columns}")
        rows = rows.select(*table.columns).cast(table.schema())
        rows = rows if overwrite else table.union(rows)
        self._create("TABLE", name, rows, overwrite=True, is_declared=True)

    def _create(
        self, kind: str, name: str, table: ibis.Table, overwrite: bool, *, is_declared: bool = False
    ) -> list[Any]:
        query, functions = self._typed(table, is_declared=is_declared)
        verb = "CREATE OR REPLACE" if overwrite else "CREATE"
        self.raw_sql(f"{verb} {kind} {quoted(name)} AS {query}", udfs=functions)
        return functions

    def _register_in_memory_table(self, op: Any) -> None:
        if isinstance(op.data.obj, Dataset):  # it may be larger than memory
            rows = op.data.obj.scanner().to_reader().cast(op.schema.to_pyarrow())
        else:
            check_no_objects(op.data.obj)
            rows = op.data.to_pyarrow(op.schema)
        self.context.register(op.name, rows)
        weakref.finalize(op, self._unused.append, op.name)

    def _create_cached_table(self, name: str, expr: ibis.Table) -> ibis.Table:
        return self.create_table(name, expr)

    def _drop_cached_table(self, name: str) -> None:
        self._unused.append(name)


def _path(given: Any) -> str:
    """A remote URI, or an absolute path: the working directory may change."""
    local = re.fullmatch(r"(?is)file:(?://localhost|//|(?!//))(/.*)", os.fspath(given))
    return user_path(unquote(local[1]) if local else given)


def _ibis_type(field: pa.Field[Any]) -> Any:
    """Ibis does not know Arrow's type for UUIDs. Within lists and structs, they become bytes."""

    def as_bytes(_: object, part: pa.Field[Any]) -> pa.Field[Any]:
        return part.with_type(pa.binary()) if is_uuid(part.type) else part

    if field.type == pa.uuid():
        return ibis.dtype("uuid", nullable=field.nullable)
    return ibis.schema(map_fields(pa.schema([field]), as_bytes))[field.name]


def _exact_schema(expr: ibis.Expr, computed: pa.Schema) -> ibis.Schema:
    """The types of ``expr``, but the ``computed`` one for a decimal that would lose digits.

    Ibis gives a product, a mean or a root of decimals the scale of its operands.
    """
    types = dict(expr.as_table().schema())
    for (name, kind), field in zip(types.items(), computed, strict=True):
        scale = math.inf if pa.types.is_floating(field.type) else getattr(field.type, "scale", 0)
        if kind.is_decimal() and scale > kind.to_pyarrow().scale:
            types[name] = _ibis_type(field)
    return ibis.schema(types)


def _as_table(data: Any) -> ibis.Table:
    if isinstance(data, pa.RecordBatchReader | pa.RecordBatch):
        data = pa.table(data)
    return data if isinstance(data, ibis.Table) else ibis.memtable(data)


def _with_schema(batch: pa.RecordBatch, schema: pa.Schema) -> pa.RecordBatch:
    return pa.RecordBatch.from_arrays(list(map(_cast, batch.columns, schema.types)), schema=schema)


def _cast(values: Any, kind: pa.DataType) -> Any:
    """Ibis's type decides the digits of a fraction, but a value that is too large is an error."""
    if any(is_uuid(leaf.type) for leaf in leaves([pa.field("", values.type)])):
        return pa.array([_with_uuid_texts(value, kind) for value in values.to_pylist()], kind)
    if pa.types.is_interval(kind) and pa.types.is_integer(values.type):  # a difference of dates
        counts = pc.unique(values).drop_null()
        intervals = pa.array([(0, days, 0) for days in counts.to_pylist()], kind)
        return intervals.take(pc.index_in(values, counts))
    if pa.types.is_duration(kind) and pa.types.is_interval(values.type):
        return _as_durations(values, kind)
    rounds = {"allow_time_truncate": True, "allow_float_truncate": pa.types.is_floating(kind)}
    converted = values.cast(options=pc.CastOptions(kind, **rounds))
    is_seconds = kind == pa.duration("s") and pa.types.is_duration(values.type)
    if is_seconds and converted.cast(values.type) != values:
        raise QueryError(
            "an interval has a fraction of a second, but Ibis gives it the unit of seconds: keep "
            "the fraction with as_unit('us'), or count whole seconds with cast('int64')"
        )
    return converted


def _as_durations(intervals: Any, kind: pa.DataType) -> Any:
    """SQL gives an interval where a difference of timestamps meets one. Arrow cannot cast that."""
    fields = np.frombuffer(intervals.buffers()[1], "i4,i4,i8", intervals.offset + len(intervals))
    is_null = np.asarray(intervals.is_null())
    months, days, nanoseconds = (
        pa.array(fields[name][intervals.offset :], pa.int64(), mask=is_null)
        for name in ("f0", "f1", "f2")
    )
    if np.any(months.drop_null()):
        raise QueryError(
            "a duration cannot hold months, whose length varies: add them to a timestamp instead"
        )
    total = pc.add_checked(pc.multiply_checked(days, pa.scalar(86_400 * 10**9)), nanoseconds)
    return _cast(total.cast(pa.duration("ns")), kind)


def _with_uuid_texts(value: Any, kind: Any) -> Any:
    """Where Ibis's type has a UUID, its Arrow type has text."""
    if isinstance(value, uuid.UUID):
        value = value.bytes
    if isinstance(value, bytes) and pa.types.is_string(kind):
        return str(uuid.UUID(bytes=value))
    if isinstance(value, list):  # also the entries of a map
        return [_with_uuid_texts(item, kind.field(0).type) for item in value]
    if isinstance(value, dict | tuple):
        items = value.values() if isinstance(value, dict) else value
        return tuple(map(_with_uuid_texts, items, (field.type for field in kind)))
    return value
