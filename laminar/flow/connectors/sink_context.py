"""What the runtime tells a sink about its job and worker."""

from __future__ import annotations

import secrets
from contextlib import suppress
from dataclasses import dataclass
from typing import Protocol, runtime_checkable

from laminar.errors import AlreadyExistsError
from laminar.flow.connectors.sinks import Sink
from laminar.storage.store import Store


@dataclass(frozen=True, slots=True)
class SinkContext:
    """Where one worker's copy of a sink runs during one epoch."""

    store: Store
    """The checkpoint store."""
    prefix: str
    """Objects whose names start with this belong to the sink. Ends with a slash."""
    worker: int
    """The index of this worker, below ``workers``."""
    workers: int
    epoch: int

    def identity(self) -> str:
        """A random id of this sink of this job, the same on all workers and in all runs. Blocks."""
        name = f"{self.prefix}id"
        with suppress(AlreadyExistsError):  # the first writer chooses
            self.store.create(name, secrets.token_hex(8).encode())
        return self.store.read(name).to_pybytes().decode()


@runtime_checkable
class AttachableSink(Protocol):
    """Optional for a :class:`Sink` that needs the checkpoint store or its worker's index."""

    def attached(self, context: SinkContext) -> Sink:
        """Return the sink that this worker uses during this epoch. Must not block."""
