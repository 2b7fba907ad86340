"""Vectorized hash index of keyed state: maps the 64-bit hash of a key to its slot.

Open addressing with triangular probing, at most half full. An entry is a ``uint64``: the upper half
of the hash, and the slot plus one; 0 is free. All keys of a batch are probed in lockstep, and each
round continues with the unresolved keys, whose number drops quickly.

Hashes can collide, so the caller supplies the key comparison.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import count
from typing import Any, Final, TypeAlias

import numpy as np
import numpy.typing as npt

Hashes: TypeAlias = npt.NDArray[np.uint64]
Slots: TypeAlias = npt.NDArray[np.int64]
Same: TypeAlias = Callable[[Slots, Slots], npt.NDArray[np.bool_]]
"""Whether the keys at these rows of the batch equal the keys in these slots."""

_HEAD: Final = np.uint64(0xFFFFFFFF_00000000)
_REMOVED: Final = np.uint64(0x00000000_FFFFFFFF)
_ONE: Final = np.uint64(1)
_LAST_SLOT: Final = _REMOVED - _ONE
_CAPACITY_MIN: Final = 1024


class HashIndex:
    """Finds slots by the hashes of keys."""

    def __init__(self) -> None:
        self._table: Hashes = np.zeros(_CAPACITY_MIN, np.uint64)
        self._used = 0  # occupied entries, including tombstones

    def find(self, hashes: Hashes, same: Same) -> Slots:
        """The slot of each key, or -1: ``int64[n]``."""
        slots = self._probe(hashes, None)
        found = np.flatnonzero(slots >= 0)
        wrong = found[~same(found, slots[found])]
        if len(wrong):  # the upper halves collide: probe again, comparing keys at each entry
            slots[wrong] = self._probe(
                hashes[wrong], lambda rows, candidates: same(wrong[rows], candidates)
            )
        return slots

    def _probe(self, hashes: Hashes, same: Same | None) -> Slots:
        """Find each key's first slot that matches the upper half of its hash and ``same``."""
        slots = np.empty(len(hashes), np.int64)
        rows, heads, places = np.arange(len(hashes)), hashes & _HEAD, self._places(hashes)
        for step in count(1):
            entries = self._table.take(places)
            candidates = (entries ^ heads) - _ONE  # out of range for a free entry or another hash
            hits = candidates < _LAST_SLOT
            if same is not None:
                hit = np.flatnonzero(hits)
                hits[hit] = same(rows[hit], candidates[hit].view(np.int64))
            slots[rows if step > 1 else ...] = np.where(hits, candidates.view(np.int64), -1)
            pending = np.flatnonzero(~hits & (entries != 0))
            if not len(pending):
                break
            rows, heads = rows.take(pending), heads.take(pending)
            places = (places.take(pending) + step) & (len(self._table) - 1)
        return slots

    def insert(self, hashes: Hashes, slots: Slots, same: Same) -> Slots:
        """Insert missing keys with the given slots, and return the slot of each key.

        Duplicate keys all resolve to one of their slots. Capacity must be available; see
        :meth:`is_full`.
        """
        settled = slots.copy()
        rows, places = np.arange(len(hashes)), self._places(hashes)
        entries = (hashes & _HEAD) | (slots.view(np.uint64) + _ONE)
        steps = np.ones(len(hashes), np.int64)
        while len(rows):
            found = self._table.take(places)
            free = found == 0
            self._table[places[free]] = entries[free]
            # Of several writes to one entry, the last wins. The others see it in the next round.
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
        """Remove the keys with these hashes and slots, which must be present and distinct."""
        entries, places = (hashes & _HEAD) | (slots.view(np.uint64) + _ONE), self._places(hashes)
        for step in count(1):
            here = self._table.take(places) == entries
            self._table[places[here]] = _REMOVED
            pending = np.flatnonzero(~here)
            if not len(pending):
                break
            entries, places = entries[pending], places[pending]
            places = (places + step) & (len(self._table) - 1)

    @property
    def nbytes(self) -> int:
        """The size of the table."""
        return self._table.nbytes

    def is_full(self, more: int) -> bool:
        """Whether :meth:`rebuild` is needed before ``more`` keys are inserted."""
        return 2 * (self._used + more) > len(self._table)

    def growth_bytes(self, keys: int) -> int:
        """The additional memory after a rebuild for ``keys``."""
        return max(0, _capacity(keys) * self._table.itemsize - self.nbytes)

    def rebuild(self, blocks: Iterable[tuple[Hashes, Slots]], keys: int) -> None:
        """Rebuild the index from blocks of distinct keys, with capacity for ``keys``."""
        self._table = np.zeros(_capacity(keys), np.uint64)
        self._used = 0
        for hashes, slots in blocks:
            self.insert(hashes, slots, _never_same)

    def _places(self, hashes: Hashes) -> Slots:
        # Use the low bits: the upper half selects the node, so it has little entropy here.
        return (hashes & np.uint64(len(self._table) - 1)).view(np.int64)


def _capacity(keys: int) -> int:
    return max(_CAPACITY_MIN, 1 << (2 * keys - 1).bit_length())


def _never_same(rows: Slots, slots: Slots) -> Any:
    return np.zeros(len(rows), np.bool_)
