"""Snapshots: what a checkpoint holds, of one node and of the whole job.

Invariant: everything a snapshot refers to is durable before the snapshot is reported.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Protocol, TypeAlias

from laminar.storage.store import Store
from laminar.support.format_versions import check_version

Json: TypeAlias = Any
"""A JSON-serializable value."""

CHUNK_FORMAT: Final = 1
"""The format version of the chunks that this release writes."""


@dataclass(frozen=True, slots=True)
class ChunkRef:
    """A part of a stored object that holds rows of an operator's state."""

    name: str
    bytes: int
    checksum: int
    """Computed by :func:`laminar.storage.store.checksum`."""
    rows: int
    start: int = 0
    """The byte offset in the object."""
    lowest: int = 0
    """The minimum of the top 16 bits of its rows' partitioning hashes."""
    highest: int = 0xFFFF
    """The maximum of the top 16 bits of the rows' partitioning hashes."""
    removed: bool = False
    """Whether the rows are tombstones: the keys of deleted rows."""
    version: int = 1
    """The chunk's format version. References written before chunks were versioned mean 1."""

    def check_version(self) -> None:
        """Raise :class:`~laminar.errors.NewerFormatError` if this release cannot read the chunk."""
        check_version("state chunk", self.name, self.version, CHUNK_FORMAT)


@dataclass(frozen=True, slots=True)
class NodeSnapshot:
    """What one node contributes to a checkpoint."""

    positions: Mapping[str, Json] = field(default_factory=dict)
    """The position of each split, by name; ``None`` removes a split."""
    state: Mapping[str, Sequence[ChunkRef]] = field(default_factory=dict)
    """The chunks of each operator, in order: later ones override earlier ones."""
    transactions: Mapping[str, Sequence[Json]] = field(default_factory=dict)
    """By sink: the prepared transactions, to commit once the checkpoint is complete."""


StateParts: TypeAlias = Sequence[tuple[Sequence[ChunkRef], Sequence[int], int]]
"""Lists of chunks, each with the vnodes to restore from it and the total number of vnodes."""


class AssignedParts(tuple[tuple[Sequence[ChunkRef], Sequence[int], int], ...]):  # noqa: SLOT001
    """``StateParts`` of a running job, which clears their holder when the node leaves the job."""

    held_by: Callable[[Capturable], None]


class Captured(Protocol):
    """An immutable snapshot of an operator's state at a barrier."""

    def write(self, store: Store, prefix: str, /) -> Sequence[ChunkRef]:
        """Write the missing chunks, and return references to all. Called in a thread.

        Names of new objects begin with ``prefix``. Add no ``/``: that folder is never deleted.
        """


class Capturable(Protocol):
    """The state of an operator."""

    def capture(self) -> Captured:
        """Take a snapshot, in a time that does not depend on the size of the state."""
