"""The partitioner of a Kafka sink.

Invariant: a job never changes how it places keys in a topic. The new value of a key would be in
another partition than the old one, where neither compaction nor consumers would order them.
"""

from __future__ import annotations

import hashlib
from contextlib import suppress
from functools import partial
from typing import Final

from laminar.errors import AlreadyExistsError, ConfigError, NotFoundError
from laminar.flow.connectors.output_check import JobCheck
from laminar.flow.connectors.sources import START_OVER
from laminar.storage.store import Store

PARTITIONERS: Final = {"crc32": "consistent_random", "murmur2": "murmur2_random"}
"""librdkafka's names."""


def partitioner_of(topic: str, given: str | None, run: JobCheck | None, *, resuming: bool) -> str:
    """Librdkafka's name of the partitioner, which ``run`` records in the job's store."""
    if run is None:
        return given or PARTITIONERS["murmur2"]
    name = f"{run.job}/sinks/partitioner-{hashlib.sha256(topic.encode()).hexdigest()[:16]}"
    stored = None
    if run.history.checkpoint is not None:
        with suppress(NotFoundError):
            stored = run.store.read(name).to_pybytes().decode()
    if stored is None:
        chosen = given or _migrated_default(is_from_0_7=resuming and run.is_from_0_7)
        run.writes.append(partial(_record, run.store, name, chosen))
        return chosen
    if given not in (None, stored):
        spelled = next((key for key, value in PARTITIONERS.items() if value == stored), stored)
        raise ConfigError(
            f"the job {run.job!r} places the keys of topic {topic!r} with the partitioner "
            f"{spelled!r}, and another one would move them: omit partitioner, or {START_OVER}"
        )
    return stored


def _migrated_default(*, is_from_0_7: bool) -> str:
    """Releases up to 0.7.0 recorded no partitioner, and used librdkafka's default."""
    return PARTITIONERS["crc32" if is_from_0_7 else "murmur2"]


def _record(store: Store, name: str, partitioner: str) -> None:
    store.delete(name)  # of a run that ended before any checkpoint
    with suppress(AlreadyExistsError):  # by an overlapping run
        store.create(name, partitioner.encode())
