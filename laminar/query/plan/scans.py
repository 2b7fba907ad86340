"""The operators without inputs: their partitions, files and columns."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from itertools import pairwise
from typing import NamedTuple

from laminar.batch.scheduling.task_sizes import consecutive
from laminar.query.plan.expressions import column
from laminar.query.plan.fields import (
    EmptyExec,
    Field,
    FileGroup,
    FileRange,
    FileScanExec,
    FileScanExecConf,
    Kind,
    MemoryScanExec,
    PartitionedFile,
    ProjectionExpr,
    ProjectionExprs,
    ScanLimit,
    Schema,
    Statistics,
)
from laminar.query.plan.operators import FILE_SCANS, STORE, Expression, Operator
from laminar.query.plan.protobuf import Message


class ScannedFile(NamedTuple):
    """A file of a scan, or a part of one."""

    path: str
    size_bytes: int
    offsets: range | None
    """Where the row groups to scan may start; None for all."""
    message: Message


def leaf_partitions(leaf: Operator) -> int:
    """The partition count of an operator without inputs."""
    if leaf.kind in FILE_SCANS:
        return len(config_of(leaf).repeated(FileScanExecConf.FILE_GROUPS))
    if leaf.kind is Kind.MEMORY_SCAN:
        return len(leaf.message.repeated(MemoryScanExec.PARTITIONS))
    if leaf.kind is Kind.GENERATE_SERIES:
        return 1
    return max(1, leaf.message.integer(EmptyExec.PARTITIONS))


def config_of(scan: Operator) -> Message:
    """The ``FileScanExecConf`` of a file scan."""
    return scan.message.message(FileScanExec.BASE_CONF)


def with_config(scan: Operator, config: Message) -> Operator:
    """The scan with another ``FileScanExecConf``."""
    return replace(scan, message=scan.message.replace(FileScanExec.BASE_CONF, config))


def file_groups(scan: Operator) -> list[list[str]]:
    """The paths of each partition of a file scan."""
    return [list(map(_path, group)) for group in _groups(scan)]


def first_path(scan: Operator) -> str:
    """That of a file scan, without decoding the others; empty if it has no file."""
    groups = map(Message.decode, config_of(scan).repeated(FileScanExecConf.FILE_GROUPS))
    files = (file for group in groups for file in group.repeated(FileGroup.FILES))
    return next((_path(Message.decode(file)) for file in files), "")


def file_fields(scan: Operator) -> list[Message]:
    """The fields of the files of a scan."""
    return config_of(scan).message(FileScanExecConf.SCHEMA).messages(Schema.COLUMNS)


def scanned_columns(scan: Operator) -> list[str]:
    """The columns that a file scan may use."""
    config = config_of(scan)
    names = [field.text(Field.NAME) for field in file_fields(scan)]
    if not config.has(FileScanExecConf.PROJECTION_EXPRS):
        return names
    expressions = b"".join(config.repeated(FileScanExecConf.PROJECTION_EXPRS))
    return [name for index, name in enumerate(names) if column(name, index) in expressions]


def output_columns(scan: Operator) -> list[tuple[str, Expression]]:
    """The name and value of each column that a file scan emits."""
    config = config_of(scan)
    if not config.has(FileScanExecConf.PROJECTION_EXPRS):
        return [(name, column(name, index)) for index, name in enumerate(scanned_columns(scan))]
    projection = config.message(FileScanExecConf.PROJECTION_EXPRS)
    return [
        (it.text(ProjectionExpr.ALIAS), it.repeated(ProjectionExpr.EXPR)[0])
        for it in projection.messages(ProjectionExprs.PROJECTIONS)
    ]


def with_output_columns(scan: Operator, positions: Iterable[int]) -> Operator:
    """The file scan that emits only these of its columns."""
    columns = output_columns(scan)
    kept = (
        Message.of((ProjectionExpr.ALIAS, name), (ProjectionExpr.EXPR, value))
        for name, value in map(columns.__getitem__, positions)
    )
    projection = Message.of(*((ProjectionExprs.PROJECTIONS, output) for output in kept))
    return with_config(scan, config_of(scan).replace(FileScanExecConf.PROJECTION_EXPRS, projection))


def files_of(scan: Operator) -> list[ScannedFile]:
    """Each file of a scan, whole, in the order of the table."""
    by_path = {_path(file): file for group in _groups(scan) for file in group}
    files = (
        ScannedFile(path, it.integer(PartitionedFile.SIZE), None, it.replace(PartitionedFile.RANGE))
        for path, it in by_path.items()
    )
    return sorted(files, key=lambda file: file.path.rpartition("/")[2])


def divided_files(
    files: Sequence[ScannedFile], count: int, row_groups: Callable[[str], int]
) -> list[list[ScannedFile]]:
    """About ``count`` groups of equal size: large files are split, and small ones combined."""
    share, parts = sum(file.size_bytes for file in files) / count, []
    for file in files:
        pieces = min(row_groups(file.path), round(file.size_bytes / (share or 1)))
        if pieces <= 1:
            parts.append(file)
            continue
        for start, stop in pairwise(file.size_bytes * n // pieces for n in range(pieces + 1)):
            offsets = Message.of((FileRange.START, start), (FileRange.END, stop))
            message = file.message.replace(PartitionedFile.RANGE, offsets)
            parts.append(ScannedFile(file.path, stop - start, range(start, stop), message))
    return [parts[it.start : it.stop] for it in consecutive([it.size_bytes for it in parts], count)]


def with_file_groups(scan: Operator, groups: Sequence[Sequence[ScannedFile]]) -> Operator:
    """The scan with other partitions."""
    return _with_groups(scan, ([file.message for file in group] for group in groups))


def with_partition_runs(scan: Operator, runs: Iterable[range]) -> list[Operator]:
    """For each of ``runs``, the scan with only those partitions."""
    config, field = config_of(scan), FileScanExecConf.FILE_GROUPS
    groups, rest = config.repeated(field), config.replace(field)
    return [with_config(scan, rest.replace(field, *groups[run.start : run.stop])) for run in runs]


def with_each_file(scan: Operator, change: Callable[[Message], Message]) -> Operator:
    """The scan with a changed copy of each ``PartitionedFile``."""
    return _with_groups(scan, (map(change, group) for group in _groups(scan)))


def fields_of(memory_scan: Operator) -> list[Message]:
    """The fields of an in-memory table."""
    return memory_scan.message.message(MemoryScanExec.SCHEMA).messages(Schema.COLUMNS)


def schema_of(fields: Iterable[tuple[str, Message]]) -> Message:
    """A schema of fields with other names, which may repeat."""
    return Message.of(*((Schema.COLUMNS, it.replace(Field.NAME, name)) for name, it in fields))


def arrow_scan(schema: Message, paths: Sequence[str]) -> Operator:
    """Read one Arrow IPC file per partition; it need only exist once its partition is executed."""
    unknown = Message.of(*((Statistics.COLUMN_STATS, b"") for _ in schema.repeated(Schema.COLUMNS)))
    config = Message.of(
        (FileScanExecConf.SCHEMA, schema),
        (FileScanExecConf.OBJECT_STORE_URL, STORE),
        (FileScanExecConf.STATISTICS, unknown),
        (FileScanExecConf.CONSTRAINTS, b""),
    )
    return with_files(with_config(Operator(Kind.ARROW_SCAN, Message()), config), paths)


def with_files(scan: Operator, paths: Sequence[str]) -> Operator:
    """An Arrow scan of other files, one per partition."""
    return _with_groups(scan, ([Message.of((PartitionedFile.PATH, path))] for path in paths))


def limit_of(scan: Operator) -> int | None:
    """After how many rows a file scan stops, if it does."""
    config = config_of(scan)
    if not config.has(FileScanExecConf.LIMIT):
        return None
    return config.message(FileScanExecConf.LIMIT).integer(ScanLimit.LIMIT)


def renamed(file: ScannedFile, path: str) -> ScannedFile:
    """The same file at another path."""
    return file._replace(path=path, message=file.message.replace(PartitionedFile.PATH, path))


def with_prefix(scan: Operator, prefix: str) -> Operator:
    """A scan of the same files, whose paths start with ``prefix``."""
    return with_each_file(scan, lambda it: it.replace(PartitionedFile.PATH, prefix + _path(it)))


def _path(file: Message) -> str:
    return file.text(PartitionedFile.PATH)


def _groups(scan: Operator) -> list[list[Message]]:
    groups = config_of(scan).messages(FileScanExecConf.FILE_GROUPS)
    return [group.messages(FileGroup.FILES) for group in groups]


def _with_groups(scan: Operator, groups: Iterable[Iterable[Message]]) -> Operator:
    encoded = (Message.of(*((FileGroup.FILES, file) for file in group)) for group in groups)
    return with_config(scan, config_of(scan).replace(FileScanExecConf.FILE_GROUPS, *encoded))
