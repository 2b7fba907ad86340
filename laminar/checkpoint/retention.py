"""Retention: deletes the records and chunks that no retained checkpoint needs.

Invariant: a chunk is deleted only if it is older than the newest checkpoint and no retained
checkpoint references it. Later checkpoints reference only the newest one's chunks and their own, so
deletion is safe even if another coordinator has taken over.
"""

from __future__ import annotations

from laminar.checkpoint.log import JobLog
from laminar.checkpoint.records import Checkpoint
from laminar.storage.store import Store


def chunk_prefix(job: str, checkpoint: int) -> str:
    """The name prefix of the chunks written for ``checkpoint``.

    All chunks share one folder, because a store never deletes folders and needs an fsync to create
    one.
    """
    return f"{job}/state/{checkpoint:012}-"


def clean(store: Store, log: JobLog, job: str, kept_max: int | None = None) -> None:
    """Delete what ``job`` does not need any more. Blocks.

    A coordinator releases old checkpoints only once it has taken enough of its own. After a short
    run, ``kept_max`` limits their number regardless.
    """
    numbers = log.numbers()
    if not numbers:
        return
    oldest = log.read(numbers[-1]).oldest
    records = ((number, log.read(number)) for number in numbers if number >= oldest)
    retained = {number: record for number, record in records if isinstance(record, Checkpoint)}
    if kept_max is not None and len(retained) > kept_max:
        oldest = list(retained)[-kept_max]
    checkpoints = [record for number, record in retained.items() if number >= oldest]
    if not checkpoints:
        return
    needed = {chunk.name for checkpoint in checkpoints for chunk in checkpoint.chunks()}
    end = chunk_prefix(job, checkpoints[-1].id + 1)
    log.trim(oldest)
    for name in store.names(f"{job}/state/"):
        if name < end and name not in needed:
            store.delete(name)
