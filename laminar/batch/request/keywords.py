"""The keyword arguments that batch jobs share, for editors and ``help``.

Each group is a ``TypedDict`` for ``**options``. Its docstring is user documentation, which
:func:`accepts_options` adds to every function that takes the group. The options' defaults
and checks are in :mod:`laminar.batch.request.options`.
"""

from __future__ import annotations

import inspect
import textwrap
from collections.abc import Callable, Mapping
from dataclasses import fields
from typing import Any, Final, TypedDict

from laminar.batch.request.options import (
    PARTITION_USAGE,
    CallOptions,
    Columns,
    Name,
    PerInput,
    ReadOptions,
    ReportOptions,
    WriteOptions,
)
from laminar.batch.request.worker_options import WorkerOptions
from laminar.batch.summary import OnProgress
from laminar.config.arguments import F, checks_arguments, declare_keywords
from laminar.io.input_options import CsvOptions
from laminar.io.output_options import OutputFormat
from laminar.io.read.plan import SourceFormat
from laminar.support.interrupts import passes_interrupts

_DEFAULTS: Final = {"udfs": (), "broadcast": (), "resume": False} | {
    option.name: option.default
    for group in (ReadOptions, WriteOptions, CallOptions, ReportOptions, WorkerOptions)
    for option in fields(group)
}
"""What a signature shows. The default of any other option is None."""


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
    - ``where``: a SQL condition that filters the rows, such as ``"year = 2026"``. It is in
      DuckDB's dialect, where ``7 / 2`` is 3.5 and ``7 // 2`` is 3. In a query, ``7 / 2`` is 3.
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


class TargetKeywords(TypedDict, total=False):
    """Target options.

    - ``out``: a folder or URI to write the result to.
    - ``table``: commit the files to ``"delta:PATH"`` or ``"iceberg:CATALOG.NAMESPACE.NAME"``.
      ``out`` is then optional.
    """

    # No other group inherits these, because overloads choose their return type by them.
    out: Name | None
    table: str | None


class WriteKeywords(TypedDict, total=False):
    """Output options, for the files in ``out``.

    - ``output_format``: ``"parquet"`` or ``"arrow"``.
    - ``compression``: a codec of the output format, such as ``"zstd"``.
    - ``sort_by``: the columns that order the rows within each file, such as ``["ts desc", "id"]``.
      Nulls sort last unless you add ``nulls first``, whereas ``ORDER BY ts DESC`` puts them first.
    - ``partition_by``: the columns that become folders, such as ``day=2026-01-14/``.
    - ``row_group_rows``: the number of rows per Parquet row group.
    - ``file_bytes``: the size at which a new file starts, in bytes or as text such as ``"128MiB"``.
    - ``overwrite``: replace an existing output.
    - ``append``: add files to an existing output.
    - ``replace_rows``: replace all existing rows of ``table``, in the same commit.
    - ``replace_partitions``: replace the existing rows of each partition that gets new rows. A
      mapping such as ``{"day": "2026-03-01"}`` replaces just that partition, even with no rows.
    """

    output_format: OutputFormat
    compression: str | None
    sort_by: Columns
    partition_by: Columns
    row_group_rows: int | None
    file_bytes: int | str | None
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
    - ``on_progress``: a callback that periodically receives a
      :class:`~laminar.repartition.summary.Snapshot` of the job.
    """

    report: Name | None
    dashboard: bool | str
    on_progress: OnProgress | None


class _WrappedSignature(inspect.Signature):
    """A signature that prints on several lines, and without types.

    Otherwise ``help()`` would print forty parameters with their types on one line.
    """

    def __str__(self) -> str:
        untyped = [option.replace(annotation=option.empty) for option in self.parameters.values()]
        text = str(inspect.Signature(untyped))
        text = text.replace(repr(CsvOptions()), "CsvOptions()")
        return textwrap.fill(text, 88, subsequent_indent=" " * 8)

    def format(self, **_: object) -> str:
        """What ``help()`` prints since Python 3.13."""
        return str(self)


def accepts_options(*groups: type, **remedies: str) -> Callable[[F], F]:
    """Return a decorator for a blocking function that takes the ``groups`` as ``**options``.

    The options appear in its signature and its help, and its arguments are checked; see
    :func:`~laminar.config.arguments.checks_arguments` for ``remedies``. A class gets the help, and
    its constructor the rest.
    """
    if WriteKeywords in groups:
        remedies["replace_partitions"] = PARTITION_USAGE

    def decorate(documented: Any) -> Any:
        sections = [inspect.cleandoc(source.__doc__ or "") for source in (documented, *groups)]
        documented.__doc__ = "\n\n".join(sections)
        is_class = isinstance(documented, type)
        function = passes_interrupts(documented.__init__ if is_class else documented)
        declare_keywords(function, groups, _DEFAULTS)
        function.__signature__ = _in_documented_order(function, documented.__doc__)  # type: ignore[attr-defined]
        if not is_class:
            return checks_arguments(**remedies)(function)
        documented.__init__ = checks_arguments(**remedies)(function)
        return documented

    return decorate


def _in_documented_order(function: Any, help_text: str) -> inspect.Signature:
    signature = inspect.signature(function)
    parameters = sorted(
        signature.parameters.values(),
        key=lambda each: (
            help_text.find(f"- ``{each.name}``") if each.kind is each.KEYWORD_ONLY else -1
        ),
    )
    return _WrappedSignature(parameters, return_annotation=signature.return_annotation)
