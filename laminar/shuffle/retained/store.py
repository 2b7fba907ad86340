"""The registry of the outputs that a node holds, by id, shuffle name and owner.

An output's *owner* is the node, such as a job's driver, whose exit frees the output. The store is
thread-safe. Writing and dropping an output may block on the disk.

Invariant: an output is readable only once it is finished, and then never changes. Ids are not
reused, so no handle can name the rows of another task or of another incarnation.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator
from functools import partial
from itertools import count
from pathlib import Path
from threading import Lock
from typing import Final, NamedTuple, TypeAlias
from weakref import WeakValueDictionary

from laminar.arrow.buffer.blocks import BlockSlice, Found, Run, select
from laminar.arrow.buffer.partition_buffer import (
    BufferPool,
    MemoryPool,
    PartitionBuffer,
    SpillFolders,
    check_no_spill_dir,
    folders_of,
)
from laminar.arrow.buffer.usage import Usage
from laminar.config.sizes import parse_size
from laminar.errors import ClosedError
from laminar.model import NodeId
from laminar.shuffle.fetch.messages import SLICES_MAX, Piece
from laminar.shuffle.retained.handle import Location, ShuffleOutput
from laminar.shuffle.retained.output import Output
from laminar.shuffle.stored.client import StoreClient, StoreFolder, check_shuffle_name
from laminar.shuffle.stored.output import StoredOutput

LOADED_TO_SENT_MAX: Final = 8
"""The blocks that are loaded for their excerpts have at most this multiple of a frame's size."""

_Index: TypeAlias = dict[str, dict[bytes, Output]]
"""Maps a shuffle name or an owner to its outputs, by id."""


class Selection(NamedTuple):
    """The first rows of some pieces."""

    rows: list[tuple[Output, Found]]
    size_bytes: int
    """Their estimated size."""
    rest: list[Piece]
    lost: dict[bytes, str]
    """Why outputs cannot be read. The rows end at the first of them."""


class OutputStore:
    """The outputs of this process, whose ``location`` has a token of 8 random bytes as its id."""

    def __init__(self, location: Callable[[], Location]) -> None:
        self.node, self._token = location().node, location().id
        self._location, self._cluster = location, location().cluster
        self._counter = count(1)
        self._lock = Lock()
        self._outputs: dict[bytes, Output] = {}
        self._by_name: _Index = {}
        self._by_owner: _Index = {}
        self.usage: Usage[PartitionBuffer] = Usage()
        """The number and the sizes of the outputs that have rows here."""
        self._pools: WeakValueDictionary[tuple[int, tuple[Path, ...]], BufferPool]
        self._pools = WeakValueDictionary()
        self._closed = False
        self.client = StoreClient()
        """Sends the requests for stored outputs."""

    def pool(self, memory_limit: int | str | BufferPool, spill_dir: SpillFolders) -> BufferPool:
        """Return the buffer pool that all outputs with these settings share."""
        if isinstance(memory_limit, BufferPool):
            check_no_spill_dir(spill_dir)
            return memory_limit
        limit_bytes = parse_size(memory_limit)
        folders = folders_of(spill_dir)
        with self._lock:
            pool = self._pools.get((limit_bytes, folders))
            if pool is None:
                pool = BufferPool(limit_bytes, folders)
                self._pools[limit_bytes, folders] = pool
            return pool

    def memory_pool(self, memory_limit: int | str) -> BufferPool:
        """Return the pool that stored outputs share on a machine without a writable disk."""
        limit_bytes = parse_size(memory_limit)
        with self._lock:
            return self._pools.setdefault((limit_bytes, ()), MemoryPool(limit_bytes))

    def begin(
        self, name: str, pool: BufferPool, owner: NodeId | None, place: StoreFolder | None = None
    ) -> Output:
        """Register an empty output, which the caller must finish or drop.

        An output that goes to a ``place`` in a store must be dropped here in either case.
        """
        check_shuffle_name(name)
        with self._lock:
            if self._closed:
                raise ClosedError(f"node {self.node} is closed: write inside its with block")
            output_id = self._token + next(self._counter).to_bytes(8)
            if place is None:
                location = partial(self._location_of, output_id)
                output = Output(name, location, owner, pool, self.usage)
            else:
                output = StoredOutput(name, output_id, pool, self.client, place)
            self._outputs[output_id] = output
            for index, key in self._indexes_of(output):
                index.setdefault(key, {})[output_id] = output
        return output

    def _location_of(self, output_id: bytes) -> Location:
        return self._location()._replace(id=output_id)

    def _indexes_of(self, output: Output) -> Iterator[tuple[_Index, str]]:
        """Yield each index that lists ``output``, with the output's key in that index."""
        yield self._by_name, output.name
        if output.owner is not None:
            yield self._by_owner, output.owner

    def select(
        self, pieces: list[Piece], bytes_max: int, known_headers: Container[int]
    ) -> Selection:
        """Select rows of ``pieces`` up to ``bytes_max``, and at least one block. Never blocks.

        The headers whose checksums are among ``known_headers`` take no room.
        """
        rows: list[tuple[Output, Found]] = []
        lost: dict[bytes, str] = {}
        counted: set[tuple[int, int]] = set()
        size = 0
        for number, (output_id, ranges, first, stop) in enumerate(pieces):
            output, start = self._outputs.get(output_id), first
            if output is None or (runs := output.runs(ranges)) is None:
                lost[output_id] = self.why_missing(output_id)
            elif start < stop and not lost:
                for found in select(runs, ranges, start, stop - start, bytes_max):
                    if isinstance(found, BlockSlice):
                        own = _new_bytes(found, counted, known_headers)
                        count = found.stop - found.start
                    else:
                        own, count = found.size, found.rows.num_rows
                    if rows and (size + own > bytes_max or len(rows) == SLICES_MAX):
                        rest = [(output_id, ranges, start, stop), *pieces[number + 1 :]]
                        return Selection(rows, size, rest, lost)
                    rows.append((output, found))
                    size, start = size + own, start + count
                if start < stop:
                    lost[output_id] = "its holder has other rows than its handle states"
        return Selection(rows, size, [], lost)

    def is_holder_of(self, handle: ShuffleOutput) -> bool:
        """Return whether ``handle`` names this node, and not a store or another cluster's node."""
        node, _, cluster = handle._holder
        return node == self.node and handle._index is None and cluster in (self._cluster, "")

    def runs_of(self, output_id: bytes) -> list[Run] | None:
        """Return the runs of a finished output, or ``None`` if this node has no such output."""
        output = self._outputs.get(output_id)
        return None if output is None else output.runs()

    def why_missing(self, output_id: bytes) -> str:
        """Explain why this node lacks an output, although a handle names it as the holder."""
        if output_id.startswith(self._token):
            return "it was dropped"
        return f"{self.node} has restarted"

    def list_outputs(self, name: str | None) -> list[Output]:
        """List the outputs of the shuffle ``name``, finished or not; ``None`` lists all."""
        with self._lock:
            if name is None:
                return list(self._outputs.values())
            return list(self._by_name.get(name, {}).values())

    def owned_by(self, owner: str) -> list[Output]:
        """List the outputs of ``owner``, finished or not."""
        with self._lock:
            return list(self._by_owner.get(owner, {}).values())

    def owners(self) -> list[str]:
        with self._lock:
            return list(self._by_owner)

    def drop(self, output_id: bytes) -> None:
        """Free an output, if it exists."""
        with self._lock:
            output = self._outputs.pop(output_id, None)
            if output is None:
                return
            for index, key in self._indexes_of(output):
                del index[key][output_id]
                if not index[key]:
                    del index[key]
        output.close()

    def drop_all(self, outputs: Iterable[Output]) -> None:
        """Free ``outputs``, and fail any write to them that is in progress."""
        for output in outputs:
            self.drop(output.id)

    def close(self) -> None:
        """Free all outputs, and refuse new outputs."""
        with self._lock:
            self._closed = True
        self.drop_all(self.list_outputs(None))


def _new_bytes(found: BlockSlice, counted: set[tuple[int, int]], known: Container[int]) -> int:
    """What a slice adds to a frame: its rows, and at first its header and a share of its block."""
    block, header, start, stop = found
    size = block.size_bytes * (stop - start) // block.rows
    if block.identity not in counted:
        counted.add(block.identity)
        size = max(size, block.size_bytes // LOADED_TO_SENT_MAX)
    if header is not None and header.checksum not in known and header.content not in counted:
        counted.add(header.content)
        size += header.size_bytes
    return size
