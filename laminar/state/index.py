"""Hash index of keyed state: from the 64-bit hash of a key to its slot, for whole batches at once.

Open addressing with triangular probing, at most half full. An entry is a ``uint64``: the upper half
of the hash, and the slot plus one; 0 is free. All keys of a batch are looked up in step, and each
round goes on with those that are not settled, of which there are soon few.

A hash is no identity: the caller says whether the key in a slot is really the one looked for.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from typing import Any, Final, TypeAlias

import numpy as np
import numpy.typing as npt

Hashes: TypeAlias = npt.NDArray[np.uint64]
Slots: TypeAlias = npt.NDArray[np.int64]
Same: TypeAlias = Callable[[Slots, Slots], npt.NDArray[np.bool_]]
"""Whether the keys at these rows of the batch are those in these slots."""

_HEAD: Final = np.uint64(0xFFFFFFFF_00000000)
_REMOVED: Final = np.uint64(0x00000000_FFFFFFFF)
_ONE: Final = np.uint64(1)
_LAST_SLOT: Final = _REMOVED - _ONE
_CAPACITY_MIN: Final = 1024
_BLOCK_KEYS: Final = 65_536  # what is computed for so many stays in the cache


class HashIndex:
    """Finds slots by the hashes of keys."""

    def __init__(self) -> None:
        self._table: Hashes = np.zeros(_CAPACITY_MIN, np.uint64)
        self._used = 0  # entries that are not free, removed ones included

    def find(self, hashes: Hashes, same: Same) -> Slots:
        """The slot of each key, or -1: ``int64[n]``."""
        slots = self._probe(hashes, None)
        found = np.flatnonzero(slots >= 0)
        wrong = found[~same(found, slots[found])]
        if len(wrong):  # half a hash in common: look closer at each entry on the way
            slots[wrong] = self._probe(
                hashes[wrong], lambda rows, candidates: same(wrong[rows], candidates)
            )
        return slots

    def _probe(self, hashes: Hashes, same: Same | None) -> Slots:
        """The first slot of each with the same upper half of the hash, and that is ``same``."""
        slots = np.full(len(hashes), -1, np.int64)
        rows, heads, places = np.arange(len(hashes)), hashes & _HEAD, self._places(hashes)
        for step in count(1):
            entries = self._table.take(places)
            candidates = (entries ^ heads) - _ONE  # of a free entry or another hash: too large
            hits = candidates < _LAST_SLOT
            if same is not None:
                hit = np.flatnonzero(hits)
                hits[hit] = same(rows[hit], candidates[hit].view(np.int64))
            slots[rows[hits]] = candidates[hits].view(np.int64)
            pending = np.flatnonzero(~hits & (entries != 0))
            if not len(pending):
                break
            rows, heads = rows[pending], heads[pending]
            places = (places[pending] + step) & (len(self._table) - 1)
        return slots

    def insert(self, hashes: Hashes, slots: Slots, same: Same) -> Slots:
        """Enter keys that are not there with the slots given; returns the slot that each has.

        That is another one where the same key comes more than once. There must be room, see
        :meth:`reserve`.
        """
        settled = slots.copy()
        rows, places = np.arange(len(hashes)), self._places(hashes)
        entries = (hashes & _HEAD) | (slots.view(np.uint64) + _ONE)
        steps = np.ones(len(hashes), np.int64)
        while len(rows):
            found = self._table.take(places)
            free = found == 0
            self._table[places[free]] = entries[free]
            # Of several that wrote to one place, the last has it. The others see it in a moment.
            done = free & (self._table.take(places) == entries)
            self._used += int(np.count_nonzero(done))
            candidates = (found ^ (entries & _HEAD)) - _ONE
            alike = np.flatnonzero(~free & (candidates < _LAST_SLOT))
            if len(alike):
                twins = alike[same(rows[alike], candidates[alike].view(np.int64))]
                settled[rows[twins]] = candidates[twins].view(np.int64)
                done[twins] = True
            pending = np.flatnonzero(~done)
            moves = ~free[pending]
            rows, entries, places = rows[pending], entries[pending], places[pending]
            steps = steps[pending]
            places = (places + steps * moves) & (len(self._table) - 1)
            steps += moves
        return settled

    def remove(self, hashes: Hashes, slots: Slots) -> None:
        """Take out the keys with these hashes and slots; all are there, and each comes once."""
        entries, places = (hashes & _HEAD) | (slots.view(np.uint64) + _ONE), self._places(hashes)
        for step in count(1):
            here = self._table.take(places) == entries
            self._table[places[here]] = _REMOVED
            pending = np.flatnonzero(~here)
            if not len(pending):
                break
            entries, places = entries[pending], places[pending]
            places = (places + step) & (len(self._table) - 1)

    def reserve(self, more: int, live: Callable[[], tuple[Hashes, Slots]]) -> None:
        """Have room for so many more keys; ``live`` tells those that are there."""
        if 2 * (self._used + more) <= len(self._table):
            return
        hashes, slots = live()
        self.rebuild(hashes, slots, more)

    def rebuild(self, hashes: Hashes, slots: Slots, more: int = 0) -> None:
        """Hold these distinct keys and nothing else, with room for ``more``."""
        capacity = _CAPACITY_MIN
        while capacity < 2 * (len(slots) + more):
            capacity *= 2
        self._table = np.zeros(capacity, np.uint64)
        self._used = 0
        for start in range(0, len(slots), _BLOCK_KEYS):
            block = slice(start, start + _BLOCK_KEYS)
            self.insert(hashes[block], slots[block], _never_same)

    def _places(self, hashes: Hashes) -> Slots:
        # The upper half of a hash says to which node the key belongs: here it tells little.
        return (hashes & np.uint64(len(self._table) - 1)).view(np.int64)


def _never_same(rows: Slots, slots: Slots) -> Any:
    return np.zeros(len(rows), np.bool_)
