"""The output options of ``laminar shuffle``: the layout of rows in files."""

from __future__ import annotations

import argparse
from functools import partial

from laminar.cli.arguments import column_list, utf8
from laminar.cli.options.common import add_option
from laminar.errors import ConfigError
from laminar.io.output_options import OutputOptions


def add_output_options(parser: argparse.ArgumentParser) -> None:
    """Add the output options."""
    add = partial(add_option, parser.add_argument_group("files"))
    add(
        "--sort-by COL[,COL]",
        "sort the rows of each file: 'ts desc, id'; nulls sort last unless you write 'ts nulls "
        "first', whereas ORDER BY ts DESC in laminar sql puts them first",
        action="append",
        default=[],
    )
    add(
        "--partition-by COL[,COL]",
        "write Hive-style partition folders, like day=3/. Derive a column with 'date(ts) as day' "
        "(also year, month, day, hour)",
        action="append",
        default=[],
    )
    add("--row-group-rows N", "target number of rows per row group, memory permitting")
    add("--file-size SIZE", "roll over to a new file at this size")
    add("--append", "add files to an existing output with the same columns, key and partitions")
    add(
        "--table TABLE",
        "commit the output to a table, in one transaction: delta:FOLDER, delta:URI or "
        "iceberg:CATALOG.NAMESPACE.TABLE",
    )
    add("--replace-rows", "replace all existing rows of --table in the same transaction")
    add(
        "--replace-partitions",
        "replace only the partitions that this run writes: those of --table, or the "
        "--partition-by folders of an existing output",
    )
    add(
        "--replace-only COL=VALUE",
        "replace this partition, even if the run has no rows; rows of other partitions fail the "
        "run. Repeat it for further partition columns",
        action="append",
        default=[],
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
