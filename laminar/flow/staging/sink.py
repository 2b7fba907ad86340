"""The base of the sinks that one committer applies rows to."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple, NoReturn, Self

import pyarrow as pa

from laminar.errors import ConfigError, OutputError
from laminar.flow.staging.changes import ChangeColumns


class Commit(NamedTuple):
    """One or more completed checkpoints, which a target must take atomically."""

    id: int
    previous: frozenset[int]
    """What the target may have recorded for ``writer`` before this commit."""
    writer: str
    """Unique to the sink and its job, and the same in all runs."""
    epoch: int
    chunks: Callable[[], Iterator[pa.RecordBatch]]
    """Reads the rows, with the changes of each key in order. Every call gives the same batches."""

    def is_due(self, recorded: int, target: object) -> bool:
        """False if ``target`` has this commit. Call it in the transaction that adds the commit."""
        if recorded != self.id and recorded not in self.previous:
            raise OutputError(
                f"{target} has the job's commit {recorded} instead of {max(self.previous)}: it was "
                "replaced or restored, or another copy of the job writes to it. Run the job again "
                "to see the remedies"
            )
        return recorded != self.id


def writer_name(identity: str) -> str:
    """See :attr:`Commit.writer`."""
    return f"laminar.{identity}"


@dataclass(frozen=True, kw_only=True)
class StagedSink(ABC):
    """A :class:`~laminar.flow.Sink` whose transactions the runtime makes. Methods block."""

    kind: str
    changes: ChangeColumns | None = None
    """Set if the rows are changes of keys."""
    rejected: str | None = field(default=None, repr=False)
    """The folder for the rows that the target rejects."""

    def with_version(self, column: str) -> Self:
        """This sink, if it has a key, as with ``version=column``."""
        return replace(self, changes=self.changes and replace(self.changes, version=column))

    @abstractmethod
    def planned(self, *, resuming: bool) -> StagedSink:
        """See :class:`~laminar.flow.Sink`."""

    @abstractmethod
    def accept(self, schema: pa.Schema, earlier: Sequence[pa.Schema]) -> None:
        """Prepare the target for such rows, or raise before they can enter a checkpoint.

        ``earlier`` are the latest other schemas of this worker's rows in this epoch.
        """

    @abstractmethod
    def apply(self, commit: Commit) -> int:
        """Apply the rows, and return how many the target has taken in this call.

        After a failure, or in a stale committer, a commit is repeated.
        """

    def begin(self, *_: object) -> NoReturn:
        """Only a wrapper calls this method, and no committer would apply its rows."""
        raise ConfigError(f"the {self.kind} sink cannot be wrapped: pass it to write() itself")

    commit = abandon = begin
