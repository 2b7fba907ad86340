"""Accounting of lost workers: the cause of each loss and the cost of recovery."""

from __future__ import annotations

from collections.abc import Sequence

from laminar.batch.summary import WorkerProgress
from laminar.errors import NAMED_MAX, WorkerError
from laminar.io.read.plan import Split
from laminar.support.units import plural


class Losses:
    """The worker losses of one run."""

    def __init__(self) -> None:
        self.messages: list[str] = []
        """One message per lost worker, straggler or failing link."""
        self.warnings: list[str] = []
        """The first reports of failing links, for the summary."""
        self.count = 0
        self.progress: list[WorkerProgress] = []
        """The last reports of the lost workers."""
        self.rows_again = 0
        """Rows in splits that were read more than once; 0 for files without a row count."""
        self.bytes_again = 0
        """On-disk size of those splits."""
        self._read: set[int] = set()
        self._splits_again = 0
        self._how = ""

    def add(self, how: str, progress: WorkerProgress | None) -> None:
        """Record the loss of a worker."""
        self.count += 1
        self._how = how
        if progress is not None:
            self.progress.append(progress)

    def warn(self, text: str) -> None:
        """Record a failing link."""
        self.messages.append(text)
        if len(self.warnings) < NAMED_MAX and text not in self.warnings:
            self.warnings.append(text)

    def replaced(self, again: int) -> None:
        """Record that a replacement starts and ``again`` splits are read again."""
        what = f"{again} {'split is' if again == 1 else 'splits are'} read again"
        self.messages.append(f"{self._how}; starting a replacement, {what}")

    def reads(self, number: int, splits: Sequence[Split]) -> None:
        """Record a read of ``splits``, the scheduler's unit ``number``, and count any reread."""
        if number in self._read:
            self._splits_again += len(splits)
            self.rows_again += sum(split.rows or 0 for split in splits)
            self.bytes_again += sum(split.size_bytes for split in splits)
        self._read.add(number)

    def too_many_losses(self, splits: Sequence[Split] = ()) -> WorkerError:
        """The error that ends the run after too many losses; ``splits`` crash every reader."""
        if not splits:
            return WorkerError(f"{self._how}; this worker has failed repeatedly")
        first, last = splits[0], splits[-1]
        what = f"{first.source} (pieces {first.pieces[0]} to {first.pieces[-1]})"
        if len(splits) > 1:
            what = f"one of {len(splits)} files, {first.source} to {last.source}"
        return WorkerError(
            f"{self._how}; every worker fails while reading {what}: exclude it, or add memory"
        )

    def notes(self) -> tuple[str, ...]:
        """A note on the cost of recovery, if a worker was lost."""
        if not self.count:
            return ()
        workers = "a worker was" if self.count == 1 else f"{self.count} workers were"
        if not self._splits_again:
            return (f"{workers} lost and replaced; nothing was read again",)
        splits = plural(self._splits_again, "split")
        rows = f" ({self.rows_again:,} rows)" if self.rows_again else ""
        return (f"{workers} lost and replaced; recovery reread {splits}{rows}",)
