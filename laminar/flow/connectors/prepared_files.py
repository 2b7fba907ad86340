"""The transactions of file and table sinks, as checkpoints store them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from laminar.flow.connectors.marks import RECOVERED
from laminar.io.write.segments import Segment
from laminar.state.snapshot import Json
from laminar.support.format_versions import check_version

FORMAT: Final = 3


class Prepared(msgspec.Struct, frozen=True):
    """What a checkpoint stores of a transaction. Format 1 is only the name of its one file."""

    name: str
    """``EPOCH-WRITER-NUMBER``."""
    files: list[Segment]
    """To publish."""
    merged: list[str] = []
    """Segments whose rows are in ``files``: to delete."""
    pending: list[list[Segment]] = []
    """The segments of the writer's files that are not rolled yet."""
    slot: str = ""
    """For a table: a name of the writer that is the same in every epoch."""
    version: int = FORMAT

    @property
    def writer(self) -> str:
        """Identifies one worker in one epoch."""
        return self.name.rpartition("-")[0]

    @property
    def number(self) -> int:
        """Increases with each transaction of the writer."""
        return int(self.name.rpartition("-")[2])

    def encode(self) -> Json:
        """The oldest format that holds the transaction; None if there is nothing to commit."""
        if not (self.files or self.pending):
            return None
        is_one_file = [(file.name, file.folder) for file in self.files] == [(self.name, "")]
        if is_one_file and not (self.pending or self.slot):
            return self.name
        return msgspec.json.decode(msgspec.json.encode(self))

    @classmethod
    def decode(cls, stored: Json) -> Prepared:
        """The inverse of :meth:`encode`."""
        if isinstance(stored, str):
            return cls(stored, [Segment(stored, "", 0, 0)])
        check_version("file sink", "the checkpoint", stored["version"], FORMAT)
        return msgspec.convert(stored, cls)


def in_order(prepared: Sequence[Json]) -> list[Prepared]:
    """Decode transactions, oldest first."""
    return sorted(
        map(Prepared.decode, prepared),
        key=lambda transaction: (epoch_of(transaction.name), transaction.number),
    )


def recoveries(prepared: Sequence[Json]) -> list[Prepared]:
    """The pending files of each writer. Renamed, since other workers commit the original."""
    latest = {transaction.writer: transaction for transaction in in_order(prepared)}
    renamed = []
    for last in latest.values():
        if last.pending:
            name = f"{last.writer}{RECOVERED}-{last.number}"
            slot = last.slot + RECOVERED if last.slot else ""
            renamed.append(Prepared(name, [], pending=last.pending, slot=slot))
    return renamed


def epoch_of(name: str) -> int:
    """The epoch in which a transaction or segment was begun."""
    return int(name.partition("-")[0])
