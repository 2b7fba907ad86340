"""The interface between a job and its output location: a folder, or a prefix in a bucket.

The driver opens, publishes and cleans up the output through this module; workers write files
through :mod:`.part_files`. Cheap to import, like every module that the driver needs.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from pathlib import Path
from types import TracebackType
from typing import Protocol, Self

from laminar.io.commit.output_bucket import BucketOutput
from laminar.io.commit.output_folder import Staging
from laminar.io.commit.replacement import Removal
from laminar.io.target import File, Target


class Output(Protocol):
    """An output whose files become visible on publish; leaving the block earlier deletes them.

    Files listed in a manifest are kept, so that another run can resume. All methods raise
    :class:`~laminar.errors.OutputError`.
    """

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

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Clean up."""

    def save(self, manifest: bytes) -> None:
        """Replace the saved manifest."""

    def saved(self) -> bytes:
        """The manifest of the run that is resumed."""

    def delete_begun(self, partitions: Container[int], finished: Container[str]) -> None:
        """Delete the files of ``partitions`` that are not ``finished``; they cannot be resumed."""

    def publish(self, files: Iterable[File]) -> tuple[str, ...]:
        """Publish these files, replacing any earlier output; returns notes on its leftovers."""


def open_output(target: Target, run_id: str) -> Output:
    """Open the output that ``target`` describes."""
    if isinstance(target.out, Path):
        options = {
            "overwrite": target.overwrite,
            "resume": target.resume,
            "is_shuffle": target.is_shuffle,
            "append": target.writing.append,
            "replace_partitions": target.writing.replace_partitions,
        }
        return Staging(target.out, run_id, **options)
    return BucketOutput(
        target.out, overwrite=target.overwrite, resume=target.resume, is_shuffle=target.is_shuffle
    )
