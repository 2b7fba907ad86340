"""The completed checkpoints of a sink that are not applied yet, in the job's store.

A checkpoint's *id* is the number of its record in the job's log, so ids increase over all epochs.
Below the sink's prefix, each object is created once:

- ``rows/ID-EPOCH-…``: a part of one worker's rows. It counts only if a ``ready`` object lists it.
- ``ready/ID``: the parts of a completed checkpoint. It exists before the next one completes.
- ``commit/ID``: the last id of the commit that follows ``ID``. It exists before that commit is
  tried, so every committer gives a commit the same id and the same rows.
- ``applied/ID-RECORDED``: the checkpoints up to ``ID`` are applied, and the target's own record of
  its progress is ``RECORDED``. The two differ only if the user has accepted a difference.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from typing import Final, NamedTuple

import msgspec

from laminar.errors import AlreadyExistsError, NotFoundError
from laminar.flow.staging.stored_parts import Part, PartWriter
from laminar.state.snapshot import Json
from laminar.storage.cloud.request_threads import all_results, side_by_side
from laminar.storage.store import Store
from laminar.support.format_versions import check_version

FORMAT: Final = 1
COMMIT_BYTES_MAX: Final = 128 << 20
"""Checkpoints are applied together up to this size. A single one may be larger."""

_NAME: Final = re.compile(r"(rows|ready|commit|applied)/(\d+)(?:-(\d+))?(?:-.*)?")


class Staged(msgspec.Struct, frozen=True):
    """The rows of a checkpoint: those of one worker in the log, and all of them in ``ready``."""

    id: int
    parts: Sequence[Part]
    format: int = msgspec.field(default=FORMAT, name="staged")

    @classmethod
    def of(cls, saved: Json) -> Staged:
        """Raises :class:`~laminar.errors.NewerFormatError` for the rows of a newer release."""
        check_version("staged rows", "the checkpoint", saved["staged"], FORMAT)
        return msgspec.convert(saved, cls)


def is_staged(transaction: Json) -> bool:
    """Whether a transaction of a checkpoint is a :class:`Staged`."""
    return isinstance(transaction, dict) and transaction.keys() == {"id", "parts", "staged"}


class Applied(NamedTuple):
    """How far the checkpoints are applied."""

    id: int
    recorded: frozenset[int]
    """What the target may have recorded as its progress."""


class _Object(NamedTuple):
    name: str
    folder: str
    id: int
    detail: int
    """The epoch of rows, or the recorded progress of a marker."""


class Backlog:
    """The objects of one sink. Methods block."""

    def __init__(self, store: Store, prefix: str) -> None:
        self.store, self._prefix = store, prefix

    def writer(self, epoch: int, id_: int) -> PartWriter:
        """For one worker's rows of the checkpoint ``id_``. Does not block."""
        name = f"{self._name('rows', id_)}-{epoch}-{secrets.token_hex(6)}"
        return PartWriter(self.store, lambda number: f"{name}-{number}.arrow")

    def add(self, transactions: Sequence[Json]) -> bool:
        """Add a completed checkpoint, given the transactions of all workers, if it has rows."""
        shares = list(map(Staged.of, transactions))
        if parts := [part for share in shares for part in share.parts]:
            ready = Staged(shares[0].id, parts)
            self.store.create(self._name("ready", ready.id), msgspec.json.encode(ready))
        return bool(parts)

    def applied(self) -> Applied:
        """The latest marker."""
        markers = self._objects("applied/")
        last = max((marker.id for marker in markers), default=0)
        recorded = {marker.detail for marker in markers if marker.id == last}
        return Applied(last, frozenset({last, *recorded}))

    def next_commit(self, applied: int, epoch: int) -> Staged | None:
        """The checkpoints to apply together after ``applied``, with the id of the last one."""
        waiting = sorted(ready.id for ready in self._objects("ready/") if ready.id > applied)
        if not waiting:
            return None
        # The job may have had other columns before this epoch.
        checkpoints = self._first_of([id_ for id_ in waiting if id_ < epoch] or waiting)
        try:
            self.store.create(self._name("commit", applied), b"%d" % checkpoints[-1].id)
        except AlreadyExistsError:
            last = int(self.store.read(self._name("commit", applied)).to_pybytes())
            checkpoints = all_results(self._read, [*(id_ for id_ in waiting if id_ < last), last])
        return Staged(checkpoints[-1].id, [part for ready in checkpoints for part in ready.parts])

    def tried_after(self, applied: int) -> int | None:
        """The id of the commit that follows ``applied``, if a committer has begun it."""
        with suppress(NotFoundError):
            return int(self.store.read(self._name("commit", applied)).to_pybytes())
        return None

    def marker(self, id_: int, recorded: int) -> str:
        """The name of an ``applied`` object, which is empty."""
        return f"{self._name('applied', id_)}-{recorded}"

    def mark_applied(self, id_: int) -> None:
        """Record a commit, and delete what only it and earlier ones needed."""
        self.store.create(self.marker(id_, id_), b"")
        self._delete(found for found in self._objects() if _is_obsolete(found, id_))

    def recover(self, epoch: int, restored: Sequence[Json]) -> None:
        """Add the ``restored`` checkpoint, and delete the rows of those that never completed."""
        applied, last = self.applied().id, _id_of(restored)
        if last > applied:
            self.add(restored)

        def is_abandoned(found: _Object) -> bool:
            return found.folder == "rows" and found.detail < epoch and found.id > last

        self._delete(
            found
            for found in self._objects()
            if _is_obsolete(found, applied) or is_abandoned(found)
        )

    def has_rows(self, restored: Sequence[Json]) -> bool:
        """Whether the ``restored`` checkpoint or an earlier one has rows that are not applied."""
        applied, last = self.applied().id, _id_of(restored)
        return any(applied < rows.id <= last for rows in self._objects("rows/"))

    def _first_of(self, waiting: Sequence[int]) -> list[Staged]:
        checkpoints: list[Staged] = []
        size_bytes = 0
        with closing(side_by_side(self._read, waiting)) as read:
            for ready in read:
                size_bytes += sum(part.size_bytes for part in ready.parts)
                if checkpoints and size_bytes > COMMIT_BYTES_MAX:
                    break
                checkpoints.append(ready)
        return checkpoints

    def _read(self, id_: int) -> Staged:
        data = self.store.read(self._name("ready", id_))
        return Staged.of(msgspec.json.decode(data.to_pybytes()))

    def _objects(self, folder: str = "") -> list[_Object]:
        objects = []
        for name in self.store.names(self._prefix + folder):
            if match := _NAME.fullmatch(name.removeprefix(self._prefix)):
                objects.append(_Object(name, match[1], int(match[2]), int(match[3] or 0)))
        return objects

    def _delete(self, objects: Iterable[_Object]) -> None:
        all_results(self.store.delete, [found.name for found in objects], width=8)

    def _name(self, folder: str, id_: int) -> str:
        return f"{self._prefix}{folder}/{id_:012}"


def _id_of(transactions: Sequence[Json]) -> int:
    return Staged.of(transactions[0]).id if transactions else 0


def _is_obsolete(found: _Object, applied: int) -> bool:
    return found.id <= applied if found.folder in ("rows", "ready") else found.id < applied
