"""DataFusion's session as Laminar configures it.

The driver uses an :class:`Engine` to plan a query. A worker uses one to load the serialized plan of
a stage, and to execute a partition of that plan for each task.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import cache
from importlib import metadata
from pathlib import Path
from typing import Any, Final

import pyarrow as pa

from laminar.arrow.codec import empty_batch
from laminar.errors import ConfigError
from laminar.io.memory_budget import MIB
from laminar.io.schema import conform
from laminar.query import int256
from laminar.query.engine_import import import_datafusion
from laminar.query.memory import MERGED_RUNS_MAX, Memory
from laminar.query.plan import building, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.operators import Exchange, Plan, Read
from laminar.query.plan.protobuf import Message
from laminar.query.script import Session
from laminar.support.extras import install_command, missing_extra

MAJOR_VERSION: Final = 55
"""The plan format and the semantics of operators change between major versions."""

SETTINGS: Final = {
    # These share state between partitions, which run in different processes here.
    "execution.enable_file_stream_work_stealing": "false",
    "optimizer.enable_dynamic_filter_pushdown": "false",
    # These give wrong results, or fail.
    "optimizer.enable_leaf_expression_pushdown": "false",
    "optimizer.enable_topk_aggregation": "false",
    "optimizer.enable_window_limits": "false",
    # ``filters.indexes`` turns these on for the conditions and files for which they are safe.
    "execution.parquet.enable_page_index": "false",
    "execution.parquet.bloom_filter_on_read": "false",
    # The check fails valid queries if only the logical plan knows that a column is not null.
    "execution.skip_physical_aggregate_schema_check": "true",
    # Corrections add levels to a query, whose own text is limited to 50.
    "sql_parser.recursion_limit": "2000",
    # Interleaving needs DataFusion's own hash partitioning.
    "optimizer.prefer_existing_union": "true",
    # Broadcasts are chosen from measured sizes, not from estimates.
    "optimizer.hash_join_single_partition_threshold": "0",
    "optimizer.hash_join_single_partition_threshold_rows": "0",
    # Rows that are not aggregated early must be shuffled, so a task gives up later than usual.
    "execution.skip_partial_aggregation_probe_ratio_threshold": "0.93",
    "execution.skip_partial_aggregation_probe_rows_threshold": "500000",
    "optimizer.enable_round_robin_repartition": "false",
    # Each thread that reads footers keeps its last hundred reads: see worker.freed_memory.
    "execution.meta_fetch_concurrency": "2",
    "execution.parquet.metadata_size_hint": str(64 << 10),
}

SPARK_FUNCTIONS: Final = (
    *("add_months", "last_day", "next_day", "format_string", "pmod", "width_bucket"),
    *("base64", "unbase64", "hex", "unhex", "crc32", "sha1", "sha2"),
    *("parse_url", "url_decode", "url_encode"),
)
"""Functions from DataFusion's Spark library. Enabling all would change ``concat`` and others."""

CANCELLATION_POLL_S: Final = 0.1
CACHED_FIELDS_MAX: Final = 4096

_field_cache: dict[bytes, Message] = {}
"""Fields in the format of serialized plans, by :func:`_field_key`."""


def check_version() -> None:
    """Raise :class:`~laminar.errors.ConfigError` unless the supported DataFusion is installed."""
    try:
        found = metadata.version("datafusion")
        metadata.version("sqloxide")
    except metadata.PackageNotFoundError as error:
        raise missing_extra("SQL", "sql", error) from error
    if found.partition(".")[0] != str(MAJOR_VERSION):
        raise ConfigError(
            f"SQL queries require DataFusion {MAJOR_VERSION}, but {found} is installed: "
            + install_command("sql")
        )


def engine_partitions(cores: int) -> int:
    """The number of partitions that an engine plans for.

    With one partition, DataFusion plans no exchange, and a join must fit in memory.
    """
    return max(2, cores)


class Engine:
    """A DataFusion session whose object store and spill files are in ``folder``."""

    def __init__(
        self, folder: Path, memory: Memory, cores: int, batch_rows: int, session: Session
    ) -> None:
        import_datafusion()
        from datafusion import RuntimeEnvBuilder, SessionConfig, SessionContext
        from datafusion.object_store import LocalFileSystem

        self.partitions = engine_partitions(cores)
        settings = SETTINGS | {
            "execution.target_partitions": str(self.partitions),
            "execution.batch_size": str(batch_rows),
            # Integer keys within this range index an array, which is faster than a hash table.
            "execution.perfect_hash_join_small_build_threshold": str(memory.key_range_max),
            "execution.sort_spill_reservation_bytes": str(min(10 * MIB, 4 * memory.batch_bytes)),
        }
        if session.time_zone:
            settings["execution.time_zone"] = session.time_zone
        config = SessionConfig({f"datafusion.{name}": value for name, value in settings.items()})
        runtime = RuntimeEnvBuilder().with_fair_spill_pool(memory.engine_bytes)
        self.folder = folder
        self.memory = memory
        self.batch_rows = batch_rows
        self._starting = threading.Lock()
        self._larger_share = threading.Lock()
        self._idle_sorts: list[Any] = []
        self.session = session
        self.parameters = session.parameters
        self.context: Any = SessionContext(config, runtime.with_temp_file_path(folder))
        scheme, host = ops.STORE.split("://")
        self.context.register_object_store(f"{scheme}://", LocalFileSystem(str(folder)), host)
        for function in (*_spark_functions(), *int256.functions()):
            self.context.register_udf(function)

    def set_batch_rows(self, rows: int) -> None:
        """Change the batch size for the partitions that start from now on."""
        if rows != self.batch_rows:
            self.context.sql(f"set datafusion.execution.batch_size = {rows:d}")
            self.batch_rows = rows

    def prepare_spilling(self) -> None:
        """Lift DataFusion's limit of 100 GB of spills, and keep tasks from starving each other.

        As a side effect, these settings move the spill files to ``TMPDIR``.
        """
        self.context.sql("set datafusion.runtime.max_temp_directory_size = '1000000G'")
        self.context.sql(f"set datafusion.runtime.max_spill_merge_fan_in = '{MERGED_RUNS_MAX}'")
        # The pool is divided evenly among the open operators that can spill. But a join or a merge
        # cannot make them spill, and an aggregation takes up to three times what it reserves. Sorts
        # that are opened and never read leave their shares unused: two thirds of the pool.
        self._open_idle_sorts()

    def _open_idle_sorts(self) -> None:
        while len(self._idle_sorts) < 3 * self.memory.threads - 1:
            sort = self.context.sql("select * from range(2) order by value % 2").execution_plan()
            self._idle_sorts.append(self.context.execute(sort, 0))

    @contextmanager
    def larger_share(self, check_cancelled: Callable[[], None]) -> Iterator[None]:
        """Give one task at a time up to half of the pool, by closing all idle sorts but one."""
        while not self._larger_share.acquire(timeout=CANCELLATION_POLL_S):
            check_cancelled()
        with ExitStack() as cleanup:
            cleanup.callback(self._larger_share.release)
            cleanup.callback(self._open_idle_sorts)
            del self._idle_sorts[1:]
            yield

    def query(self, text: str) -> Any:
        """Return the data frame of a query. Statements with side effects are refused."""
        return self._sql(text, dict(self.parameters), allow_ddl=False)

    def create_view(self, statement: str) -> None:
        """Run a statement that the parser has identified as ``CREATE VIEW``."""
        self._sql(statement, {}, allow_ddl=True)

    def _sql(self, text: str, parameters: dict[str, Any], *, allow_ddl: bool) -> Any:
        from datafusion import SQLOptions

        options = SQLOptions().with_allow_ddl(allow_ddl).with_allow_dml(False)
        return self.context.sql(text, options.with_allow_statements(False), parameters)

    def result_schema(self, frame: Any) -> pa.Schema:
        """The schema of a data frame after coercion, with all columns nullable."""
        plan = frame.optimized_logical_plan()
        schema = self.context.create_dataframe_from_logical_plan(plan).schema()
        return _all_nullable(schema)

    def load(self, encoded: bytes) -> Any:
        """Deserialize a physical plan."""
        from datafusion import ExecutionPlan

        return ExecutionPlan.from_bytes(self.context, encoded)

    def execute(self, plan: Any, partition: int, batch_rows: int = 0) -> Iterator[pa.RecordBatch]:
        """Run one partition of a loaded plan; unless ``batch_rows`` is 0, with that batch size."""
        with self._starting:
            self.set_batch_rows(batch_rows or self.batch_rows)
            stream = self.context.execute(plan, partition)
        return (batch.to_pyarrow() for batch in stream)

    def schema_of(self, plan: Plan) -> pa.Schema:
        """The schema of a stage, with all columns nullable: DataFusion's batches vary in that."""

        def empty_input(leaf: Exchange | Read) -> ops.Operator:
            return building.empty(self.encoded_schema(leaf.schema))

        probe = ops.encode(building.schema_probe(plan), empty_input)
        [batch] = self.execute(self.load(probe), 0)
        return _all_nullable(batch.schema)

    def encoded_schema(self, schema: pa.Schema) -> Message:
        """Convert an Arrow schema to the protobuf format of serialized plans."""
        keys = [_field_key(field) for field in schema]
        by_key = dict(zip(keys, schema, strict=True))
        encoded = {key: _field_cache[key] for key in keys if key in _field_cache}
        if uncached := [key for key in by_key if key not in encoded]:
            messages = self._encode_fields([by_key[key] for key in uncached])
            encoded.update(zip(uncached, messages, strict=True))
            if len(_field_cache) < CACHED_FIELDS_MAX:
                _field_cache.update(encoded)
        fields = [encoded[key] for key in keys]
        return scans.schema_of(zip(schema.names, fields, strict=True))

    def _encode_fields(self, fields: Sequence[pa.Field[Any]]) -> list[Message]:
        """Serialize the scan of an empty table with these fields, and extract them from it.

        DataFusion serializes only whole plans. Making one takes a millisecond, hence the cache.
        """
        schema = pa.schema([field.with_name(str(number)) for number, field in enumerate(fields)])
        table_name = f"__schema_{threading.get_ident()}"
        self.context.register_record_batches(table_name, [[empty_batch(schema)]])
        try:
            scan = self.context.table(table_name).execution_plan().to_bytes(self.context)
        finally:
            self.context.deregister_table(table_name)
        return scans.fields_of(ops.decode(scan))


def _field_key(field: pa.Field[Any]) -> bytes:
    """The Arrow IPC form of a field without its name."""
    return pa.schema([field.with_name("")]).serialize().to_pybytes()


def _all_nullable(schema: pa.Schema) -> pa.Schema:
    return pa.schema([field.with_nullable(True) for field in schema])


@cache
def _spark_functions() -> list[Any]:
    from datafusion import SessionContext

    library = SessionContext()
    library.enable_spark_functions()
    return [library.udf(name) for name in SPARK_FUNCTIONS]


def plan_metrics(plan: Any) -> tuple[int, int]:
    """The spilled bytes and the nanoseconds in Parquet scans of all tasks of a loaded plan."""
    spilled_bytes = 0
    scan_ns = 0
    for operator, metrics in plan.collect_metrics():
        spilled_bytes += metrics.spilled_bytes or 0
        if "file_type=parquet" in operator:
            scan_ns += metrics.sum_by_name("time_elapsed_processing") or 0
    return spilled_bytes, scan_ns


def with_types(batch: pa.RecordBatch, schema: pa.Schema) -> pa.RecordBatch:
    """Cast between DataFusion's types and those of a shuffle; a batch may have no columns."""
    return conform(batch, schema) if len(schema) else batch
