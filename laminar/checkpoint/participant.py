"""Participant: a node's part of the checkpoints of one epoch.

Pure. Invariant: a node's part of a checkpoint is complete when the barrier has been sent on every
outgoing exchange and received from every incoming one, all snapshots taken at the barrier are
stored, and the same holds for all earlier checkpoints.

Commit order: a part is withheld while this node has an uncommitted transaction of an earlier
checkpoint. A decision needs every part, so all commits of checkpoint N precede the decision of
N + 1, and a record holds the transactions of one checkpoint only.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from laminar.model import CheckpointId
from laminar.state.snapshot import ChunkRef, Json, NodeSnapshot

NONE: Final = CheckpointId(0)


@dataclass(frozen=True, slots=True, eq=False)
class Transaction:
    """A prepared sink transaction, to commit once ``checkpoint`` is committed."""

    sink: str
    data: Json
    checkpoint: CheckpointId
    """0 if the checkpoint was committed in an earlier epoch."""


class Participant:
    """Tracks this node's progress on each checkpoint."""

    def __init__(self, transactions: Mapping[str, Sequence[Json]]) -> None:
        """``transactions`` are the possibly uncommitted ones of the previous epoch."""
        self._marks: dict[str, CheckpointId] = {}
        """The newest checkpoint for which each required step is complete."""
        self._positions: dict[CheckpointId, dict[str, Json]] = defaultdict(dict)
        self._state: dict[CheckpointId, dict[str, Sequence[ChunkRef]]] = defaultdict(dict)
        self._unfinished: Counter[CheckpointId] = Counter()
        """The number of writes in progress for each checkpoint."""
        self._transactions = [
            Transaction(sink, data, NONE) for sink, left in transactions.items() for data in left
        ]
        """The transactions not known to be committed, in order."""

    # -- progress ------------------------------------------------------------------------------

    def expect(self, what: str) -> None:
        """Require the step ``what`` for every checkpoint; :meth:`mark` completes it."""
        self._marks[what] = NONE

    def mark(self, what: str, checkpoint: CheckpointId) -> None:
        """Mark ``what`` as done for ``checkpoint`` and all earlier ones."""
        self._marks[what] = max(self._marks[what], checkpoint)

    def read(self, checkpoint: CheckpointId, positions: Mapping[str, Json]) -> None:
        """The barrier of ``checkpoint`` follows the rows up to ``positions``."""
        self._positions[checkpoint] |= positions

    def begin(self, checkpoint: CheckpointId) -> None:
        """Register a write for ``checkpoint``, which is pending until :meth:`end`."""
        self._unfinished[checkpoint] += 1

    def end(self, checkpoint: CheckpointId) -> None:
        """Complete a write for ``checkpoint``."""
        self._unfinished[checkpoint] -= 1

    def save(self, checkpoint: CheckpointId, operator: str, chunks: Sequence[ChunkRef]) -> None:
        """``chunks`` are the state of ``operator``."""
        self._state[checkpoint][operator] = tuple(chunks)

    def prepare(self, transaction: Transaction) -> None:
        """``transaction`` is ready to be committed."""
        self._transactions.append(transaction)

    # -- results -------------------------------------------------------------------------------

    def whole(self, begun: Iterable[CheckpointId]) -> dict[CheckpointId, NodeSnapshot]:
        """This node's snapshot for each checkpoint in ``begun`` that it has completed."""
        done = min(self._marks.values(), default=NONE)
        parts = {}
        for checkpoint in sorted(begun):
            if checkpoint > done or self._unfinished[checkpoint]:
                break
            if any(transaction.checkpoint < checkpoint for transaction in self._transactions):
                break
            transactions: dict[str, list[Json]] = {}
            for transaction in self.due(checkpoint):
                transactions.setdefault(transaction.sink, []).append(transaction.data)
            parts[checkpoint] = NodeSnapshot(
                dict(self._positions[checkpoint]), dict(self._state[checkpoint]), dict(transactions)
            )
        return parts

    def due(self, committed: CheckpointId) -> list[Transaction]:
        """The transactions to commit once checkpoint ``committed`` is committed."""
        return [held for held in self._transactions if held.checkpoint <= committed]

    def committed(self, transactions: Collection[Transaction]) -> None:
        """``transactions`` are committed."""
        self._transactions = [held for held in self._transactions if held not in transactions]

    def forget(self, committed: CheckpointId) -> None:
        """Discard the tracking state of the checkpoints up to ``committed``."""
        for kept in (self._positions, self._state, self._unfinished):
            for checkpoint in [id_ for id_ in kept if id_ <= committed]:
                del kept[checkpoint]

    @property
    def settled(self) -> bool:
        """Whether no write or commit is pending."""
        return not self._transactions and not any(self._unfinished.values())
