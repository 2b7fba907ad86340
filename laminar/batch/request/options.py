"""The keyword arguments of the batch functions and of ``Context``.

The arguments are the fields of a few dataclasses, the *option groups*. A function declares its
``**options`` with :func:`~laminar.batch.request.keywords.accepts_options`, passes them on
unchanged, and :func:`option_group` builds each group where it is needed.
"""

from __future__ import annotations

import inspect
import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields
from datetime import date, time
from decimal import Decimal
from numbers import Integral
from typing import Any, Final, TypeAlias, TypeVar

from laminar.config.sizes import size_bytes
from laminar.errors import ConfigError
from laminar.io.input_options import CsvOptions
from laminar.io.output_options import OutputFormat, OutputOptions
from laminar.io.read.plan import SourceFormat
from laminar.support.numpy_scalars import python_value
from laminar.support.option_names import spell
from laminar.support.paths import expanded

T = TypeVar("T")

Name: TypeAlias = str | os.PathLike[str]
Columns: TypeAlias = str | Sequence[str]
Parameters: TypeAlias = Mapping[str, object] | Sequence[object]
PerInput: TypeAlias = T | Mapping[str, T]
"""One value for all inputs, or values by input name."""

DASHBOARD_ADDR: Final = "127.0.0.1:0"
IDEMPOTENT_RETRIES: Final = 3

_LOCAL_HTML_PATH: Final = r"(?i)(?!\w+:/)[^\0]+\.html?"

Resume: TypeAlias = bool | str | int | date
"""A flag, or the name of a run."""

PARTITION_USAGE: Final = 'pass True, or one value per column, as in {"day": "2026-03-01"}'


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadOptions:
    """How named inputs are read."""

    select: PerInput[Columns | None] = None
    where: PerInput[str | None] = None
    union_by_name: PerInput[bool] | None = None
    """None is false, but unlike false it does not override the option of a context."""
    input_format: PerInput[SourceFormat | None] = None
    csv: PerInput[CsvOptions] = CsvOptions()  # noqa: RUF009 - immutable
    folder_types: Mapping[str, Mapping[str, str]] | None = None
    json_types: Mapping[str, Mapping[str, str]] | None = None
    bad_rows: PerInput[Name | None] = None
    staging: Name | None = None

    @property
    def given(self) -> dict[str, Any]:
        """The options that the caller has set, by their field names in ``InputOptions``."""
        given = (field for field in fields(self) if getattr(self, field.name) is not field.default)
        names = (field.name for field in given if field.name != "staging")
        return {name.removeprefix("input_"): getattr(self, name) for name in names}


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteOptions:
    """How the output is written."""

    sort_by: Columns = ()
    partition_by: Columns = ()
    row_group_rows: int | None = None
    file_bytes: int | str | None = None
    append: bool = False
    table: str | None = None
    replace_rows: bool = False
    replace_partitions: bool | Mapping[str, object] = False
    output_format: OutputFormat = "parquet"
    compression: str | None = None
    overwrite: bool = False

    def __post_init__(self) -> None:
        for name in ("sort_by", "partition_by"):  # an iterator can be read only once
            object.__setattr__(self, name, column_names(getattr(self, name)))

    def output_options(self, *, split_hot_keys: bool = False) -> OutputOptions:
        """The options for the layout and the table. Raises ``ConfigError``."""
        return OutputOptions(
            sort_by=column_names(self.sort_by),
            partition_by=column_names(self.partition_by),
            row_group_rows=self.row_group_rows,
            file_bytes=size_bytes(self.file_bytes, "file_bytes"),
            split_hot_keys=split_hot_keys,
            append=self.append,
            table=self.table,
            replace_rows=self.replace_rows,
            replace_partitions=bool(self.replace_partitions),
            named_partition=_named_partition(self.replace_partitions),
        )

    def spec_fields(self, *, split_hot_keys: bool = False) -> dict[str, Any]:
        """Convert the options to keyword arguments of ``JobSpec``, or raise ``ConfigError``."""
        return {
            "writing": self.output_options(split_hot_keys=split_hot_keys),
            "output_format": self.output_format,
            "compression": self.compression,
            "overwrite": self.overwrite,
        }


@dataclass(frozen=True, slots=True, kw_only=True)
class CallOptions:
    """How the user's functions are called. Raises :class:`~laminar.errors.ConfigError`."""

    idempotent: bool = False
    retries: int | None = None
    task_timeout_s: float | None = None

    def __post_init__(self) -> None:
        retries, timeout_s = self.retries, self.task_timeout_s
        if retries is not None and retries < 0:
            raise ConfigError(f"retries must be a whole number from 0, got {retries!r}")
        if timeout_s is not None and not timeout_s > 0:
            raise ConfigError(f"task_timeout_s must be more than 0 seconds, got {timeout_s!r}")

    @property
    def retry_count(self) -> int:
        """How often a failed call is retried; by default, only an idempotent function is."""
        if self.retries is not None:
            return self.retries
        return IDEMPOTENT_RETRIES if self.idempotent else 0


@dataclass(frozen=True, slots=True, kw_only=True)
class ReportOptions:
    """Where a job's report is saved or served. Raises :class:`~laminar.errors.ConfigError`."""

    report: Name | None = None
    dashboard: bool | str = False

    def __post_init__(self) -> None:
        path = None if self.report is None else expanded(self.report, spell("--report"))
        # Requiring the extension also keeps the report from replacing an input.
        if path is not None and not re.fullmatch(_LOCAL_HTML_PATH, path):
            raise ConfigError(
                f"{spell('--report')} must be a local path that ends in .html, got {path!r}"
            )


def _named_partition(replace_partitions: object) -> tuple[tuple[str, str | None], ...]:
    """The values of a mapping as text, which is parsed once the columns' types are known."""
    usage = f"replace_partitions is invalid: {PARTITION_USAGE}"
    if not isinstance(replace_partitions, Mapping):
        return ()
    if not replace_partitions:
        raise ConfigError(f"{usage}, got an empty mapping")
    keys: list[tuple[str, str | None]] = []
    for column, value in replace_partitions.items():
        if value is None:
            keys.append((column, None))
        elif isinstance(value, bool):
            keys.append((column, str(value).lower()))
        elif isinstance(value, str):
            keys.append((column, str.__str__(value)))  # the value of an enum, not its name
        elif isinstance(value, Integral | Decimal | date | time):
            keys.append((column, str(value)))
        else:
            raise ConfigError(f"{usage}, got {value!r} for {column!r}")
    return tuple(keys)


def column_names(columns: Columns) -> tuple[str, ...]:
    """Convert one column name, or a sequence of names, to a tuple."""
    if isinstance(columns, str):
        return (columns,)
    return tuple(columns)


def option_group(group: type[T], options: Mapping[str, Any], **others: Any) -> T:
    """Build the dataclass ``group`` from its entries in ``options``, and from ``others``."""
    names = inspect.signature(group).parameters.keys() & options.keys()
    return group(**{name: python_value(options[name]) for name in names}, **others)
