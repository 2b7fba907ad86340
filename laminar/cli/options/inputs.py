"""The input options of ``laminar shuffle``: what to read, and how to parse it."""

from __future__ import annotations

import argparse
import os
import re
from functools import partial
from typing import Final, get_args

from laminar.cli.arguments import column_list, utf8
from laminar.cli.options.common import add_option
from laminar.errors import ConfigError
from laminar.io.input_options import CsvOptions, InputOptions
from laminar.io.read.plan import SourceFormat

_TYPE: Final = re.compile(r"(.+)=([^=]+)", re.DOTALL)


def add_input_options(parser: argparse.ArgumentParser) -> None:
    """Give a command all options of :class:`InputOptions`."""
    add = partial(add_option, parser.add_argument_group("input"))
    add(
        "--select COL[,COL]",
        "keep only these columns, in this order; the key must be among them",
        action="append",
    )
    add(
        "--where SQL",
        "keep only rows that match this SQL condition, like \"amount > 0 and country = 'DE'\"; "
        "7 / 2 is 3.5 here, as in DuckDB, and 7 // 2 is 3",
    )
    add(
        "--union-by-name",
        "allow files with different columns; missing columns are filled with nulls",
    )
    add(
        "--input-format",
        "format of files without a known extension",
        choices=get_args(SourceFormat),
    )
    add(
        "--folder-types COL=TYPE",
        "type of a partition folder's column, like zip=text; may be repeated",
        action="append",
    )
    add(
        "--json-types COL=TYPE",
        "type of a top-level JSON field, like day=date; may be repeated",
        action="append",
    )
    add(
        "--bad-rows PATH",
        "skip malformed CSV and JSON rows, and list them in this JSON lines file",
        type=os.path.expanduser,
    )
    add = partial(add_option, parser.add_argument_group("CSV input"))
    add(
        "--csv-delimiter CHAR",
        "field delimiter: ';', '|', TAB (default: detected from the first lines)",
    )
    add(
        "--csv-skip N",
        "number of lines to skip before the header (default: those of a title)",
        default=0,
    )
    add("--csv-names COL[,COL]", "column names, for files without a header", action="append")
    add(
        "--csv-null TEXT",
        "null marker for all columns, in place of the empty field; may be repeated",
        action="append",
    )
    add("--csv-strict-nulls", "an unquoted empty field or marker is null, and a quoted one is text")
    add(
        "--csv-types COL=TYPE",
        "the type of a column, like zip=text or price='decimal(12,2)'; may be repeated",
        action="append",
    )
    add("--csv-all-text", "do not infer types")
    add(
        "--csv-decimal-comma",
        "parse a comma as the decimal separator, as in 1,5 (default: detected)",
    )
    add("--csv-encoding NAME", "text encoding, like cp1252 (default utf-8)", default="utf-8")
    add("--csv-quote CHAR", "quote character, or '' for none", default='"')
    add("--csv-escape CHAR", "escape character for quotes; Spark writes '\\'", default="")
    add(
        "--csv-trim",
        "remove spaces around fields (default: detected from the header)",
        action=argparse.BooleanOptionalAction,
    )
    add("--csv-thousands CHAR", "thousands separator of numbers", default="")
    add("--csv-date-order", "how to read dates like 05/01/2026", choices=("dmy", "mdy"))


def input_options(arguments: argparse.Namespace) -> InputOptions:
    """Parse the input options. Raises :class:`~laminar.errors.ConfigError` if they are invalid."""
    delimiter = arguments.csv_delimiter
    return InputOptions(
        select=arguments.select and column_list(arguments.select, "--select"),
        where=None if arguments.where is None else utf8(arguments.where, "--where"),
        union_by_name=arguments.union_by_name,
        format=arguments.input_format,
        csv=CsvOptions(
            delimiter="\t" if delimiter in ("TAB", "tab", r"\t") else delimiter,
            skip_lines=arguments.csv_skip,
            names=column_list(arguments.csv_names or (), "--csv-names"),
            nulls=tuple(utf8(text, "--csv-null") for text in arguments.csv_null or ()),
            types=dict(_typed(text, "--csv-types") for text in arguments.csv_types or ()),
            strict_nulls=arguments.csv_strict_nulls,
            all_text=arguments.csv_all_text,
            decimal_comma=arguments.csv_decimal_comma,
            encoding=arguments.csv_encoding,
            quote=arguments.csv_quote,
            escape=arguments.csv_escape,
            trim=arguments.csv_trim,
            thousands=utf8(arguments.csv_thousands, "--csv-thousands"),
            date_order=arguments.csv_date_order,
        ),
        folder_types=dict(_typed(text, "--folder-types") for text in arguments.folder_types or ()),
        json_types=dict(_typed(text, "--json-types") for text in arguments.json_types or ()),
        bad_rows=arguments.bad_rows and utf8(arguments.bad_rows, "--bad-rows"),
    )


def _typed(text: str, option: str) -> tuple[str, str]:
    match = _TYPE.fullmatch(utf8(text, option))
    if match is None:
        raise ConfigError(f"{option} must be COLUMN=TYPE, got {text!r}")
    return match[1], match[2]
