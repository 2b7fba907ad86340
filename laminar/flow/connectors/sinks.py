"""Sinks of a stream: two-phase commit of what is written between two checkpoints."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol, runtime_checkable

import pyarrow as pa

from laminar.state.snapshot import Json


class Transaction(Protocol):
    """What one worker writes between two checkpoints. Nobody sees it before it is committed."""

    def write(self, batch: pa.RecordBatch) -> None:
        """Take rows. Runs in a thread."""

    def prepare(self) -> Json:
        """Make everything durable, and return what :meth:`Sink.commit` needs; None for nothing.

        From now on the rows can be committed by any process, also after this one has died.
        At the job's last checkpoint an optional method ``finish`` is called instead.
        """


@runtime_checkable
class Sink(Protocol):
    """Where a job writes to. Travels to the workers by pickling; its methods run in threads."""

    @property
    def kind(self) -> str:
        """What it is, in a word or two; the same in the next run."""

    def planned(self, *, resuming: bool) -> Sink:
        """Look at the output once, before the first worker starts; returns what workers get.

        Raises :class:`~laminar.errors.OutputError` when it cannot be written, or when
        something is there already and the job is not ``resuming``.
        """

    def begin(self, epoch: int, name: str) -> Transaction:
        """Begin a transaction. No other one, of any job, has this ``name``, failed or not."""

    def commit(self, prepared: Sequence[Json]) -> None:
        """Publish transactions, idempotently: a recovery repeats commits, even concurrently.

        All commits of a checkpoint return, on every worker, before any of the next one starts.
        """

    def abandon(self, epoch: int, prepared: Sequence[Json]) -> None:
        """Remove what transactions begun before ``epoch`` have left, but for those ``prepared``.

        These are yet to be committed; nobody commits the others any more. A worker of each epoch
        calls this when it begins.
        """
