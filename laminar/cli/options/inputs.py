"""The input options of ``laminar shuffle``: what to read, and how to parse it."""

from __future__ import annotations

import argparse
import os
import re
from typing import Final, get_args

from laminar.cli.arguments import column_list, utf8
from laminar.errors import ConfigError
from laminar.io.input_options import CsvOptions, InputOptions
from laminar.io.read.plan import SourceFormat

_TYPE: Final = re.compile(r"(.+)=([^=]+)", re.DOTALL)


def add_input_options(parser: argparse.ArgumentParser) -> None:
    """Give a command all options of :class:`InputOptions`."""
    add = parser.add_argument_group("input").add_argument
    add(
        "--select",
        action="append",
        metavar="COL[,COL]",
        help="keep only these columns, in this order; the key must be among them",
    )
    add(
        "--where",
        metavar="SQL",
        help="keep only rows that match this SQL condition, like \"amount > 0 and country = 'DE'\""
        "; 7 / 2 is 3.5 here, as in DuckDB, and 7 // 2 is 3",
    )
    add(
        "--union-by-name",
        action="store_true",
        help="allow files with different columns; missing columns are filled with nulls",
    )
    add(
        "--input-format",
        choices=get_args(SourceFormat),
        help="format of files without a known extension",
    )
    add(
        "--folder-types",
        action="append",
        metavar="COL=TYPE",
        help="type of a partition folder's column, like zip=text; may be repeated",
    )
    add(
        "--json-types",
        action="append",
        metavar="COL=TYPE",
        help="type of a top-level JSON field, like day=date; may be repeated",
    )
    add(
        "--bad-rows",
        type=os.path.expanduser,
        metavar="PATH",
        help="skip malformed CSV and JSON rows, and list them in this JSON lines file",
    )
    add = parser.add_argument_group("CSV input").add_argument
    add(
        "--csv-delimiter",
        metavar="CHAR",
        help="field delimiter: ';', '|', TAB (default: detected from the first lines)",
    )
    add(
        "--csv-skip",
        type=int,
        default=0,
        metavar="N",
        help="number of lines to skip before the header (default: those of a title)",
    )
    add(
        "--csv-names",
        action="append",
        metavar="COL[,COL]",
        help="column names, for files without a header",
    )
    add(
        "--csv-null",
        action="append",
        metavar="TEXT",
        help="null marker for all columns, in place of the empty field; may be repeated",
    )
    add(
        "--csv-strict-nulls",
        action="store_true",
        help="an unquoted empty field or marker is null, and a quoted one is text",
    )
    add(
        "--csv-types",
        action="append",
        metavar="COL=TYPE",
        help="the type of a column, like zip=text or price='decimal(12,2)'; may be repeated",
    )
    add("--csv-all-text", action="store_true", help="do not infer types")
    add(
        "--csv-decimal-comma",
        action="store_true",
        help="parse a comma as the decimal separator, as in 1,5 (default: detected)",
    )
    add(
        "--csv-encoding",
        default="utf-8",
        metavar="NAME",
        help="text encoding, like cp1252 (default utf-8)",
    )
    add("--csv-quote", default='"', metavar="CHAR", help="quote character, or '' for none")
    add(
        "--csv-escape",
        default="",
        metavar="CHAR",
        help="escape character for quotes; Spark writes '\\'",
    )
    add(
        "--csv-trim",
        action=argparse.BooleanOptionalAction,
        help="remove spaces around fields (default: detected from the header)",
    )
    add("--csv-thousands", default="", metavar="CHAR", help="thousands separator of numbers")
    add("--csv-date-order", choices=("dmy", "mdy"), help="how to read dates like 05/01/2026")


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
