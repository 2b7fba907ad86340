"""DataFusion as Laminar configures it, on the driver and on the workers."""

from __future__ import annotations

import re
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from importlib import metadata
from pathlib import Path
from typing import Any, Final

import pyarrow as pa

from laminar.arrow.codec import empty_batch
from laminar.batch.worker.calls import raised_by_user
from laminar.errors import ConfigError, ExtremeValueError, LaminarError, QueryError
from laminar.io.memory_budget import MIB
from laminar.io.schema import conform
from laminar.query.memory import MERGED_RUNS_MAX, Memory
from laminar.query.plan import building, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.operators import Exchange, Plan, Read
from laminar.query.plan.protobuf import Message
from laminar.query.script import Session
from laminar.support.extras import install_command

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
    # It fails valid queries, for which only the logical plan knows that a column is not null.
    "execution.skip_physical_aggregate_schema_check": "true",
    # Corrections add levels to a query, whose own text is limited to 50.
    "sql_parser.recursion_limit": "2000",
    # Interleaving needs DataFusion's own hash partitioning.
    "optimizer.prefer_existing_union": "true",
    # Broadcasts are chosen from measured sizes, not from estimates.
    "optimizer.hash_join_single_partition_threshold": "0",
    "optimizer.hash_join_single_partition_threshold_rows": "0",
    # Rows that are not aggregated early must be shuffled.
    "execution.skip_partial_aggregation_probe_ratio_threshold": "1.0",
    "optimizer.enable_round_robin_repartition": "false",
    # Each thread that reads footers keeps its last hundred reads: see worker.freed_memory.
    "execution.meta_fetch_concurrency": "2",
    "execution.parquet.metadata_size_hint": str(64 << 10),
}

RAISED: Final = "laminar: "
"""Starts the message of an error that a corrected query raises."""

EXTREME_VALUE: Final = (
    "a value in a sliding window is too large or too small for exact sums, so rounding errors of "
    "earlier rows can remain in frames of a range or of more than 100 rows"
)
"""The message of an :class:`~laminar.errors.ExtremeValueError`."""

SPARK_FUNCTIONS: Final = (
    *("add_months", "last_day", "next_day", "format_string", "pmod", "width_bucket"),
    *("base64", "unbase64", "hex", "unhex", "crc32", "sha1", "sha2"),
    *("parse_url", "url_decode", "url_encode"),
)
"""From DataFusion's Spark library. Enabling all of it would change ``concat`` and others."""

_CONSUMERS: Final = {
    "HashJoin": "a hash join, whose build side cannot spill",
    "NestedLoopJoin": "a join without equality keys",
    "CrossJoin": "a cross join, whose build side cannot spill",
    "ExternalSorter": "a sort",
    "SortPreservingMerge": "the merge of a sort",
    "TopK": "ORDER BY with LIMIT",
    "Aggregat": "an aggregation",
}
"""Operators by the names of their memory reservations."""

FIELDS_KEPT_MAX: Final = 4096

_encoded_fields: dict[bytes, Message] = {}
"""By the Arrow IPC form of a field without its name."""


def check_version() -> None:
    """Raise :class:`~laminar.errors.ConfigError` unless the supported DataFusion is installed."""
    try:
        found = metadata.version("datafusion")
        metadata.version("sqloxide")
    except metadata.PackageNotFoundError as error:
        raise ConfigError(
            f"SQL queries require DataFusion and sqloxide: {install_command('sql')}"
        ) from error
    if found.partition(".")[0] != str(MAJOR_VERSION):
        raise ConfigError(
            f"SQL queries require DataFusion {MAJOR_VERSION}, but {found} is installed: "
            + install_command("sql")
        )


class Engine:
    """A session whose object store and spill files are in ``folder``."""

    def __init__(
        self, folder: Path, memory: Memory, cores: int, batch_rows: int, session: Session
    ) -> None:
        from datafusion import RuntimeEnvBuilder, SessionConfig, SessionContext
        from datafusion.object_store import LocalFileSystem

        self.partitions = max(2, cores)
        """With one, DataFusion would plan no exchange, and a join would have to fit in memory."""
        settings = SETTINGS | {
            "execution.target_partitions": str(self.partitions),
            "execution.batch_size": str(batch_rows),
            "execution.sort_spill_reservation_bytes": str(min(10 * MIB, 4 * memory.batch_bytes)),
        }
        if session.time_zone:
            settings["execution.time_zone"] = session.time_zone
        config = SessionConfig({f"datafusion.{name}": value for name, value in settings.items()})
        runtime = RuntimeEnvBuilder().with_fair_spill_pool(memory.engine_bytes)
        self.folder, self.memory = folder, memory
        self.batch_rows = batch_rows
        self._idle_sorts: list[Any] = []
        self.session, self.parameters = session, session.parameters
        self.context: Any = SessionContext(config, runtime.with_temp_file_path(folder))
        scheme, host = ops.STORE.split("://")
        self.context.register_object_store(f"{scheme}://", LocalFileSystem(str(folder)), host)
        for function in _spark_functions():
            self.context.register_udf(function)

    def set_batch_rows(self, rows: int) -> None:
        """For the partitions that start from now on."""
        if rows != self.batch_rows:
            self.context.sql(f"set datafusion.execution.batch_size = {rows:d}")
            self.batch_rows = rows

    def prepare_spilling(self) -> None:
        """Lift DataFusion's limit of 100 GB, and keep tasks from starving each other.

        That also moves the spill files to ``TMPDIR``.
        """
        self.context.sql("set datafusion.runtime.max_temp_directory_size = '1000000G'")
        self.context.sql(f"set datafusion.runtime.max_spill_merge_fan_in = '{MERGED_RUNS_MAX}'")
        # Operators that can spill divide the whole pool, but a join or a merge cannot make them
        # spill, and an aggregation takes up to three times what it reserves. Sorts that are opened
        # but never read keep two thirds of the pool free.
        for _ in range(3 * self.memory.threads - 1):
            sort = self.context.sql("select * from range(2) order by value % 2").execution_plan()
            self._idle_sorts.append(self.context.execute(sort, 0))

    def query(self, text: str) -> Any:
        """The data frame of a query; statements with side effects are refused."""
        return self._statement(text, dict(self.parameters), is_definition=False)

    def create_view(self, statement: str) -> None:
        """Run what the parser has identified as ``CREATE VIEW``."""
        self._statement(statement, {}, is_definition=True)

    def _statement(self, text: str, parameters: dict[str, Any], *, is_definition: bool) -> Any:
        from datafusion import SQLOptions

        options = SQLOptions().with_allow_ddl(is_definition).with_allow_dml(False)
        return self.context.sql(text, options.with_allow_statements(False), parameters)

    def result_schema(self, frame: Any) -> pa.Schema:
        """The schema of a data frame after coercion, with all columns nullable."""
        plan = frame.optimized_logical_plan()
        schema = self.context.create_dataframe_from_logical_plan(plan).schema()
        return pa.schema([field.with_nullable(True) for field in schema])

    def load(self, encoded: bytes) -> Any:
        """Deserialize a physical plan."""
        from datafusion import ExecutionPlan

        return ExecutionPlan.from_bytes(self.context, encoded)

    def execute(self, plan: Any, partition: int) -> Iterator[pa.RecordBatch]:
        """Run one partition of a loaded plan."""
        return (batch.to_pyarrow() for batch in self.context.execute(plan, partition))

    def schema_of(self, plan: Plan) -> pa.Schema:
        """The schema of a stage, with all columns nullable: DataFusion's batches vary in that."""

        def no_rows(leaf: Exchange | Read) -> ops.Operator:
            return building.empty(self.encoded_schema(leaf.schema))

        [batch] = self.execute(self.load(ops.encode(building.schema_probe(plan), no_rows)), 0)
        return pa.schema([field.with_nullable(True) for field in batch.schema])

    def encoded_schema(self, schema: pa.Schema) -> Message:
        """``schema`` in the format of plans."""
        keys = [pa.schema([field.with_name("")]).serialize().to_pybytes() for field in schema]
        known = {key: _encoded_fields.get(key) for key in keys}
        if missing := {key: it for key, it in zip(keys, schema, strict=True) if not known[key]}:
            known |= zip(missing, self._encoded(list(missing.values())), strict=True)
            if len(_encoded_fields) < FIELDS_KEPT_MAX:
                _encoded_fields.update((key, it) for key, it in known.items() if it)
        return scans.schema_of(zip(schema.names, filter(None, map(known.get, keys)), strict=True))

    def _encoded(self, fields: Sequence[pa.Field[Any]]) -> list[Message]:
        """Only a plan can be serialized, and making one takes a millisecond."""
        unique = pa.schema([field.with_name(str(number)) for number, field in enumerate(fields)])
        name = f"__schema_{threading.get_ident()}"
        self.context.register_record_batches(name, [[empty_batch(unique)]])
        try:
            scan = self.context.table(name).execution_plan().to_bytes(self.context)
        finally:
            self.context.deregister_table(name)
        return scans.fields_of(ops.decode(scan))


@cache
def _spark_functions() -> list[Any]:
    from datafusion import SessionContext

    library = SessionContext()
    library.enable_spark_functions()
    return [library.udf(name) for name in SPARK_FUNCTIONS]


def with_types(batch: pa.RecordBatch, schema: pa.Schema) -> pa.RecordBatch:
    """Cast between DataFusion's types and those of a shuffle; a batch may have no columns."""
    return conform(batch, schema) if len(schema) else batch


_PYTHON_ERROR: Final = re.compile(r"PyErr \{|Execution error: [A-Z]\w+(: |$)")
"""DataFusion passes on the exception of a scalar function in full, and of others only its text."""


@contextmanager
def engine_errors(where: str) -> Iterator[None]:
    """Raise DataFusion's errors, which are plain exceptions or panics, as ``QueryError``."""
    try:
        yield
    except (LaminarError, MemoryError, GeneratorExit, KeyboardInterrupt, SystemExit):
        raise
    except BaseException as error:
        reason = reason_of(error)
        if reason == EXTREME_VALUE:
            raise ExtremeValueError(reason) from error
        failure = QueryError(f"{where}: {_with_remedy(reason)}")
        raise (raised_by_user(failure) if _PYTHON_ERROR.search(str(error)) else failure) from error


def reason_of(error: BaseException) -> str:
    """DataFusion's message without the names of the components that it passed through."""
    text = str(error).rpartition("\ncaused by\n")[2]
    text = text.partition("\nThis issue was likely caused by a bug")[0]
    if signature := re.search(
        r"No function matches the given name and argument types .*", str(error)
    ):
        return signature[0]
    if message := re.search(f"Cannot cast value '{RAISED}(.*)' to value of Boolean", text):
        return message[1]
    if re.search(r"value of \S+ is out of range|Can't cast value -?\d+ to type U?Int", text):
        text += "; to avoid an overflow, cast an operand to BIGINT, DECIMAL(38, 0) or DOUBLE"
    if "Cannot cast timezone to different" in text or "Timestamp out of range" in text:
        text += "; if a change of the clocks omits or repeats this local time, compute in UTC"
    if text.endswith("Format error"):
        text += "; write a strftime pattern with fields that the value has, such as %Y-%m-%d"
    if raised := re.search(r'PyErr \{ type: .*?, value: (.*), traceback: Some\("(.*)"\) }', text):
        frames = raised[2].replace("\\n", "\n").replace('\\"', '"')
        return f"a function raised {raised[1]}\n{frames}".rstrip()
    if unmet := re.search(r'Plan: \[".*"\] (does not satisfy \w+ requirements)', text):
        text = f"Internal error: a plan that {unmet[1]}"
    if "%9f" in text:
        text += "; write %3f or %6f for fewer digits of a second"
    if "Internal error: " in text and "Internal error: UDF" not in text:
        text = f"{text.rstrip('.')}; store the result of a subquery, and make it an input"
    text = re.sub(r",? or (?:disable|set) the datafusion\.\S+ configuration", "", text)
    prefixes = "DataFusion error|Error during planning|Schema error|SQL error|External error"
    text = re.sub(rf"^(?:(?:{prefixes}|Execution error|Arrow error): )+", "", text)
    return re.sub(r'^(?:Parser|Tokenizer)Error\("(.*)"\)$', r"\1", text, flags=re.DOTALL)


def _with_remedy(text: str) -> str:
    if "No space left on device" in text:
        return "the temporary folder is full: set --spill-dir to a larger disk, or add workers"
    if "Resources exhausted" not in text and "Not enough memory" not in text:
        return text
    found = re.search(r"(?:for|from) (\w+)", text)
    name = found[1] if found else "an operator"
    what = next((what for key, what in _CONSUMERS.items() if key in name), name)
    if "join" not in what and "aggregation" not in what:
        return f"out of memory in {what}: raise --memory-limit, or select fewer columns"
    return (
        f"out of memory in {what}: raise --memory-limit, or --partitions unless one key has most "
        "of the rows; filter out such a key, or null keys, before the operator"
    )
