"""The keyword arguments of the batch functions and of ``Context``, each defined once."""

from __future__ import annotations

import inspect
import os
import re
import textwrap
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, fields
from numbers import Integral, Real
from typing import Any, Final, TypeAlias, TypeVar

from laminar.errors import ConfigError
from laminar.hosting.links.network import JobCompression, NetworkOptions
from laminar.io.input_options import CsvOptions
from laminar.io.output_options import OutputFormat, OutputOptions
from laminar.io.read.plan import SourceFormat

T = TypeVar("T")
U = TypeVar("U")
F = TypeVar("F", bound=Callable[..., Any])

Name: TypeAlias = str | os.PathLike[str]
Columns: TypeAlias = str | Sequence[str]
PerInput: TypeAlias = T | Mapping[str, T]
"""One value for all inputs, or values by input name."""

CAPACITY_TIMEOUT_S: Final = 600.0
DASHBOARD_ADDR: Final = "127.0.0.1:0"
IDEMPOTENT_RETRIES: Final = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerOptions:
    """Where the workers run, and their size. Raises :class:`~laminar.errors.ConfigError`."""

    workers: int | None = None
    threads: int | None = None
    memory_limit_bytes: int | None = None
    on: str | None = None
    scheduler: str | None = None
    advertise: str | None = None
    capacity_timeout_s: float = CAPACITY_TIMEOUT_S
    wire_compression: JobCompression = "auto"
    ports: str | None = None
    interface: str | None = None
    encryption: bool = True
    spill_dir: Name | Sequence[Name] | None = None

    def __post_init__(self) -> None:
        timeout_s: object = self.capacity_timeout_s
        if not (isinstance(timeout_s, int | float) and timeout_s > 0):
            raise ConfigError(f"--capacity-timeout must be more than 0 seconds, got {timeout_s!r}")
        self.network  # noqa: B018 - checks them
        if self.spill_dir is not None:  # the working directory may change before a job runs
            object.__setattr__(self, "spill_dir", self.spill_dirs)

    @property
    def spill_dirs(self) -> tuple[str, ...]:
        """The folders of ``spill_dir``, as absolute paths."""
        given = self.spill_dir
        if given is None:
            return ()
        folders = given if isinstance(given, Sequence) and not isinstance(given, str) else [given]
        if not folders:
            raise ConfigError("--spill-dir is an empty list: name a folder, or omit it")
        return tuple(dict.fromkeys(map(_local_folder, folders)))

    @property
    def network(self) -> NetworkOptions:
        """The options for the links between the processes."""
        return NetworkOptions(self.wire_compression, self.ports, self.interface, self.encryption)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadOptions:
    """How named inputs are read."""

    select: PerInput[Columns | None] = None
    where: PerInput[str | None] = None
    union_by_name: PerInput[bool] = False
    input_format: PerInput[SourceFormat | None] = None
    csv: PerInput[CsvOptions] = CsvOptions()  # noqa: RUF009 - immutable
    folder_types: Mapping[str, Mapping[str, str]] | None = None
    json_types: Mapping[str, Mapping[str, str]] | None = None
    bad_rows: PerInput[Name | None] = None
    staging: Name | None = None

    @property
    def given(self) -> dict[str, Any]:
        """Those that differ from their defaults, by their names in ``InputOptions``."""
        return {
            field.name.removeprefix("input_"): value
            for field in fields(self)
            if field.name != "staging" and (value := getattr(self, field.name)) is not field.default
        }


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteOptions:
    """How the output is written."""

    sort_by: Columns = ()
    partition_by: Columns = ()
    row_group_rows: int | None = None
    file_bytes: int | None = None
    append: bool = False
    table: str | None = None
    replace_rows: bool = False
    replace_partitions: bool = False
    output_format: OutputFormat = "parquet"
    compression: str | None = None
    overwrite: bool = False

    def spec_fields(self, *, split_hot_keys: bool = False) -> dict[str, Any]:
        """Them as arguments of ``JobSpec``. Raises :class:`~laminar.errors.ConfigError`."""
        writing = OutputOptions(
            sort_by=column_names(self.sort_by),
            partition_by=column_names(self.partition_by),
            row_group_rows=self.row_group_rows,
            file_bytes=self.file_bytes,
            split_hot_keys=split_hot_keys,
            append=self.append,
            table=self.table,
            replace_rows=self.replace_rows,
            replace_partitions=self.replace_partitions,
        )
        others = ("output_format", "compression", "overwrite")
        return {"writing": writing} | {name: getattr(self, name) for name in others}


@dataclass(frozen=True, slots=True, kw_only=True)
class CallOptions:
    """How the user's functions are called. Raises :class:`~laminar.errors.ConfigError`."""

    idempotent: bool = False
    retries: int | None = None
    task_timeout_s: float | None = None

    def __post_init__(self) -> None:
        retries, timeout_s = self.retries, self.task_timeout_s
        if retries is not None and not (_is_a(retries, Integral) and retries >= 0):
            raise ConfigError(f"retries must be a whole number from 0, got {retries!r}")
        if timeout_s is not None and not (_is_a(timeout_s, Real) and timeout_s > 0):
            raise ConfigError(f"task_timeout_s must be more than 0 seconds, got {timeout_s!r}")

    @property
    def retry_count(self) -> int:
        """``retries``, or its default."""
        return IDEMPOTENT_RETRIES * bool(self.idempotent) if self.retries is None else self.retries


@dataclass(frozen=True, slots=True, kw_only=True)
class ReportOptions:
    """Where the page of a job is shown. Raises :class:`~laminar.errors.ConfigError`."""

    report: Name | None = None
    dashboard: bool | str = False

    def __post_init__(self) -> None:
        path = os.fspath(self.report) if isinstance(self.report, os.PathLike) else self.report
        is_page = isinstance(path, str) and re.fullmatch(r"(?i)(?!\w+:/)[^\0]+\.html?", path)
        if path is not None and not is_page:  # which also keeps it from replacing an input
            raise ConfigError(f"--report must be a local path that ends in .html, got {path!r}")
        given: object = self.dashboard
        if not isinstance(given, bool | str | None):
            raise ConfigError(f'dashboard must be True or "HOST:PORT", got {given!r}')


def _is_a(number: object, kind: type) -> bool:
    return isinstance(number, kind) and not isinstance(number, bool)


def _local_folder(given: object) -> str:
    folder = os.fspath(given) if isinstance(given, os.PathLike) else given
    if not isinstance(folder, str) or not folder or "://" in folder or "\0" in folder:
        raise ConfigError(f"--spill-dir must be a local folder on the workers, got {given!r}")
    return os.path.abspath(os.path.expanduser(folder))


def column_names(given: Columns) -> tuple[str, ...]:
    """One column or several, as a tuple."""
    return (given,) if isinstance(given, str) else tuple(given)


def taken(kind: type[T], options: dict[str, Any]) -> T:
    """Remove the options of ``kind`` from ``options``, and return them."""
    names = inspect.signature(kind).parameters.keys() & options.keys()
    return kind(**{name: options.pop(name) for name in names})


def divided(
    caller: str, options: Mapping[str, Any], first: type[T], second: type[U]
) -> tuple[T, U]:
    """The options of two kinds. Raises ``TypeError`` for any other."""
    left = dict(options)
    found = taken(first, left), taken(second, left)
    check_all_taken(caller, left)
    return found


def check_all_taken(caller: str, options: Iterable[str]) -> None:
    """Raise ``TypeError``, as Python would, if an option is left."""
    for name in options:
        is_for_workers = name in inspect.signature(WorkerOptions).parameters
        hint = ": pass it to Context()" * is_for_workers
        hint += ": options of a query or an output belong to its call" * (caller == "Context")
        raise TypeError(f"{caller}() got an unexpected keyword argument {name!r}{hint}")


class _WrappedSignature(inspect.Signature):
    """``help()`` would print forty parameters with their types on one line."""

    def __str__(self) -> str:
        plain = [option.replace(annotation=option.empty) for option in self.parameters.values()]
        text = str(inspect.Signature(plain)).replace(repr(CsvOptions()), "CsvOptions()")
        return textwrap.fill(text, 88, subsequent_indent=" " * 8)


def takes(*kinds: type) -> Callable[[F], F]:
    """Show the fields of ``kinds`` in a function's signature, in place of its ``**options``."""

    def with_signature(function: F) -> F:
        signature = inspect.signature(function)
        *own, _ = signature.parameters.values()
        more = [it for kind in kinds for it in inspect.signature(kind).parameters.values()]
        shown = _WrappedSignature([*own, *more], return_annotation=signature.return_annotation)
        function.__signature__ = shown  # type: ignore[attr-defined]
        return function

    return with_signature
