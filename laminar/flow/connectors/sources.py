"""Stream sources: inputs that can be replayed from any position."""

from __future__ import annotations

import dis
import inspect
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol, TypeAlias, cast, runtime_checkable

import pyarrow as pa

from laminar.arrow.codec import ArrowData, single_batch
from laminar.config.arguments import checks_arguments
from laminar.errors import ConfigError
from laminar.partition.gather import filter_rows
from laminar.state.snapshot import Json
from laminar.support.redaction import redacted_repr

Item: TypeAlias = tuple[str, Json, pa.RecordBatch]
"""A split, its position after the rows, and the rows.

A batch without rows only advances the position.
"""

DEAD_LETTER: Final = "__dead_letter__"
"""A struct column in the batches of a source with a ``dead_letters`` sink; null in decoded rows."""

START_OVER: Final = "start over with another job name or store, and an empty output"
"""The remedy in every message about a job that cannot resume."""


class Backlog(NamedTuple):
    """An :data:`Item` after which its split may have more rows waiting.

    Until a plain item follows, the split does not become idle while other splits are read.
    """

    split: str
    position: Json
    batch: pa.RecordBatch


class FolderItem(Backlog):
    """An item of a file source, which also says how far the watermark may advance."""

    unread_from: int
    """No unread row of the listing is earlier than this; the end of time if there is none."""
    listed_us: int
    """After the last row of a listing: the wall-clock time at which that listing began."""

    @classmethod
    def of(cls, item: Item, unread_from: int, *, listed_us: int = 0) -> FolderItem:
        """``item`` with these attributes."""
        made = cls(*item)
        made.unread_from, made.listed_us = unread_from, listed_us
        return made


@runtime_checkable
class Source(Protocol):
    """A replayable input, divided into splits that are each read by one worker.

    Reading from the same position must give the same rows in the same order; batch boundaries may
    differ. Sources are pickled for the workers.
    """

    @property
    def kind(self) -> str:
        """A short name for the source type, which must not change between runs."""

    @property
    def ordered(self) -> bool:
        """Whether a worker reads its splits sequentially, in time order.

        Otherwise the watermark is the minimum over the splits. If a step depends on the order of
        rows, one worker reads all splits of an ordered source.
        """

    def planned(self) -> tuple[Source, Json]:
        """Inspect the input once, before workers start.

        Returns the source that workers use, and a fingerprint that must match when the job resumes.
        Raises :class:`~laminar.errors.InputError` if there is nothing to read.
        """

    def splits(self) -> Sequence[str]:
        """The names of all splits."""

    def read(self, positions: Mapping[str, Json]) -> Iterator[Item | None]:
        """Yield the rows of these splits after their positions; None is the beginning.

        Runs in a thread. Yields None when there is nothing to read now but may be later; a run
        with ``available_now`` stops there.
        """


@runtime_checkable
class GrowingSource(Protocol):
    """Optional for a :class:`Source` whose ``read`` yields splits that appeared after planning."""

    def parent(self, split: str) -> str:
        """The planned split whose worker also reads ``split``."""

    def describe(self, split: str) -> str:
        """The split as it is named in messages."""


@runtime_checkable
class ResumableSource(Protocol):
    """Optional for a :class:`Source` whose input may change between runs."""

    def resumed(self, facts: Json) -> Source:
        """Continue the job whose first run planned ``facts``; replaces the check for equality.

        Raises :class:`~laminar.errors.InputError` when the input is incompatible.
        """


@runtime_checkable
class AcknowledgingSource(Protocol):
    """Optional for a :class:`Source` that reports its progress to the system it reads."""

    def checkpointed(self, positions: Mapping[str, Json]) -> None:
        """``positions`` are durable. Runs in a thread of the supervisor, for some checkpoints."""


class FixedSource:
    """Marks a source whose input must not change between runs, so that its end is final.

    Like a :class:`WatchedSource`, it bounds the event times of its unread rows.
    """

    __slots__ = ()


class WatchedSource:
    """Marks a source that yields a :class:`FolderItem` when it is given :class:`EventTimes`."""

    __slots__ = ()


class EventTimes(NamedTuple):
    """How a job finds the event time in the rows of a source."""

    columns: tuple[str, ...]
    """The source's columns that hold it; empty if a function may compute or change it."""
    earliest: Callable[[pa.RecordBatch], int]
    """The earliest event time of a batch, in microseconds."""


def decoded_rows(batch: pa.RecordBatch) -> pa.RecordBatch:
    """The rows that are not dead letters, without the column :data:`DEAD_LETTER`."""
    dead, rows = batch[DEAD_LETTER], batch.drop_columns([DEAD_LETTER])
    return rows if dead.null_count == len(dead) else filter_rows(rows, dead.is_null())


def dead_letter_rows(batch: pa.RecordBatch) -> pa.RecordBatch:
    """The dead letters, with the fields of :data:`DEAD_LETTER` as columns."""
    letters = cast("pa.StructArray", batch[DEAD_LETTER].drop_null())
    return pa.RecordBatch.from_struct_array(letters)


@redacted_repr
@dataclass(frozen=True, slots=True)
class Batches:
    """The batches that a function yields, in one or more splits."""

    function: Callable[..., Iterator[ArrowData]]
    split_count: int = 1
    kind: str = "batches"
    ordered: bool = False

    def planned(self) -> tuple[Source, Json]:
        _check_uses_start(self.function)
        return self, self.split_count

    def splits(self) -> Sequence[str]:
        return [str(split) for split in range(self.split_count)]

    def read(self, positions: Mapping[str, Json]) -> Iterator[Item | None]:
        """See :class:`Source`. Takes a batch of each split in turn."""
        unfinished = {split: self._open(split, start or 0) for split, start in positions.items()}
        while unfinished:
            for split, items in list(unfinished.items()):
                item = next(items, None)
                if item is None:
                    del unfinished[split]
                else:
                    yield item

    def _open(self, split: str, start: int) -> Iterator[Item]:
        arguments = (start,) if self.split_count == 1 else (start, int(split))
        made = self.function(*arguments)
        for number, data in enumerate(made, start + 1):
            yield split, number, single_batch(data)  # one batch per position


def _check_uses_start(function: object) -> None:
    """Reject a function that ignores its start position; a recovery would duplicate rows.

    This inspects the bytecode, because a trial call could block or consume a queue.
    """
    if not inspect.isfunction(function) or not function.__code__.co_argcount:
        return
    start = function.__code__.co_varnames[0]
    operands: list[object] = []
    for instruction in dis.get_instructions(function):
        value = instruction.argval
        operands += value if isinstance(value, tuple) else [value]
    if start not in operands:
        raise ConfigError(
            f"{function.__name__} does not use `{start}`, so it cannot be replayed after a "
            "failure: yield the batches from that batch number on"
        )


@checks_arguments(
    function="other data cannot be replayed after a failure. Pass a function that takes a batch "
    "number and yields the batches from that number on"
)
def batches(function: Callable[..., Iterator[ArrowData]], *, splits: int = 1) -> Source:
    """Read what ``function(start)`` yields: the batches from number ``start`` on.

    The function must be deterministic, because recovery calls it again with another ``start``. With
    ``splits``, the workers call ``function(start, split)`` for each split in ``range(splits)``.
    """
    if splits < 1:
        raise ConfigError(f"splits must be 1 or more, got {splits}")
    return Batches(function, splits)
