"""Sinks of a stream: two-phase commit of what is written between two checkpoints."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol, runtime_checkable

import pyarrow as pa

from laminar.errors import ConfigError
from laminar.state.snapshot import Json


class Transaction(Protocol):
    """One worker's output between two checkpoints, invisible until it is committed."""

    def write(self, batch: pa.RecordBatch) -> None:
        """Add rows to the transaction. Runs in a thread."""

    def prepare(self) -> Json:
        """Make everything durable, and return what :meth:`Sink.commit` needs; None for nothing.

        From now on the rows can be committed by any process, also after this one has died.
        At the job's last checkpoint an optional method ``finish`` is called instead.
        """


@runtime_checkable
class Sink(Protocol):
    """A transactional output. It is pickled for the workers, and its methods run in threads."""

    @property
    def kind(self) -> str:
        """A short name for the sink type, which must not change between runs."""

    def planned(self, *, resuming: bool) -> Sink:
        """Inspect the output once, before workers start, and return the sink that they use.

        Raises :class:`~laminar.errors.OutputError` if the output is not writable, or is not empty
        and the job is not ``resuming``.
        """

    def begin(self, epoch: int, name: str) -> Transaction:
        """Begin a transaction. ``name`` is unique across all jobs and attempts."""

    def commit(self, prepared: Sequence[Json]) -> None:
        """Publish transactions, idempotently: a recovery repeats commits, even concurrently.

        All commits of a checkpoint return, on every worker, before any of the next one starts.
        """

    def abandon(self, epoch: int, prepared: Sequence[Json]) -> None:
        """Clean up the transactions begun before ``epoch``, except those in ``prepared``.

        Only those will still be committed. One worker calls this at the start of each epoch.
        """


def check_sink(sink: object, argument: str) -> None:
    """Raise :class:`~laminar.errors.ConfigError` unless the ``argument`` is a sink."""
    if not isinstance(sink, Sink):
        raise ConfigError(
            f"{argument}: {type(sink).__name__} is not a sink: pass flow.parquet(…), or an object "
            "with kind, planned, begin, commit and abandon, as help(flow.Sink) describes them"
        )
