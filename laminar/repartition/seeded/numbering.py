"""The coordinator's part in numbering the rows of a random shuffle. Pure.

Invariant: a row's number depends only on the input files and the filter. It does not depend on how
the files were named on the command line, or on how they are divided among the readers.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Sequence
from dataclasses import replace
from urllib.parse import unquote

from laminar.io.location import display_name
from laminar.io.naming import BLOCK, natural_key
from laminar.io.read.plan import Plan, Split
from laminar.support.paths import is_uri


def in_path_order(plan: Plan) -> Plan:
    """Sort the splits by file, because the order of a shell's glob depends on its locale."""
    return replace(plan, splits=tuple(sorted(plan.splits, key=_path_key)))


def _path_key(split: Split) -> list[object]:
    if is_uri(split.source):
        path = unquote(display_name(split.source)).removeprefix("file://")
    else:
        path = os.path.abspath(split.source)
    if path.endswith(BLOCK):  # the staged blocks of Ray and Dask are in order, under random names
        return []
    return [natural_key(name) for name in path.split("/")]


class RowCounts:
    """Finds the row count of each pack of splits: in the plan, or else from a worker."""

    def __init__(self, packs: Sequence[Sequence[Split]], *, is_filtered: bool) -> None:
        self.rows: dict[int, int] = {}
        """By pack."""
        self._unassigned: deque[int] = deque()
        self._assigned: dict[int, set[int]] = {}
        """By worker: the packs that it is counting."""
        self._packs = len(packs)
        for number, splits in enumerate(packs):
            known = [split.rows for split in splits if split.rows is not None]
            if is_filtered or len(known) < len(splits):
                self._unassigned.append(number)
            else:
                self.rows[number] = sum(known)

    @property
    def is_complete(self) -> bool:
        """Whether every pack has its count."""
        return len(self.rows) == self._packs

    def assign(self, worker: int, threads: int) -> list[int]:
        """The further packs that keep the ``threads`` of a worker busy."""
        assigned = self._assigned.setdefault(worker, set())
        count = min(threads - len(assigned), len(self._unassigned))
        packs = [self._unassigned.popleft() for _ in range(count)]
        assigned.update(packs)
        return packs

    def counted(self, worker: int, pack: int, rows: int) -> None:
        """A worker has counted a pack."""
        self._assigned[worker].remove(pack)
        self.rows[pack] = rows

    def lost(self, worker: int) -> None:
        """A worker's process has exited."""
        self._unassigned.extend(sorted(self._assigned.pop(worker, ())))
