"""The output options of ``laminar shuffle``: the layout of rows in files."""

from __future__ import annotations

import argparse

from laminar.cli.arguments import column_list, utf8
from laminar.cli.options.common import size
from laminar.errors import ConfigError
from laminar.io.output_options import OutputOptions


def add_output_options(parser: argparse.ArgumentParser) -> None:
    """Add the output options."""
    add = parser.add_argument_group("files").add_argument
    add(
        "--sort-by",
        action="append",
        default=[],
        metavar="COL[,COL]",
        help="sort the rows of each file: 'ts desc, id'; nulls sort last unless you write 'ts "
        "nulls first', whereas ORDER BY ts DESC in laminar sql puts them first",
    )
    add(
        "--partition-by",
        action="append",
        default=[],
        metavar="COL[,COL]",
        help="write Hive-style partition folders, like day=3/. Derive a column with 'date(ts) as "
        "day' (also year, month, day, hour)",
    )
    add(
        "--row-group-rows",
        type=int,
        metavar="N",
        help="target number of rows per row group, memory permitting",
    )
    add(
        "--file-size",
        type=size,
        metavar="SIZE",
        help="roll over to a new file at this size",
    )
    add(
        "--append",
        action="store_true",
        help="add files to an existing output with the same columns, key and partitions",
    )
    add(
        "--table",
        metavar="TABLE",
        help="commit the output to a table, in one transaction: delta:FOLDER, delta:URI or "
        "iceberg:CATALOG.NAMESPACE.TABLE",
    )
    add(
        "--replace-rows",
        action="store_true",
        help="replace all existing rows of --table in the same transaction",
    )
    add(
        "--replace-partitions",
        action="store_true",
        help="replace only the partitions that this run writes: those of --table, or the "
        "--partition-by folders of an existing output",
    )
    add(
        "--replace-only",
        action="append",
        default=[],
        metavar="COL=VALUE",
        help="replace this partition, even if the run has no rows; rows of other partitions fail "
        "the run. Repeat it for further partition columns",
    )


def output_options(arguments: argparse.Namespace) -> OutputOptions:
    """Parse the output options.

    Raises :class:`~laminar.errors.ConfigError` if they are invalid.
    """
    return OutputOptions(
        sort_by=column_list(arguments.sort_by, "--sort-by"),
        partition_by=column_list(arguments.partition_by, "--partition-by"),
        row_group_rows=arguments.row_group_rows,
        file_bytes=arguments.file_size,
        split_hot_keys=arguments.split_hot_keys,
        append=arguments.append,
        table=arguments.table,
        replace_rows=arguments.replace_rows,
        replace_partitions=arguments.replace_partitions,
        named_partition=tuple(map(_partition_key, arguments.replace_only)),
    )


def _partition_key(text: str) -> tuple[str, str]:
    column, _, value = utf8(text, "--replace-only").partition("=")
    if not (column and value):
        raise ConfigError(f"--replace-only takes COL=VALUE, got {text!r}")
    return column, value
