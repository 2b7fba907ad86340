"""The interface between a job and its output location: a folder, or a prefix in a bucket.

The driver opens, publishes and cleans up the output through this module; workers write files
through :mod:`.part_files`. Cheap to import, like every module that the driver needs.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Protocol, Self

from laminar.io.commit.output_bucket import BucketOutput
from laminar.io.commit.output_folder import Staging
from laminar.io.commit.outputs import EarlierRuns
from laminar.io.commit.replacement import Removal
from laminar.io.naming import is_table_folder
from laminar.io.target import File, Target
from laminar.support.paths import absolute_path

if TYPE_CHECKING:
    from laminar.io.hive import Keys


class Output(Protocol):
    """An output whose files become visible on publish; leaving the block earlier deletes them.

    Files listed in a manifest are kept, so that another run can resume. All methods raise
    :class:`~laminar.errors.OutputError`.
    """

    run_id: str
    resumed: bool
    """Whether this run resumes the staged output of an earlier run."""
    removal: Removal | None
    """The rows of the partitions that :meth:`publish` has replaced in an existing output."""

    @property
    def place(self) -> Path | str:
        """Where workers write their files: a folder, or the URI of a bucket."""

    def check(self) -> None:
        """Check that the output can be created, as far as possible without writing."""

    def __enter__(self) -> Self:
        """Check that the output may be written, and remove the leftovers of killed runs."""

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        """Clean up."""

    def save(self, manifest: bytes) -> None:
        """Replace the saved manifest."""

    def saved(self) -> bytes:
        """The manifest of the run that is resumed."""

    def delete_begun(self, partitions: Container[int], finished: Container[str]) -> None:
        """Delete the files of ``partitions`` that are not ``finished``; they cannot be resumed."""

    def publish(
        self,
        files: Collection[File],
        partition: Keys = (),
        check_append: Callable[[], None] | None = None,
    ) -> tuple[str, ...]:
        """Publish these files, replacing any earlier output; returns notes on its leftovers.

        ``partition`` is the one that a job into a folder replaces, if the job names it.
        ``check_append`` is called if another run has added files there since this one began.
        """

    def add(self, files: Collection[File], record: bytes) -> EarlierRuns:
        """Store a pending record, and put files for a table beside those of earlier runs.

        No run can resume from them afterwards; see :mod:`.table_commit`.
        """

    def check_owner(self) -> None:
        """Raise if another run has taken over."""

    def delete(self, names: Iterable[str]) -> None:
        """Delete files that :meth:`add` has put in the output."""


def _belongs_to_table(target: Target) -> bool:
    """Whether the folder accepts the table's files without its marker, which a vacuum deletes."""
    table_format, _, place = str(target.writing.table).partition(":")
    if table_format == "delta":  # the table has checked that it contains the folder
        return absolute_path(target.out) != absolute_path(place)
    return table_format == "iceberg" and is_table_folder(target.out)


def open_output(target: Target, run_id: str) -> Output:
    """Open the output that ``target`` describes."""
    writing = target.writing
    options = {
        "overwrite": target.overwrite,
        "belongs_to_table": _belongs_to_table(target),
        "resume": target.resume,
        "is_shuffle": target.is_shuffle,
        "for_table": writing.table is not None,
        "append": writing.append,
        "replace_partitions": writing.replace_partitions and writing.table is None,
    }
    if isinstance(target.out, Path):
        return Staging(target.out, run_id, **options)
    return BucketOutput(target.out, run_id, **options)
