"""What the runtime tells a sink about its job and worker."""

from __future__ import annotations

import secrets
from contextlib import suppress
from dataclasses import dataclass
from typing import Protocol, runtime_checkable

from laminar.errors import AlreadyExistsError, NotFoundError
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
        while (identity := self.stored_identity()) is None:
            with suppress(AlreadyExistsError):  # the first writer chooses
                identity = secrets.token_hex(8)
                self.store.create(f"{self.prefix}id", identity.encode())
                return identity
        return identity

    def stored_identity(self) -> str | None:
        """Like :meth:`identity`, but None if the store has none yet."""
        try:
            return self.store.read(f"{self.prefix}id").to_pybytes().decode()
        except NotFoundError:
            return None


def sink_prefix(job: str, sink: str) -> str:
    """See :attr:`SinkContext.prefix`."""
    return f"{job}/sinks/{sink}/"


@runtime_checkable
class AttachableSink(Protocol):
    """Optional for a :class:`Sink` that needs the checkpoint store or its worker's index."""

    def attached(self, context: SinkContext) -> Sink:
        """Return the sink that this worker uses during this epoch. Must not block."""
