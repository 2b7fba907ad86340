"""Inspects and rewrites scans: their columns, files and partitions.

A file scan has one *file group* for each of its partitions::

    FileScanExecConf          the schema, projection and limit
      FileGroup               one partition
        PartitionedFile       a path, and optionally a byte range
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Final, NamedTuple

from laminar.batch.scheduling.task_sizes import split_by_size, split_evenly
from laminar.query.plan.building import project
from laminar.query.plan.expressions import binary, conjuncts, identity_projection
from laminar.query.plan.fields import (
    ArrowType,
    EmptyExec,
    Field,
    FileGroup,
    FileRange,
    FileScanExec,
    FileScanExecConf,
    GenerateSeries,
    GenerateSeriesArgsInt64,
    Kind,
    MemoryScanExec,
    ParquetOptions,
    ParquetScanExec,
    PartitionedFile,
    ProjectionExpr,
    ProjectionExprs,
    ScanLimit,
    Schema,
    Statistics,
    TableParquetOptions,
)
from laminar.query.plan.operators import (
    FILE_SCANS,
    STORE,
    Expression,
    NotDistributableError,
    Operator,
)
from laminar.query.plan.protobuf import Message, signed

_ROW_FILTER_OPTION: Final = Message.of((ParquetOptions.PUSHDOWN_FILTERS, True)).encode()
_INDEX_OPTIONS: Final = Message.of(
    (ParquetOptions.ENABLE_PAGE_INDEX, True), (ParquetOptions.BLOOM_FILTER_ON_READ, True)
).encode()


class ScannedFile(NamedTuple):
    """A file that a scan reads, or a byte range of one."""

    path: str
    size_bytes: int
    offsets: range | None
    """The scan reads the row groups that start in this byte range; None reads all."""
    message: Message
    """The serialized ``PartitionedFile``."""

    def with_path(self, path: str) -> ScannedFile:
        """Return the same file under another path."""
        return self._replace(path=path, message=self.message.replace(PartitionedFile.PATH, path))

    def with_offsets(self, offsets: range) -> ScannedFile:
        """Return a byte range of this file."""
        file_range = Message.of((FileRange.START, offsets.start), (FileRange.END, offsets.stop))
        message = self.message.replace(PartitionedFile.RANGE, file_range)
        return ScannedFile(self.path, len(offsets), offsets, message)


def arrow_scan(schema: Message, paths: Sequence[str]) -> Operator:
    """Build a scan of one Arrow IPC file per partition.

    A file need not exist until its partition is executed.
    """
    column_count = len(schema.repeated(Schema.COLUMNS))
    unknown_statistics = [(Statistics.COLUMN_STATS, b"")] * column_count
    config = Message.of(
        (FileScanExecConf.SCHEMA, schema),
        (FileScanExecConf.OBJECT_STORE_URL, STORE),
        (FileScanExecConf.STATISTICS, Message.of(*unknown_statistics)),
        (FileScanExecConf.CONSTRAINTS, b""),
    )
    scan = with_config(Operator(Kind.ARROW_SCAN, Message()), config)
    return with_files(scan, paths)


def config_of(scan: Operator) -> Message:
    """Return the ``FileScanExecConf`` of a file scan."""
    return scan.message.message(FileScanExec.BASE_CONF)


def with_config(scan: Operator, config: Message) -> Operator:
    """Return ``scan`` with another ``FileScanExecConf``."""
    return replace(scan, message=scan.message.replace(FileScanExec.BASE_CONF, config))


def limit_of(scan: Operator) -> int | None:
    """Return the number of rows after which a file scan stops; None if it reads all."""
    config = config_of(scan)
    if not config.has(FileScanExecConf.LIMIT):
        return None
    return config.message(FileScanExecConf.LIMIT).integer(ScanLimit.LIMIT)


# -- columns -------------------------------------------------------------------------------------


def fields_of(memory_scan: Operator) -> list[Message]:
    """Return the serialized Arrow fields of an in-memory table."""
    return memory_scan.message.message(MemoryScanExec.SCHEMA).messages(Schema.COLUMNS)


def schema_of(fields: Iterable[tuple[str, Message]]) -> Message:
    """Build a schema from serialized fields, each with a new name. Names may repeat."""
    columns = [(Schema.COLUMNS, field.replace(Field.NAME, name)) for name, field in fields]
    return Message.of(*columns)


def scanned_columns(scan: Operator) -> list[str]:
    """Return the names of the file columns that ``scan`` may read."""
    return list(_scanned_columns(config_of(scan).without(FileScanExecConf.FILE_GROUPS)))


@lru_cache(maxsize=256)
def _scanned_columns(config: Message) -> list[str]:
    fields = config.message(FileScanExecConf.SCHEMA).messages(Schema.COLUMNS)
    names = [field.text(Field.NAME) for field in fields]
    if not config.has(FileScanExecConf.PROJECTION_EXPRS):
        return names
    # A search in the bytes finds a column reference inside any kind of expression.
    projection = b"".join(config.repeated(FileScanExecConf.PROJECTION_EXPRS))
    passed = {value for _, value in _projected_columns(config)}  # spares a wide table the search
    return [
        name
        for name, reference in identity_projection(names)
        if reference in passed or reference in projection
    ]


def output_columns(scan: Operator) -> list[tuple[str, Expression]]:
    """Return the name and the expression of each column that a file scan emits."""
    config = config_of(scan)
    if not config.has(FileScanExecConf.PROJECTION_EXPRS):
        return identity_projection(scanned_columns(scan))
    return _projected_columns(config)


def _projected_columns(config: Message) -> list[tuple[str, Expression]]:
    projection = config.message(FileScanExecConf.PROJECTION_EXPRS)
    return [
        (output.text(ProjectionExpr.ALIAS), output.repeated(ProjectionExpr.EXPR)[0])
        for output in projection.messages(ProjectionExprs.PROJECTIONS)
    ]


def with_projection(scan: Operator, columns: Iterable[tuple[str, Expression]]) -> Operator:
    """Return a copy of a file scan that emits these expressions on the columns of its files."""
    outputs = []
    for name, expression in columns:
        outputs.append(Message.of((ProjectionExpr.ALIAS, name), (ProjectionExpr.EXPR, expression)))
    projection = Message().replace(ProjectionExprs.PROJECTIONS, *outputs)
    return with_config(scan, config_of(scan).replace(FileScanExecConf.PROJECTION_EXPRS, projection))


# -- predicates ----------------------------------------------------------------------------------


def predicates_of(scan: Operator) -> list[Expression]:
    """Return the conditions by which a Parquet scan may skip rows. Operators above repeat them."""
    if scan.kind is not Kind.PARQUET_SCAN or not scan.message.has(ParquetScanExec.PREDICATE):
        return []
    return conjuncts(scan.message.repeated(ParquetScanExec.PREDICATE)[0])


def with_predicates(scan: Operator, predicates: Sequence[Expression]) -> Operator:
    """Return a Parquet scan that may skip the rows that fail any of ``predicates``."""
    predicate = binary("And", *dict.fromkeys(predicates))
    return replace(scan, message=scan.message.replace(ParquetScanExec.PREDICATE, predicate))


def with_row_filter(scan: Operator, predicates: Sequence[Expression]) -> Operator:
    """Make a Parquet scan test ``predicates`` in order, and decode only the rows that pass."""
    return with_predicates(_with_options(scan, _ROW_FILTER_OPTION), predicates)


def has_row_filter(scan: Operator) -> bool:
    """Whether a scan is the result of :func:`with_row_filter`."""
    if scan.kind is not Kind.PARQUET_SCAN:
        return False
    return _options_of(scan).removesuffix(_INDEX_OPTIONS).endswith(_ROW_FILTER_OPTION)


def with_indexes(scan: Operator, predicates: Sequence[Expression]) -> Operator:
    """Make a Parquet scan test ``predicates`` on page indexes and Bloom filters."""
    return with_predicates(_with_options(scan, _INDEX_OPTIONS), predicates)


def _options_of(scan: Operator) -> bytes:
    """The encoded ``ParquetOptions``. They may have floats, which cannot be decoded."""
    table_options = scan.message.message(ParquetScanExec.PARQUET_OPTIONS)
    return b"".join(table_options.repeated(TableParquetOptions.GLOBAL))


def _with_options(scan: Operator, options: bytes) -> Operator:
    """Append encoded options. A later field replaces an earlier one."""
    table_options = scan.message.message(ParquetScanExec.PARQUET_OPTIONS)
    table_options = table_options.replace(TableParquetOptions.GLOBAL, _options_of(scan) + options)
    message = scan.message.replace(ParquetScanExec.PARQUET_OPTIONS, table_options)
    return replace(scan, message=message)


# -- files and partitions ------------------------------------------------------------------------


def leaf_partitions(leaf: Operator) -> int:
    """Count the partitions of any operator without inputs."""
    if leaf.kind in FILE_SCANS:
        return len(config_of(leaf).repeated(FileScanExecConf.FILE_GROUPS))
    if leaf.kind is Kind.MEMORY_SCAN:
        return len(leaf.message.repeated(MemoryScanExec.PARTITIONS))
    if leaf.kind is Kind.GENERATE_SERIES:
        return 1
    return max(1, leaf.message.integer(EmptyExec.PARTITIONS))


def known_row_count(leaf: Operator) -> int | None:
    """Count the rows of a series of integers, give or take one; None for other operators."""
    if leaf.kind is not Kind.GENERATE_SERIES or not leaf.message.has(GenerateSeries.INT64_ARGS):
        return None
    arguments = leaf.message.message(GenerateSeries.INT64_ARGS)
    start = signed(arguments.integer(GenerateSeriesArgsInt64.START))
    end = signed(arguments.integer(GenerateSeriesArgsInt64.END))
    return max(1, (end - start) // (signed(arguments.integer(GenerateSeriesArgsInt64.STEP)) or 1))


def restored_series(series: Operator) -> Operator:
    """Correct a series whose rows are only counted, and whose projection serialization loses.

    ::

        GenerateSeries(no columns)   ->   Projection(no columns)
                                            GenerateSeries(value)

    Raises :class:`NotDistributableError` if there is no correct form.
    """
    if series.message.message(GenerateSeries.SCHEMA).has(Schema.COLUMNS):
        return series
    if not series.message.has(GenerateSeries.INT64_ARGS):
        raise NotDistributableError("a series of times whose values are not used")
    int64_field = Message.of((Field.ARROW_TYPE, Message.of((ArrowType.INT64, b""))))
    schema = schema_of([("value", int64_field)])
    message = series.message.replace(GenerateSeries.SCHEMA, schema)
    return project(replace(series, message=message), ())


def first_path(scan: Operator) -> str:
    """Return the path of a scan's first file without decoding the others; empty if it has none."""
    for group in config_of(scan).repeated(FileScanExecConf.FILE_GROUPS):
        files = Message.decode(group).repeated(FileGroup.FILES)
        if files:
            return _path_of(Message.decode(files[0]))
    return ""


def files_of(scan: Operator) -> list[ScannedFile]:
    """Return each file of a scan once and whole, in the order of the table."""
    by_path = {_path_of(file): file for group in _decode_groups(scan) for file in group}
    files = []
    for path, file in by_path.items():
        size_bytes = file.integer(PartitionedFile.SIZE)
        files.append(ScannedFile(path, size_bytes, None, file.without(PartitionedFile.RANGE)))
    # A table names its files by their positions.
    return sorted(files, key=lambda file: file.path.rpartition("/")[2])


def divide_files(files: Sequence[tuple[ScannedFile, int]], count: int) -> list[list[ScannedFile]]:
    """Form about ``count`` groups of equal size, splitting large files and combining small ones.

    Each file, or range of a file, comes with the number of its row groups.
    """
    target_bytes = sum(file.size_bytes for file, _ in files) / count
    parts = []
    for file, row_groups in files:
        part_count = min(row_groups, round(file.size_bytes / (target_bytes or 1)))
        if part_count <= 1:
            parts.append(file)
            continue
        offsets = file.offsets or range(file.size_bytes)
        for part in split_evenly(file.size_bytes, part_count):
            parts.append(file.with_offsets(offsets[part.start : part.stop]))
    runs = split_by_size([part.size_bytes for part in parts], count)
    return [parts[run.start : run.stop] for run in runs]


def with_file_groups(scan: Operator, groups: Sequence[Sequence[ScannedFile]]) -> Operator:
    """Return ``scan`` with one partition for each of ``groups``."""
    return _replace_groups(scan, ([file.message for file in group] for group in groups))


def with_files(scan: Operator, paths: Sequence[str]) -> Operator:
    """Return an Arrow ``scan`` with one partition for each of ``paths``."""
    groups = ([Message.of((PartitionedFile.PATH, path))] for path in paths)
    return _replace_groups(scan, groups)


def slice_partitions(scan: Operator, runs: Iterable[range]) -> list[Operator]:
    """Return a copy of ``scan`` for each of ``runs``, with only the partitions in that run."""
    config = config_of(scan)
    groups = config.repeated(FileScanExecConf.FILE_GROUPS)
    bare_config = config.without(FileScanExecConf.FILE_GROUPS)
    slices = []
    for run in runs:
        run_groups = groups[run.start : run.stop]
        run_config = bare_config.replace(FileScanExecConf.FILE_GROUPS, *run_groups)
        slices.append(with_config(scan, run_config))
    return slices


def with_prefix(scan: Operator, prefix: str) -> Operator:
    """Return ``scan`` with ``prefix`` prepended to the path of each file."""

    def add_prefix(file: Message) -> Message:
        return file.replace(PartitionedFile.PATH, prefix + _path_of(file))

    return _replace_groups(scan, (map(add_prefix, group) for group in _decode_groups(scan)))


def _path_of(file: Message) -> str:
    return file.text(PartitionedFile.PATH)


def _decode_groups(scan: Operator) -> list[list[Message]]:
    groups = config_of(scan).messages(FileScanExecConf.FILE_GROUPS)
    return [group.messages(FileGroup.FILES) for group in groups]


def _replace_groups(scan: Operator, groups: Iterable[Iterable[Message]]) -> Operator:
    messages = [Message().replace(FileGroup.FILES, *files) for files in groups]
    return with_config(scan, config_of(scan).replace(FileScanExecConf.FILE_GROUPS, *messages))
