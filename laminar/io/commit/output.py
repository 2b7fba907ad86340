"""The seam between a job and the place of its output: a folder, or a prefix in a bucket.

The job's process begins, publishes and cleans up, which is here; workers write files, which is in
:mod:`.part_files`. (Light to import, like all that the job's process needs.)
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from pathlib import Path
from types import TracebackType
from typing import Protocol, Self

from laminar.io.commit.output_bucket import BucketOutput
from laminar.io.commit.output_folder import Staging
from laminar.io.target import File, Target


class Output(Protocol):
    """What is written shows when it is published; leaving the block before removes it.

    But what a manifest names stays, for another run to resume. All methods raise
    :class:`~laminar.errors.OutputError`.
    """

    resumed: bool
    """Whether it goes on with what an earlier run has left."""

    @property
    def place(self) -> Path | str:
        """Where workers write their files: a folder, or the URI of a bucket."""

    def check(self) -> None:
        """Whether an output may be made there, as far as that can be told without writing."""

    def __enter__(self) -> Self:
        """Check that the output may be written, and remove what killed runs have left."""

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Clean up."""

    def save(self, manifest: bytes) -> None:
        """Have this manifest instead of the last one."""

    def saved(self) -> bytes:
        """The manifest of the run that is resumed."""

    def delete_begun(self, partitions: Container[int], finished: Container[str]) -> None:
        """Delete files of ``partitions`` that are not ``finished``: nobody goes on with them."""

    def publish(self, files: Iterable[File]) -> tuple[str, ...]:
        """Show these files in place of an earlier output; returns notes on what stays of that."""


def open_output(target: Target, run_id: str) -> Output:
    """The output that a job asks for."""
    if isinstance(target.out, Path):
        options = {
            "overwrite": target.overwrite,
            "resume": target.resume,
            "append": target.writing.append,
        }
        return Staging(target.out, run_id, **options)
    return BucketOutput(target.out, overwrite=target.overwrite, resume=target.resume)
