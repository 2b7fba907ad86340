"""The pure core of an etcd watch: the delivered state and the revision to resume from.

Invariant: each key's delivered value is its state at some revision between :attr:`revision` and the
latest, and every change after :attr:`revision` is either still to come from the watch or already
reflected. So a watch that starts at :attr:`revision` + 1 leaves no gap, and duplicates are
harmless.

Local writes are delivered as soon as etcd acknowledges them, ahead of the watch, so that a node
reads its own writes. Watch events for such a key are ignored until the watch catches up.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeAlias

from laminar.cluster.etcd.layout import Cell
from laminar.cluster.etcd.messages import Change, WatchResponse
from laminar.model import NodeId

Notify: TypeAlias = Callable[[NodeId, str, str | None], None]
"""Callback with a node, a key and its new value; ``None`` after a deletion."""


class EtcdView:
    """Tracks one store; memory is bounded by the number of its keys."""

    def __init__(self, notify: Notify) -> None:
        self._notify = notify
        self._known: set[Cell] = set()
        self._ahead: dict[Cell, int] = {}
        """Revisions of the local changes that the watch has not reached yet."""
        self._store = 0
        self._notified = 0
        self._floor = 0
        self._lost = True

    @property
    def revision(self) -> int | None:
        """The revision up to which all changes are delivered; ``None`` if a full read is needed."""
        return None if self._lost else self._notified

    @property
    def _newest(self) -> int:
        """The highest revision that the store is known to have reached."""
        return max([self._notified, *self._ahead.values()])

    def begin(self) -> None:
        """Record the start of a full read."""
        self._floor = self._newest

    def read(self, store: int, revision: int, changes: Sequence[Change]) -> None:
        """Apply a full read of ``store`` at ``revision``, started after :meth:`begin`."""
        if store != self._store or revision < self._floor:
            # A replaced or rolled-back store has lost the writes that it acknowledged.
            self._ahead.clear()
        self._store = store
        there = {change.cell for change in changes}
        gone = [Change(cell, None, revision) for cell in self._known - there]
        for change in (*gone, *changes):
            self._learn(change, revision)
        self._lost = False
        self._advance_to(revision)

    def own(self, store: int, change: Change) -> None:
        """Apply a local change that etcd acknowledged."""
        if store != self._store:
            if not self._lost:
                return  # The watch will detect the new store and trigger a full read.
            self._ahead.clear()
            self._store, self._notified = store, 0
        if change.revision > self._notified:
            self._learn(change, change.revision)
            self._ahead[change.cell] = change.revision

    def watched(self, response: WatchResponse) -> None:
        """Apply a watch response; :attr:`revision` becomes ``None`` if the watch cannot resume."""
        if response.ended or response.store != self._store:
            self._lost = True
        elif response.created:
            # After a rollback, the watch would stay silent until the store reaches that revision.
            self._lost = response.revision < self._newest
        else:
            for change in response.changes:
                self._learn(change, change.revision)
            if not response.partial:
                self._advance_to(max(self._notified, response.revision))

    def lose(self) -> None:
        """Invalidate the delivered state, which forces a full read."""
        self._lost = True

    def _learn(self, change: Change, revision: int) -> None:
        if revision < self._ahead.get(change.cell, 0):
            return
        if change.value is None:
            self._known.discard(change.cell)
        else:
            self._known.add(change.cell)
        self._notify(*change.cell, change.value)

    def _advance_to(self, revision: int) -> None:
        self._notified = revision
        for cell in [cell for cell, ahead in self._ahead.items() if ahead <= revision]:
            del self._ahead[cell]
