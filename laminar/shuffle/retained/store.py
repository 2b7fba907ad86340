"""The outputs that a node holds. Thread-safe; writing and dropping may block on the disk.

Invariant: an output can be read only when it is complete, and then never changes. Its id is not
reused, so no handle can name the rows of another task or of another incarnation.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import count
from pathlib import Path
from threading import Lock
from weakref import WeakValueDictionary

from laminar.arrow.buffer.blocks import Run
from laminar.arrow.buffer.partition_buffer import (
    BufferPool,
    PartitionBuffer,
    SpillFolders,
    check_no_spill_dir,
    folders_of,
)
from laminar.arrow.buffer.usage import Usage
from laminar.config.sizes import parse_size
from laminar.errors import ClosedError, ConfigError
from laminar.model import NodeId
from laminar.shuffle.retained.handle import Location
from laminar.shuffle.retained.messages import PartRequest, Selection
from laminar.shuffle.retained.output import Output


class OutputStore:
    """The outputs of ``node``. ``token`` is eight bytes that no other process has."""

    def __init__(self, node: NodeId, incarnation: Callable[[], int], token: bytes) -> None:
        self.node, self.incarnation = node, incarnation
        self._token, self._numbers = token, count(1)
        self._lock = Lock()
        self._outputs: dict[bytes, Output] = {}
        self._by_name: dict[str, dict[bytes, Output]] = {}
        self._by_owner: dict[str, dict[bytes, Output]] = {}
        self._usage: Usage[PartitionBuffer] = Usage()
        self._pools: WeakValueDictionary[tuple[int, tuple[Path, ...]], BufferPool]
        self._pools = WeakValueDictionary()
        self._closed = False

    def pool(self, memory_limit: int | str | BufferPool, spill_dir: SpillFolders) -> BufferPool:
        """The pool of all outputs that are written with these settings."""
        if isinstance(memory_limit, BufferPool):
            check_no_spill_dir(spill_dir)
            return memory_limit
        settings = parse_size(memory_limit), folders_of(spill_dir)
        with self._lock:
            return self._pools.get(settings) or self._pools.setdefault(
                settings, BufferPool(*settings)
            )

    def begin(self, name: str, pool: BufferPool, owner: NodeId | None) -> Output:
        """Start an output, which the caller must finish or drop."""
        if not isinstance(name, str) or not name:  # type: ignore[redundant-expr]
            raise ConfigError(f"the name of a shuffle must be a non-empty string, got {name!r}")
        with self._lock:
            if self._closed:
                raise ClosedError(f"node {self.node} is closed: write inside its with block")
            identity = self._token + next(self._numbers).to_bytes(8)
            location = partial(self._location, identity)
            output = self._outputs[identity] = Output(name, location, owner, pool, self._usage)
            for index, key in self._indexes_of(output):
                index.setdefault(key, {})[identity] = output
        return output

    def _location(self, identity: bytes) -> Location:
        return Location(self.node, self.incarnation(), identity, 0, 0, 0, 0)

    def _indexes_of(self, output: Output) -> Iterator[tuple[dict[str, dict[bytes, Output]], str]]:
        yield self._by_name, output.name
        if output.owner is not None:
            yield self._by_owner, output.owner

    def select(self, part: PartRequest) -> Selection:
        """What this node has for ``part``. Never blocks."""
        output = self._outputs.get(part.output)
        selection = output.select(part) if output else None
        return selection or Selection(0, [], True, self.why_missing(part.output))

    def runs_of(self, identity: bytes) -> list[Run] | None:
        """The runs of a complete output; ``None`` if this node does not have it."""
        output = self._outputs.get(identity)
        return output.runs() if output else None

    def why_missing(self, identity: bytes) -> str:
        """The reason why this node does not have an output that it was said to hold."""
        if identity.startswith(self._token):
            return "it was dropped"
        return f"{self.node} has restarted"

    def named(self, name: str | None) -> list[Output]:
        """The outputs of a shuffle, including those being written; without a name, all."""
        with self._lock:
            outputs = self._outputs if name is None else self._by_name.get(name, {})
            return list(outputs.values())

    def owned_by(self, owner: str) -> list[Output]:
        """The outputs of an owner, including those being written."""
        with self._lock:
            return list(self._by_owner.get(owner, {}).values())

    def owners(self) -> list[str]:
        """The nodes that own an output."""
        with self._lock:
            return list(self._by_owner)

    def drop(self, identity: bytes) -> None:
        """Free an output, if it exists."""
        with self._lock:
            if (output := self._outputs.pop(identity, None)) is None:
                return
            for index, key in self._indexes_of(output):
                del index[key][identity]
                if not index[key]:
                    del index[key]
        output.close()

    def drop_all(self, outputs: Iterable[Output]) -> None:
        """Free ``outputs``, and fail those being written."""
        for output in outputs:
            self.drop(output.id)

    def close(self) -> None:
        """Free all outputs, and refuse new ones."""
        with self._lock:
            self._closed = True
        self.drop_all(self.named(None))

    def sizes(self) -> tuple[int, int, int]:
        """The number of outputs, their bytes, and those of them that are on disk."""
        usage = self._usage
        return len(usage), usage.memory_bytes + usage.spilled_bytes, usage.spilled_bytes
