"""The keyword arguments that batch jobs share, for editors and ``help``.

Each group is a ``TypedDict`` for ``**options``. Its docstring is user documentation, which
:func:`append_option_docs` adds to every function that takes the group. The options' defaults
and checks are in :mod:`laminar.batch.request.options`.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from typing import TypedDict

from laminar.batch.request.options import Columns, F, Name, PerInput
from laminar.io.input_options import CsvOptions
from laminar.io.output_options import OutputFormat
from laminar.io.read.plan import SourceFormat


class ReadKeywords(TypedDict, total=False):
    """Most input options take one value for all inputs, or a mapping by input name.

    ``folder_types`` and ``json_types`` are always by input name, as in ``{"t": {"day": "date"}}``.
    """

    select: PerInput[Columns | None]
    where: PerInput[str | None]
    union_by_name: PerInput[bool]
    input_format: PerInput[SourceFormat | None]
    csv: PerInput[CsvOptions]
    folder_types: Mapping[str, Mapping[str, str]] | None
    json_types: Mapping[str, Mapping[str, str]] | None
    bad_rows: PerInput[Name | None]
    staging: Name | None


class InputKeywords(TypedDict, total=False):
    """Input options.

    - ``select``: the columns to read.
    - ``where``: a SQL condition that filters the rows, such as ``"year = 2026"``.
    - ``union_by_name``: accept files that lack some columns, and fill those columns with nulls.
    - ``input_format``: the format of files without a known extension.
    - ``csv``: the dialect and types of CSV files, as ``laminar.CsvOptions``.
    - ``folder_types``: types of the columns in folder names, such as ``{"day": "date"}``.
    - ``json_types``: types of JSON fields, in the same form as ``folder_types``.
    - ``bad_rows``: skip malformed CSV and JSON rows, and list them at this path.
    - ``staging``: a shared folder or URI for tables, and for inputs that are not files.
    """

    select: Columns | None
    where: str | None
    union_by_name: bool
    input_format: SourceFormat | None
    csv: CsvOptions
    folder_types: Mapping[str, str] | None
    json_types: Mapping[str, str] | None
    bad_rows: Name | None
    staging: Name | None


class WriteKeywords(TypedDict, total=False):
    """Output options, for the files in ``out``.

    - ``output_format``: ``"parquet"`` or ``"arrow"``.
    - ``compression``: a codec of the output format, such as ``"zstd"``.
    - ``sort_by``: the columns that order the rows within each file.
    - ``partition_by``: the columns that become folders, such as ``day=2026-01-14/``.
    - ``row_group_rows``: the number of rows per Parquet row group.
    - ``file_bytes``: the size at which a new file starts.
    - ``overwrite``: replace an existing output.
    - ``append``: add files to an existing output.
    - ``table``: commit the files to ``"delta:PATH"`` or ``"iceberg:CATALOG.NAMESPACE.NAME"``.
      ``out`` is then optional.
    - ``replace_rows``: replace all existing rows of ``table``, in the same commit.
    - ``replace_partitions``: replace the existing rows of each partition that gets new rows. A
      mapping such as ``{"day": "2026-03-01"}`` replaces just that partition, even with no rows.
    """

    output_format: OutputFormat
    compression: str | None
    sort_by: Columns
    partition_by: Columns
    row_group_rows: int | None
    file_bytes: int | None
    overwrite: bool
    append: bool
    replace_rows: bool
    replace_partitions: bool | Mapping[str, object]


class CallKeywords(TypedDict, total=False):
    """Retry options.

    - ``idempotent``: declare your functions safe to repeat, so that a slow call may get a second,
      concurrent attempt.
    - ``retries``: how often a function call that raises or times out is repeated. The default is 0,
      or 3 with ``idempotent``.
    - ``task_timeout_s``: stop a function call, or a query's task, that computes for longer.
    """

    idempotent: bool
    retries: int | None
    task_timeout_s: float | None


class ReportKeywords(TypedDict, total=False):
    """Report options.

    - ``report``: the path of an ``.html`` report on the job, written even if the job fails.
    - ``dashboard``: pass True or ``"HOST:PORT"`` to serve the report live, and print its URL.
    """

    report: Name | None
    dashboard: bool | str


def append_option_docs(*groups: type) -> Callable[[F], F]:
    """Return a decorator that appends the docstrings of ``groups`` to a function's or class's."""

    def decorate(function: F) -> F:
        sections = [inspect.cleandoc(source.__doc__ or "") for source in (function, *groups)]
        function.__doc__ = "\n\n".join(sections)
        return function

    return decorate
