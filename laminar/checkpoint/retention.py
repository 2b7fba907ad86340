"""Retention: deletes the records and chunks that no kept checkpoint needs.

Invariant: a chunk is deleted only when it is older than the newest checkpoint, and no checkpoint
from the oldest kept one on refers to it. Newer checkpoints refer to what that one refers to and to
chunks of their own, so nobody misses it, also when somebody else coordinates by now.
"""

from __future__ import annotations

from laminar.checkpoint.log import JobLog
from laminar.checkpoint.records import Checkpoint
from laminar.storage.store import Store


def chunk_prefix(job: str, checkpoint: int) -> str:
    """How the names of chunks begin that were written for ``checkpoint``.

    All are in one folder: a store keeps its folders, and takes an fsync to make one.
    """
    return f"{job}/state/{checkpoint:012}-"


def clean(store: Store, log: JobLog, job: str) -> None:
    """Delete what ``job`` does not need any more. Blocks."""
    numbers = log.numbers()
    if not numbers:
        return
    oldest = log.read(numbers[-1]).oldest
    records = [log.read(number) for number in numbers if number >= oldest]
    checkpoints = [record for record in records if isinstance(record, Checkpoint)]
    if not checkpoints:
        return
    needed = {chunk.name for checkpoint in checkpoints for chunk in checkpoint.chunks()}
    end = chunk_prefix(job, checkpoints[-1].id + 1)
    log.trim(oldest)
    for name in store.names(f"{job}/state/"):
        if name < end and name not in needed:
            store.delete(name)
