"""``MetadataState``: the state machine of the metadata store.

Pure and deterministic: only commands change it. The history of recent transactions serves watches,
and is not part of a snapshot.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections import deque
from collections.abc import Iterator, Mapping
from typing import Final

import msgspec

from laminar.consensus.entries import PersistentState
from laminar.consensus.record_format import RecordFormat
from laminar.metadata.commands import (
    COMMAND_FORMAT,
    Begin,
    Conflict,
    Done,
    Grant,
    Refused,
    Result,
    Transaction,
    decode_command,
)
from laminar.metadata.store import ABSENT, KEYS_MAX, Item, Update

SNAPSHOT_FORMAT: Final = RecordFormat("metadata snapshot", 1)

SESSIONS_MAX: Final = 16_384
"""Maximum sessions. The least recently used is evicted, and its client must open a new one."""

_ITEM_BYTES: Final = 64
"""Overhead counted per key, in addition to its name and value."""


class _Session(msgspec.Struct, array_like=True):
    answered: int = 0
    results: dict[int, Result] = {}
    """Results of the transactions after ``answered``."""


class _Snapshot(msgspec.Struct, frozen=True, array_like=True):
    """A snapshot. The first three are columns."""

    keys: list[str]
    values: list[bytes]
    revisions: list[int]
    revision: int
    last_id: int
    leases: dict[int, float]
    leased: dict[str, int]
    sessions: list[tuple[int, _Session]]


class MetadataState:
    """Keys, leases and sessions, with a transaction history of up to ``history_bytes_max``."""

    def __init__(self, history_bytes_max: int, sessions_max: int = SESSIONS_MAX) -> None:
        self._history_bytes_max, self._sessions_max = history_bytes_max, sessions_max
        self._restore(_Snapshot([], [], [], 0, 0, {}, {}, []))

    def _restore(self, saved: _Snapshot) -> None:
        self.revision = saved.revision
        """The revision of the last transaction that changed a key."""
        self.leases = saved.leases
        """The duration of each lease, in seconds."""
        self._last_id = saved.last_id
        self._sessions = dict(saved.sessions)
        """Least recently used first."""
        self._keys = saved.keys
        """Sorted."""
        self._items = {
            key: Item(value, revision)
            for key, value, revision in zip(saved.keys, saved.values, saved.revisions, strict=True)
        }
        self.bytes = sum(_size(key, item.value) for key, item in self._items.items())
        """The total size of all items."""
        self._lease_of = saved.leased
        self._keys_of: dict[int, dict[str, None]] = {}
        """By lease, in the order in which they were set."""
        for key, lease in saved.leased.items():
            self._keys_of.setdefault(lease, {})[key] = None
        self._history: deque[tuple[Update, int]] = deque()
        """The last transactions, each with its size."""
        self._history_bytes = 0
        self._forgotten = saved.revision
        """Transactions up to this one are not in the history."""

    def follow(self, state: bytes) -> None:
        """Load a later snapshot of another copy, and record the difference in the history."""
        items, history, revision = self._items, self._history, self.revision
        size, forgotten = self._history_bytes, self._forgotten
        self.load(state)
        if revision <= self.revision <= revision + 1:
            self._history, self._history_bytes, self._forgotten = history, size, forgotten
        if self.revision == revision + 1:
            changed: dict[str, Item | None] = dict.fromkeys(items.keys() - self._items.keys())
            changed |= {key: item for key, item in self._items.items() if items.get(key) != item}
            size = sum(_size(key, item.value if item else b"") for key, item in changed.items())
            self._remember(Update(self.revision, changed), size)

    def restart_at(self, revision: int) -> None:
        """Continue at ``revision`` after a recovery that may have lost transactions.

        Clients may still hold ids from the lost history, so new ids skip ahead as well. Sessions
        end because their results are incomplete. Leases stay, and expire unless they are renewed.
        """
        self.revision = self._forgotten = revision
        self._last_id = max(self._last_id, revision)
        self._sessions.clear()

    def _next_id(self) -> int:
        self._last_id += 1
        return self._last_id

    def __len__(self) -> int:
        return len(self._items)

    # -- as a state machine ---------------------------------------------------------------------

    def apply(self, command: bytes) -> Result:
        order = decode_command(command)
        if isinstance(order, Transaction):
            return self._once(order)
        if isinstance(order, Begin):
            if self.revision == 0:
                self.revision = self._forgotten = order.first_revision
            if len(self._sessions) >= self._sessions_max:
                del self._sessions[next(iter(self._sessions))]
            self._sessions[self._next_id()] = _Session()
            return Done(self._last_id)
        if isinstance(order, Grant):
            self.leases[self._next_id()] = order.duration_s
            return Done(self._last_id)
        for lease in order.leases:
            if self.leases.pop(lease, None) is not None:
                self._delete_all(self._keys_of.pop(lease, {}))
        return Done()

    def save(self) -> bytes:
        items = [self._items[key] for key in self._keys]
        return SNAPSHOT_FORMAT.encode(
            _Snapshot(
                self._keys,
                [item.value for item in items],
                [item.revision for item in items],
                self.revision,
                self._last_id,
                self.leases,
                self._lease_of,
                list(self._sessions.items()),
            )
        )

    def load(self, state: bytes) -> None:
        SNAPSHOT_FORMAT.check(state, "the metadata store")
        self._restore(msgspec.msgpack.decode(state, type=_Snapshot))

    # -- reading ----------------------------------------------------------------------------------

    def get(self, key: str) -> Item | None:
        """Return the item at ``key``, or ``None``."""
        return self._items.get(key)

    def items(self, prefix: str = "", after: str = "") -> Iterator[tuple[str, Item]]:
        """The items whose keys start with ``prefix`` and sort after ``after``, in order."""
        keys = self._keys
        start = max(bisect_left(keys, prefix), bisect_right(keys, after))
        for position in range(start, len(keys)):
            if not keys[position].startswith(prefix):
                break
            yield keys[position], self._items[keys[position]]

    def updates(self, prefix: str, after: int) -> list[Update] | None:
        """The transactions after revision ``after``, limited to keys that start with ``prefix``.

        Returns ``None`` if the history does not cover that revision.
        """
        if not self._forgotten <= after <= self.revision:
            return None
        updates = []
        for update, _ in reversed(self._history):
            if update.revision <= after:
                break
            items = {key: item for key, item in update.items.items() if key.startswith(prefix)}
            if items:
                updates.append(Update(update.revision, items))
        return updates[::-1]

    # -- changing ---------------------------------------------------------------------------------

    def _once(self, transaction: Transaction) -> Result:
        """Apply a new transaction, or return the cached result of a duplicate."""
        session = self._sessions.pop(transaction.session, None)
        if session is None:
            return Refused("session")
        self._sessions[transaction.session] = session
        if transaction.answered > session.answered:
            session.answered = transaction.answered
            for number in [number for number in session.results if number <= session.answered]:
                del session.results[number]
        if transaction.number <= session.answered:
            return Refused("late")
        result = session.results.get(transaction.number)
        if result is None:
            result = session.results[transaction.number] = self._commit(transaction)
        return result

    def _commit(self, transaction: Transaction) -> Result:
        for key, revision in transaction.when.items():
            item = self._items.get(key)
            found = ABSENT if item is None else item.revision
            if found != revision:
                return Conflict(key, found)
        if transaction.lease and transaction.lease not in self.leases:
            return Refused("lease")
        growth = 0
        for key, value in transaction.changes.items():
            item = self._items.get(key)
            growth += 0 if value is None else _size(key, value)
            growth -= 0 if item is None else _size(key, item.value)
        if growth > 0 and self.bytes + growth > transaction.bytes_max:
            return Refused("full")
        self._change(transaction.changes, transaction.lease)
        return Done(self.revision)

    def _delete_all(self, keys: Mapping[str, None]) -> None:
        """Delete ``keys`` in batches that each fit in a watch response."""
        names = list(keys)
        for start in range(0, len(names), KEYS_MAX):
            self._change(dict.fromkeys(names[start : start + KEYS_MAX]), 0)

    def _change(self, changes: Mapping[str, bytes | None], lease: int) -> None:
        items: dict[str, Item | None] = {}
        size = 0
        for key, value in changes.items():
            before = self._items.pop(key, None)
            if before is not None:
                self.bytes -= _size(key, before.value)
                self._keys_of.get(self._lease_of.pop(key, 0), {}).pop(key, None)
            if value is not None:
                items[key] = self._items[key] = Item(value, self.revision + 1)
                self.bytes += _size(key, value)
                if before is None:
                    insort(self._keys, key)
                if lease:
                    self._lease_of[key] = lease
                    self._keys_of.setdefault(lease, {})[key] = None
            elif before is not None:
                items[key] = None
                del self._keys[bisect_left(self._keys, key)]
            size += _size(key, value or b"")
        if items:
            self.revision += 1
            self._remember(Update(self.revision, items), size)

    def _remember(self, update: Update, size: int) -> None:
        self._history.append((update, size))
        self._history_bytes += size
        while self._history_bytes > self._history_bytes_max:
            forgotten, size = self._history.popleft()
            self._history_bytes -= size
            self._forgotten = forgotten.revision


def check_formats(saved: PersistentState, where: object) -> None:
    """Raise :class:`~laminar.errors.NewerFormatError` unless this release can apply the log."""
    if saved.snapshot.state:
        SNAPSHOT_FORMAT.check(saved.snapshot.state, where)
    for entry in saved.entries:
        if entry.command:
            COMMAND_FORMAT.check(entry.command, where)


def _size(key: str, value: bytes) -> int:
    return len(key) + len(value) + _ITEM_BYTES
