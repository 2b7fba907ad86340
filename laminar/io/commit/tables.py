"""Delta and Iceberg tables as targets.

Files are complete before one transaction adds them, so a failed run changes nothing.

Invariant: a commit is conditional on the version that was checked, and carries an identifier by
which it is recognised if its response is lost. The libraries' own retries, which would repeat it
without these checks, are disabled.

This module is cheap to import: Arrow and the table libraries are loaded when a table is opened.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol

from laminar.errors import LaminarError, OutputError
from laminar.io.commit.replacement import LiveFile, Partition, Removal
from laminar.io.library_errors import library_reason
from laminar.io.output_options import ICEBERG, OutputOptions
from laminar.io.target import File, Target
from laminar.storage.cloud.retries import with_retries
from laminar.support.backoff import backoff_s
from laminar.support.extras import missing_extra
from laminar.support.option_names import spell

if TYPE_CHECKING:
    import pyarrow as pa

COMMIT_ATTEMPTS_MAX: Final = 100
"""Each failed attempt means that another writer has committed."""


class Table(Protocol):
    """An open table. Not thread-safe; its methods raise the errors of its library."""

    folder: str
    """Where the table keeps data files by default."""
    writing: OutputOptions
    """The options that the table was opened with, partitioned as the table is."""
    removal: Removal | None
    """What :meth:`add` has replaced."""
    may_have_committed: bool
    """After :meth:`add` has failed: whether a commit was sent whose outcome is unknown."""

    @property
    def state(self) -> str:
        """One line that identifies the table, and the version that was loaded last."""

    def check_folder(self, folder: Path | str) -> None:
        """Raise :class:`~laminar.errors.OutputError` unless the table can refer to files there."""

    def schema_for(self, schema: pa.Schema) -> pa.Schema:
        """The table's columns; if it does not exist yet, those it would have for ``schema``."""

    def create(self, schema: pa.Schema) -> None:
        """Create an empty table for ``schema``, unless there is one."""

    def named_partition(self) -> Partition:
        """The partition that the job names as the one that it replaces. The table must exist."""

    def live_files(self) -> list[LiveFile]:
        """The files of the version that was loaded last."""

    def add(
        self,
        folder: str,
        files: Sequence[File],
        schema: pa.Schema | None,
        confirm: Callable[[], None],
    ) -> bool:
        """Append the files in ``folder``, or replace rows with theirs; see :meth:`add_once`.

        ``confirm`` is called after the latest version is loaded, and may refuse the commit.
        ``schema`` is None if the job had no result.
        """

    def committed_version(self, writer: str) -> int:
        """The last version that ``writer`` had committed when the table was loaded; 0 if none."""

    def has(self, writer: str, version: int) -> bool:
        """Whether ``writer`` has committed ``version`` or later. Loads the latest version."""

    def accepts(self, files: Sequence[File]) -> bool:
        """Whether files in :attr:`folder` have the columns and the partitioning of the table."""

    def add_once(self, files: Sequence[File], writer: str, version: int) -> bool:
        """Append files in :attr:`folder`, unless ``writer`` has committed ``version`` or later.

        Returns False if a concurrent commit may have won; see :func:`commit_with_retries`.
        """


@contextmanager
def table_errors(writing: OutputOptions) -> Iterator[None]:
    """Turn the errors of a table's library into Laminar's."""
    name = str(writing.table)
    try:
        yield
    except ImportError as error:
        extra = name.partition(":")[0]
        raise missing_extra(name, extra, error) from error
    except LaminarError:
        raise
    except Exception as error:  # they have no common base class
        raise OutputError(f"{name}: {library_reason(error)}") from error


def load_table(writing: OutputOptions) -> Table:
    """Open ``writing.table``. Raises :class:`~laminar.errors.OutputError` if it is not writable."""
    kind, _, place = str(writing.table).partition(":")
    with table_errors(writing):
        if kind == "delta":
            from laminar.io.commit.delta.table import DeltaTable

            return with_retries(place, partial(DeltaTable, place, writing))
        from laminar.io.commit.iceberg.table import IcebergTable

        return with_retries(str(writing.table), partial(IcebergTable, place, writing))


def open_table(target: Target) -> Table | None:
    """The table that an output is for, if any; see :func:`load_table`."""
    if target.writing.table is None:
        return None
    table = load_table(target.writing)
    with table_errors(target.writing):
        table.check_folder(target.out)
    if target.writing.replace_partitions and not table.writing.partition_by:
        raise OutputError(
            f"{target.writing.table} is not partitioned, so {spell('--replace-partitions')} would "
            f"replace all of its rows: use {spell('--replace-rows')} for that"
        )
    table.writing.check_named_partition()
    return table


def commit_with_retries(attempt: Callable[[], bool]) -> bool:
    """Call ``attempt`` until it has committed; False if other writers have won every time."""
    rng = random.Random()
    for number in range(COMMIT_ATTEMPTS_MAX):
        if attempt():
            return True
        time.sleep(backoff_s(number, 0.02, 2.0, rng))
    return False


def as_stored(schema: pa.Schema, table: Table, target: Target) -> pa.Schema:
    """``schema`` with the table's types and field ids for the columns that are written.

    Raises :class:`~laminar.errors.OutputError` if the columns do not fit the table.
    """
    from laminar.io.commit.table_schema import fit
    from laminar.io.schema import without

    name = str(target.writing.table)
    written = set(target.columns or schema.names)
    for column in target.writing.derived:
        if column.function.startswith(ICEBERG):
            written.discard(column.name)
            if column.source not in written:
                raise OutputError(
                    f"{name} is partitioned by {column.source!r}: add it to {spell('--select')}"
                )
    with table_errors(target.writing):
        wanted = table.schema_for(without(schema, set(schema.names) - written))
    return fit(schema, written, wanted, name)
