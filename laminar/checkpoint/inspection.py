"""Store inspection: lists the checkpoints, and verifies the records and chunks."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache, partial

from laminar.checkpoint.log import StoreLog
from laminar.checkpoint.records import Checkpoint, Record
from laminar.errors import CorruptObjectError, NotFoundError
from laminar.state.snapshot import ChunkRef
from laminar.storage.store import Store, verify


def jobs(store: Store) -> list[str]:
    """The names of all jobs with a log in ``store``."""
    return sorted({name.rpartition("/log/")[0] for name in store.names() if "/log/" in name})


def records(log: StoreLog) -> Iterator[tuple[int, Record | str]]:
    """Yield each record's number with the record or its read error, oldest first."""
    for number in log.numbers():
        try:
            yield number, log.read(number)
        except (CorruptObjectError, NotFoundError) as error:
            yield number, str(error)


def damages(store: Store, log: StoreLog) -> list[str]:
    """Describe all corruption in the log and in the chunks that its checkpoints reference."""
    damage_of = cache(partial(_damage, store))
    found: list[tuple[int, str]] = []
    for number, record in records(log):
        if isinstance(record, str):
            found.append((number, record))
        elif isinstance(record, Checkpoint):
            for damage in filter(None, map(damage_of, record.chunks())):
                found.append((number, f"checkpoint {record.id}: {damage}"))
    kept = set(log.numbers())  # a running job deletes old records, and after them their chunks
    return [damage for number, damage in found if number in kept]


def _damage(store: Store, chunk: ChunkRef) -> str:
    try:
        verify(chunk.name, store.read(chunk.name, chunk.start, chunk.bytes), chunk.checksum)
    except (CorruptObjectError, NotFoundError) as error:
        return str(error)
    return ""
