"""The operators without inputs: their partitions, files and columns."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from itertools import pairwise
from typing import NamedTuple

from laminar.batch.task_sizes import consecutive
from laminar.query.plan.operators import FILE_SCANS, STORE, Expression, Kind, Operator, column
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
        return len(leaf.message.message(1).repeated(1))
    if leaf.kind is Kind.MEMORY_SCAN:
        return len(leaf.message.repeated(1))
    return 1 if leaf.kind is Kind.GENERATE_SERIES else max(1, leaf.message.integer(2))


def file_groups(scan: Operator) -> list[list[str]]:
    """The paths of each partition of a file scan."""
    groups = scan.message.message(1).messages(1)
    return [[file.text(1) for file in group.messages(1)] for group in groups]


def first_path(scan: Operator) -> str:
    """That of a file scan, without decoding the others; empty if it has no file."""
    groups = map(Message.decode, scan.message.message(1).repeated(1))
    return next((Message.decode(file).text(1) for it in groups for file in it.repeated(1)), "")


def scanned_columns(scan: Operator) -> list[str]:
    """The columns that a file scan may use."""
    config = scan.message.message(1)
    names = [field.text(1) for field in config.message(2).messages(1)]
    if not config.has(13):
        return names
    expressions = b"".join(config.repeated(13))
    return [name for index, name in enumerate(names) if column(name, index) in expressions]


def output_columns(scan: Operator) -> list[tuple[str, Expression]]:
    """The name and value of each column that a file scan emits."""
    config = scan.message.message(1)
    if config.has(13):
        return [(it.text(1), it.repeated(2)[0]) for it in config.message(13).messages(1)]
    return [(name, column(name, position)) for position, name in enumerate(scanned_columns(scan))]


def files_of(scan: Operator) -> list[ScannedFile]:
    """Each file of a scan, whole, in the order of the table."""
    files = (file for group in scan.message.message(1).messages(1) for file in group.messages(1))
    by_path = {
        it.text(1): ScannedFile(it.text(1), it.integer(2), None, it.replace(5)) for it in files
    }
    return sorted(by_path.values(), key=lambda file: file.path.rpartition("/")[2])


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
            message = file.message.replace(5, Message.of((1, start), (2, stop)))
            parts.append(ScannedFile(file.path, stop - start, range(start, stop), message))
    return [parts[it.start : it.stop] for it in consecutive([it.size_bytes for it in parts], count)]


def with_file_groups(scan: Operator, groups: Sequence[Sequence[ScannedFile]]) -> Operator:
    """The scan with other partitions."""
    encoded = (Message.of(*((1, file.message) for file in group)) for group in groups)
    return replace(
        scan, message=scan.message.replace(1, scan.message.message(1).replace(1, *encoded))
    )


def fields_of(memory_scan: Operator) -> list[Message]:
    """The fields of an in-memory table."""
    return memory_scan.message.message(2).messages(1)


def schema_of(fields: Iterable[tuple[str, Message]]) -> Message:
    """A schema of fields with other names, which may repeat."""
    return Message.of(*((1, field.replace(1, name)) for name, field in fields))


def arrow_scan(schema: Message, paths: Sequence[str]) -> Operator:
    """Read one Arrow IPC file per partition; it need only exist once its partition is executed."""
    config = Message.of((2, schema), (8, STORE), (6, _unknown_statistics(schema)), (11, b""))
    return with_files(Operator(Kind.ARROW_SCAN, Message.of((1, config))), paths)


def with_files(scan: Operator, paths: Sequence[str]) -> Operator:
    """An Arrow scan of other files, one per partition."""
    groups = [Message.of((1, Message.of((1, path)))) for path in paths]
    config = scan.message.message(1).replace(1, *groups)
    return replace(scan, message=scan.message.replace(1, config))


def limit_of(scan: Operator) -> int | None:
    """After how many rows a file scan stops, if it does."""
    config = scan.message.message(1)
    return config.message(5).integer(1) if config.has(5) else None


def renamed(file: ScannedFile, path: str) -> ScannedFile:
    """The same file at another path."""
    return file._replace(path=path, message=file.message.replace(1, path))


def with_prefix(scan: Operator, prefix: str) -> Operator:
    """A scan of the same files, whose paths start with ``prefix``."""
    config = scan.message.message(1)
    groups = (
        group.replace(1, *(file.replace(1, prefix + file.text(1)) for file in group.messages(1)))
        for group in config.messages(1)
    )
    return replace(scan, message=scan.message.replace(1, config.replace(1, *groups)))


def _unknown_statistics(schema: Message) -> Message:
    return Message.of(*((3, b"") for _ in schema.repeated(1)))
