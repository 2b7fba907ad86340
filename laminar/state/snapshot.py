"""Snapshots: what a checkpoint holds, of one node and of the whole job.

Invariant: everything a snapshot refers to is durable before the snapshot is told to anybody.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Protocol, TypeAlias

from laminar.formats import check_version
from laminar.storage.store import Store

Json: TypeAlias = Any
"""What JSON can hold."""

CHUNK_FORMAT: Final = 1
"""The format version of the chunks that this release writes."""


@dataclass(frozen=True, slots=True)
class ChunkRef:
    """A part of a stored object that holds rows of an operator's state."""

    name: str
    bytes: int
    checksum: int
    """As :func:`laminar.storage.store.checksum` has it."""
    rows: int
    start: int = 0
    """Where it begins in the object."""
    lowest: int = 0
    """The first 16 bits of the hash that places its rows are from here"""
    highest: int = 0xFFFF
    """to here."""
    removed: bool = False
    """Whether these rows, of which there are only the keys, are there no more."""
    version: int = 1
    """The chunk's format version. References written before chunks were versioned mean 1."""

    def check_version(self) -> None:
        """Raise :class:`~laminar.errors.NewerFormatError` if this release cannot read the chunk."""
        check_version("state chunk", self.name, self.version, CHUNK_FORMAT)


@dataclass(frozen=True, slots=True)
class NodeSnapshot:
    """What one node contributes to a checkpoint."""

    positions: Mapping[str, Json] = field(default_factory=dict)
    """How far each split was read, by its name; ``None`` forgets a split."""
    state: Mapping[str, Sequence[ChunkRef]] = field(default_factory=dict)
    """The chunks of each operator, in order: later ones override earlier ones."""
    transactions: Mapping[str, Sequence[Json]] = field(default_factory=dict)
    """By sink: what is to be committed once the checkpoint is decided, or was not for certain."""


StateParts: TypeAlias = Sequence[tuple[Sequence[ChunkRef], Sequence[int], int]]
"""Lists of chunks, each with the only vnodes for which it counts, and how many vnodes there are."""


class AssignedParts(tuple[tuple[Sequence[ChunkRef], Sequence[int], int], ...]):  # noqa: SLOT001
    """``StateParts`` of a running job, which clears their holder when the node leaves the job."""

    held_by: Callable[[Capturable], None]


class Captured(Protocol):
    """The state of an operator at a barrier, which changes no more."""

    def write(self, store: Store, prefix: str, /) -> Sequence[ChunkRef]:
        """Store what is not stored yet, and refer to all. Called in a thread.

        Names of new objects begin with ``prefix``. Add no ``/``: that folder would stay for ever.
        """


class Capturable(Protocol):
    """The state of an operator."""

    def capture(self) -> Captured:
        """Take hold of the state as it is now, in a time that does not grow with it."""
