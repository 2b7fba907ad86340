"""Participant: a node's part of the checkpoints of one epoch.

Pure. Invariant: a part is whole when the barrier was sent on every exchange that this node sends
on, has come out of every one that it receives from, and all that was to be saved at it is stored;
and when that is so of all checkpoints before.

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
    """What a sink is to commit once ``checkpoint`` is decided."""

    sink: str
    data: Json
    checkpoint: CheckpointId
    """0 when it was decided in an epoch before."""


class Participant:
    """What was done for each checkpoint."""

    def __init__(self, transactions: Mapping[str, Sequence[Json]]) -> None:
        """``transactions`` are those that may not have been committed in the epoch before."""
        self._marks: dict[str, CheckpointId] = {}
        """The newest checkpoint of each thing to do: those up to it are done."""
        self._positions: dict[CheckpointId, dict[str, Json]] = defaultdict(dict)
        self._state: dict[CheckpointId, dict[str, Sequence[ChunkRef]]] = defaultdict(dict)
        self._unfinished: Counter[CheckpointId] = Counter()
        """How much is being stored for each."""
        self._transactions = [
            Transaction(sink, data, NONE) for sink, left in transactions.items() for data in left
        ]
        """All that are not known to be committed, in order."""

    # -- what is to be done --------------------------------------------------------------------

    def expect(self, what: str) -> None:
        """No part is whole before ``what`` is done, as :meth:`mark` tells."""
        self._marks[what] = NONE

    def mark(self, what: str, checkpoint: CheckpointId) -> None:
        """``what`` is done for ``checkpoint`` and all before."""
        self._marks[what] = max(self._marks[what], checkpoint)

    def read(self, checkpoint: CheckpointId, positions: Mapping[str, Json]) -> None:
        """The barrier of ``checkpoint`` follows the rows up to ``positions``."""
        self._positions[checkpoint] |= positions

    def begin(self, checkpoint: CheckpointId) -> None:
        """Something is being stored for ``checkpoint``, until :meth:`end`."""
        self._unfinished[checkpoint] += 1

    def end(self, checkpoint: CheckpointId) -> None:
        """It is stored."""
        self._unfinished[checkpoint] -= 1

    def save(self, checkpoint: CheckpointId, operator: str, chunks: Sequence[ChunkRef]) -> None:
        """``chunks`` are the state of ``operator``."""
        self._state[checkpoint][operator] = tuple(chunks)

    def prepare(self, transaction: Transaction) -> None:
        """``transaction`` is ready to be committed."""
        self._transactions.append(transaction)

    # -- what comes of it ----------------------------------------------------------------------

    def whole(self, begun: Iterable[CheckpointId]) -> dict[CheckpointId, NodeSnapshot]:
        """This node's part of those checkpoints for which it has done everything."""
        done = min(self._marks.values(), default=NONE)
        parts = {}
        for checkpoint in sorted(begun):
            if checkpoint > done or self._unfinished[checkpoint]:
                break
            if any(each.checkpoint < checkpoint for each in self._transactions):
                break
            transactions: dict[str, list[Json]] = {}
            for each in self.due(checkpoint):
                transactions.setdefault(each.sink, []).append(each.data)
            parts[checkpoint] = NodeSnapshot(
                dict(self._positions[checkpoint]), dict(self._state[checkpoint]), dict(transactions)
            )
        return parts

    def due(self, committed: CheckpointId) -> list[Transaction]:
        """Those that can be committed when ``committed`` is decided."""
        return [each for each in self._transactions if each.checkpoint <= committed]

    def committed(self, transactions: Collection[Transaction]) -> None:
        """``transactions`` are committed."""
        self._transactions = [each for each in self._transactions if each not in transactions]

    def forget(self, committed: CheckpointId) -> None:
        """Nobody asks for checkpoints up to ``committed`` any more."""
        for kept in (self._positions, self._state, self._unfinished):
            for checkpoint in [each for each in kept if each <= committed]:
                del kept[checkpoint]

    @property
    def settled(self) -> bool:
        """Whether nothing is being stored, and nothing waits to be committed."""
        return not self._transactions and not any(self._unfinished.values())
