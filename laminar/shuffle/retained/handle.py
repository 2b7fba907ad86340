"""``ShuffleOutput``, the handle of a retained output, and the checks of handles. Pure.

Like Spark's ``MapStatus``, a handle says where a task's output is and how large each partition is.
Engines pickle handles to pass them between tasks, so the pickled form is a versioned format: it
names :func:`_unpickled`, and has the fields of :class:`Layout` and :class:`Location` by position.
"""

from __future__ import annotations

import operator
import sys
from collections import Counter
from collections.abc import Iterable
from functools import lru_cache
from typing import Any, Final, NamedTuple, TypeAlias

import numpy as np
import pyarrow as pa

from laminar.arrow.buffer.segments import Numbers, narrowed
from laminar.errors import ConfigError, NewerFormatError, PartitionerMismatchError
from laminar.model import NodeId
from laminar.partition.fingerprint import agree
from laminar.shuffle.fetch.call import Holder
from laminar.shuffle.retained import origins
from laminar.shuffle.retained.origins import Origins
from laminar.shuffle.stored.index import StoredIndex
from laminar.support.redaction import without_secrets

ALL_ROWS: Final = range(sys.maxsize)

HANDLE_VERSION: Final = 4
"""Version 2 adds the sources of a merge and the owner, 3 the index of a stored output, and 4 the
holder's address and cluster, the lineage and the columns without values."""

NO_PARTITIONS: Final = np.empty(0, np.uint8)

UNKNOWN_INCARNATION: Final = -1
"""Marks a handle from ``ShuffleOutput.sources``, which identifies an output but cannot be read."""

Partitions: TypeAlias = int | Iterable[int]


class Layout(NamedTuple):
    """The schema and partitioning that all outputs of one shuffle share."""

    name: str
    partitions: int
    schema: bytes
    """The serialized Arrow schema."""
    key_positions: tuple[int, ...]
    """The indices of the key columns in the schema."""
    fingerprint: tuple[tuple[str, str], ...]
    """The (setting, value) pairs that determine the partition of a key."""


class Location(NamedTuple):
    """The holder and id of an output, and the sizes from which a reader plans its requests."""

    node: NodeId
    """Empty for a stored output."""
    incarnation: int
    id: bytes
    """Eight bytes that identify the holder's process, then an eight-byte counter."""
    stored_bytes: int = 0
    """The size of all blocks."""
    largest_bytes: int = 0
    """The size of the largest block."""
    header_bytes: int = 0
    """The size of the shared header blocks, which contain dictionaries."""
    shared_bytes: int = 0
    """The estimated extra bytes in a fetch of a partition range, as neighbours share blocks."""
    addr: str = ""
    cluster: str = ""
    null_columns: int = 0
    """A bit for each column in which the output has no value, so that its type does not matter."""


class Lineage(NamedTuple):
    """Where the rows of an output come from, beyond the ids of its sources."""

    original: bytes = b""
    """For a copy: the id of the output that was written or merged."""
    tasks: tuple[tuple[bytes, str, str | int], ...] = ()
    """The id, the shuffle and the task of each source that has a task."""


NO_LINEAGE: Final = Lineage()


class ShuffleOutput:
    """The handle of one task's output; created by :meth:`laminar.Node.write_shuffle`.

    A handle is immutable, hashable and picklable. It takes at most 8 bytes per partition while the
    partitions are below 4 GiB. The handle of a stored output also has the positions of the blocks.
    Two handles are equal if they name the same output, even if they :meth:`select` different
    partitions.
    """

    __slots__ = (
        "_checked",
        "_holder",
        "_index",
        "_layout",
        "_lineage",
        "_location",
        "_origin",
        "_owner",
        "_rows",
        "_selected",
        "_sizes",
    )

    def __init__(
        self,
        layout: Layout,
        location: Location,
        origin: bytes | Origins,
        selected: Numbers | None,
        rows: Numbers,
        sizes: Numbers,
        owner: NodeId | None = None,
        index: StoredIndex | None = None,
        lineage: Lineage = NO_LINEAGE,
    ) -> None:
        self._checked: Any = None
        """What ``ReadOptions.of`` has found for the latest list that began with this handle."""
        self._index = index
        """Where the blocks are in the store; ``None`` if a node holds them."""
        self._layout = _intern_layout(layout)
        self._lineage = lineage
        self._location = location
        self._holder = _holder_of(location.node, location.addr, location.cluster)
        self._owner = owner
        self._origin = origin
        """The id under which the rows were first written, or the sources of a merge."""
        self._selected = selected
        """The partitions that this handle describes, ascending; ``None`` for all."""
        self._rows = rows
        """The row count of each selected partition."""
        self._sizes = sizes
        """The bytes of each selected partition."""

    @property
    def name(self) -> str:
        """The name of the shuffle."""
        return self._layout.name

    @property
    def node(self) -> NodeId:
        """The node that holds the output; empty for a stored output."""
        return self._location.node

    @property
    def store(self) -> str | None:
        """The folder or URI of the store, without credentials; ``None`` if a node holds it."""
        return None if self._index is None else without_secrets(self._index.store)

    @property
    def owner(self) -> NodeId | None:
        """The node whose death or departure frees the output; ``None`` if it has no owner."""
        return self._owner

    @property
    def task(self) -> str | int | None:
        """The task that the write has named; ``None`` if it has named none, and after a merge."""
        tasks = self._lineage.tasks
        return tasks[0][2] if tasks and not self._is_merged else None

    @property
    def sources(self) -> frozenset[ShuffleOutput]:
        """The originally written outputs, which must be written again if this output is lost.

        The sources equal the handles that ``write_shuffle`` returned, through any merges and
        copies, but cannot be read. An output that was neither merged nor copied is its own source.
        """
        lineages = {task[0]: Lineage(tasks=(task,)) for task in self._lineage.tasks}
        return frozenset(
            _unreadable(self._layout, NodeId(node), output_id, lineages.get(output_id, NO_LINEAGE))
            for output_id, node in origins.members(self._origins)
        )

    @property
    def partitions(self) -> int:
        """The number of partitions of the shuffle."""
        return self._layout.partitions

    @property
    def schema(self) -> pa.Schema:
        """The schema of the rows."""
        serialized = self._layout.schema
        if b"ARROW:extension" in serialized:
            # Not cached, because an extension type is parsed differently once it is registered.
            return _parse_schema(serialized)
        return _parse_schema_cached(serialized)

    @property
    def rows(self) -> int:
        """The total row count of the partitions in this handle."""
        return int(self._rows.sum())

    @property
    def size_bytes(self) -> int:
        """The total size of the partitions in this handle, with the output's dictionaries."""
        return self._size_of(self._rows, self._sizes)

    @property
    def partition_rows(self) -> Counter[int]:
        """The row count of each non-empty partition."""
        return self._by_partition(self._rows)

    @property
    def partition_bytes(self) -> Counter[int]:
        """The size of each partition as Arrow data, without dictionaries that blocks share."""
        return self._by_partition(self._sizes)

    def select(self, partitions: Partitions) -> ShuffleOutput:
        """Return a smaller handle, with all that a task needs to read just ``partitions``."""
        wanted = np.sort(validate_partitions(partitions, self.partitions))
        selected, rows, sizes = self._partition_stats(wanted)
        handle = self._with_partitions(narrowed(selected), rows, sizes)
        return handle if self._index is None else handle._with_index(self._index.select(wanted))

    def check_copartitioned(self, other: ShuffleOutput | Iterable[ShuffleOutput]) -> None:
        """Raise ``PartitionerMismatchError`` unless all outputs put a key in the same partition.

        A partition-wise join must pass this check with all outputs of both sides, because one whose
        key has the null type matches any.
        """
        if ("kind", "spread") in common_fingerprint([self, *as_handle_list(other)]):
            raise PartitionerMismatchError(f"{self} is spread, so it has no key: write it with by=")

    def _size_of(self, rows: Numbers, sizes: Numbers) -> int:
        return int(sizes.sum()) + (self._location.header_bytes if rows.any() else 0)

    @property
    def _rows_bytes(self) -> int:
        """The size without shared dictionaries, from which the width of a row follows."""
        return int(self._sizes.sum())

    @property
    def _process(self) -> bytes:
        """The token of the process that holds the output, or has stored it."""
        return self._location.id[:8]

    @property
    def _original(self) -> bytes:
        """An id that all copies share. Two merges of the same sources may differ in their order."""
        if isinstance(self._origin, bytes):
            return self._origin
        return self._lineage.original or self._location.id

    @property
    def _origins(self) -> Origins:
        """The ids of :attr:`sources`, as a compact set."""
        if isinstance(self._origin, bytes):
            return origins.singleton(self._origin, self.node)
        return self._origin

    @property
    def _is_merged(self) -> bool:
        """Whether the output is the result of a merge, or a copy of such a result."""
        return not isinstance(self._origin, bytes)

    def _with_partitions(
        self, selected: Numbers | None, rows: Numbers, sizes: Numbers
    ) -> ShuffleOutput:
        """Return a handle of the same output that describes the ``selected`` partitions."""
        return ShuffleOutput(
            self._layout,
            self._location,
            self._origin,
            selected,
            rows,
            sizes,
            self._owner,
            self._index,
            self._lineage,
        )

    def _with_index(self, index: StoredIndex) -> ShuffleOutput:
        handle = self._with_partitions(self._selected, self._rows, self._sizes)
        handle._index = index
        return handle

    def _without_partitions(self) -> ShuffleOutput:
        """Return a handle of the same output that describes no partition."""
        return self._with_partitions(NO_PARTITIONS, NO_PARTITIONS, NO_PARTITIONS)

    def _by_partition(self, values: Numbers) -> Counter[int]:
        """Map the number of each non-empty partition to its entry in ``values``."""
        non_empty = np.flatnonzero(self._rows)
        partitions = non_empty if self._selected is None else self._selected[non_empty]
        pairs = zip(partitions.tolist(), values[non_empty].tolist(), strict=True)
        return Counter(dict(pairs))

    def _partition_stats(self, wanted: Numbers | None) -> tuple[Numbers, Numbers, Numbers]:
        """Return three parallel arrays: the ``wanted`` partitions, their row counts and sizes.

        ``None`` means all partitions of this handle. Raises ``ConfigError`` if the handle was
        selected without a wanted partition.
        """
        selected = self._selected
        if selected is None:
            if wanted is None:
                return np.arange(self.partitions), self._rows, self._sizes
            return wanted, self._rows[wanted], self._sizes[wanted]
        if wanted is None:
            return selected, self._rows, self._sizes

        indices = selected.searchsorted(wanted)
        is_missing = selected.searchsorted(wanted, "right") == indices
        if is_missing.any():
            raise ConfigError(
                f"{self} was selected without partition {wanted[is_missing][0]}: select it too, "
                "or pass the handle that write_shuffle returned"
            )
        return wanted, self._rows[indices], self._sizes[indices]

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ShuffleOutput) and self._location.id == other._location.id

    def __hash__(self) -> int:
        return hash(self._location.id)

    def __repr__(self) -> str:
        counter = int.from_bytes(self._location.id[8:])
        if not self.node:
            token = self._location.id[:8].hex()
            return f"<output {token}-{counter} of {self.name!r} in {self.store or 'a store'}>"
        return f"<output {counter} of {self.name!r} on {self.node}>"

    def __reduce__(self) -> tuple[object, ...]:
        state = (
            tuple(self._layout),
            tuple(self._location),
            self._origin,
            _pack_array(self._selected),
            _pack_array(self._rows),
            _pack_array(self._sizes),
            self._owner,
            None if self._index is None else self._index.packed(),
            () if self._lineage is NO_LINEAGE else tuple(self._lineage),
        )
        return _unpickled, (HANDLE_VERSION, *state)


def _unreadable(layout: Layout, node: NodeId, output_id: bytes, lineage: Lineage) -> ShuffleOutput:
    """Build a handle that identifies an output but cannot be read."""
    location, none = Location(node, UNKNOWN_INCARNATION, output_id), NO_PARTITIONS
    return ShuffleOutput(layout, location, output_id, none, none, none, lineage=lineage)


def _parse_schema(serialized: bytes) -> pa.Schema:
    return pa.ipc.read_schema(pa.py_buffer(serialized))


_parse_schema_cached: Final = lru_cache(16)(_parse_schema)
_holder_of: Final = lru_cache(4096)(Holder)


@lru_cache(256)
def _intern_layout(layout: Layout) -> Layout:
    """Return one object for equal layouts, so that many handles store and pickle one schema."""
    return layout


# -- pickling ------------------------------------------------------------------------------


def _unpickled(version: int, *state: Any) -> ShuffleOutput:
    """Rebuild a handle. Stored pickles name this function, so it must not be renamed or moved."""
    if version > HANDLE_VERSION:
        raise NewerFormatError(
            f"this output handle has version {version}, from a newer release of Laminar: upgrade"
        )
    layout, location, origin, selected, rows, sizes, owner, index, lineage = _migrated(state)
    if selected:
        selected = _unpack_array_cached(*selected)  # many handles select the same partitions
    return ShuffleOutput(
        Layout(*layout),
        Location(*location),
        origin,
        selected,
        _unpack_array(*rows),
        _unpack_array(*sizes),
        owner,
        None if index is None else StoredIndex.unpack(*index),
        Lineage(*lineage) if lineage else NO_LINEAGE,
    )


def _migrated(state: tuple[Any, ...]) -> tuple[Any, ...]:
    """The ``state`` in the latest version. Versions have only added optional fields."""
    return (*state, None, None, None)[:9]


def _pack_array(array: Numbers | None) -> tuple[str, bytes] | None:
    return None if array is None else (array.dtype.str, array.tobytes())


def _unpack_array(dtype: str, data: bytes) -> Numbers:
    return np.frombuffer(data, dtype) if data else NO_PARTITIONS


_unpack_array_cached: Final = lru_cache(64)(_unpack_array)


# -- checks of the user's arguments --------------------------------------------------------


def validate_partitions(partitions: Partitions, count: int) -> Numbers:
    """Convert a ``partitions`` argument to an array, in the given order; a set is sorted.

    Raises ``ConfigError`` unless the partitions are distinct integers from 0 to ``count - 1``.
    """
    if type(partitions) is list and len(partitions) == 1 and type(partitions[0]) is int:
        partitions = partitions[0]
    if type(partitions) is int:
        partitions = range(partitions, partitions + 1)
    if (
        isinstance(partitions, range)
        and partitions.step == 1
        and 0 <= partitions.start <= partitions.stop <= count
    ):
        return np.arange(partitions.start, partitions.stop)

    values = list(partitions) if isinstance(partitions, Iterable) else [partitions]
    try:
        numbers = list(map(operator.index, values))
    except TypeError as error:
        raise ConfigError(f"partitions must be integers: {error}") from error
    if any(isinstance(value, bool) for value in values):
        raise ConfigError("partitions must be partition numbers, not booleans")
    for number in numbers:
        if not 0 <= number < count:
            raise ConfigError(f"partitions must be 0 to {count - 1}, got {number}")
    if len(set(numbers)) < len(numbers):
        repeated, _ = Counter(numbers).most_common(1)[0]
        raise ConfigError(f"partition {repeated} is listed twice: its rows would be duplicated")
    if isinstance(partitions, set | frozenset):
        numbers.sort()
    return np.array(numbers, np.int64)


def as_handle_list(outputs: ShuffleOutput | Iterable[ShuffleOutput]) -> list[ShuffleOutput]:
    """Convert one handle or several to a list. Raises ``ConfigError`` for any other item."""
    handles = [outputs] if isinstance(outputs, ShuffleOutput) else list(outputs)
    for handle in handles:  # the check of arguments does not consume an iterator
        if not isinstance(handle, ShuffleOutput):
            raise ConfigError(
                f"expected a handle that write_shuffle returned, got {type(handle).__name__}"
            )
    return handles


def common_fingerprint(outputs: Iterable[ShuffleOutput]) -> tuple[tuple[str, str], ...]:
    """The settings of all ``outputs``. A key of the null type lacks some, and so matches any."""
    found: dict[str, tuple[str, ShuffleOutput]] = {}
    for output in outputs:
        for setting, value in output._layout.fingerprint:
            first_value, first = found.setdefault(setting, (value, output))
            if not agree(setting, first_value, value):
                raise mismatch_error(setting, first, first_value, output, value)
    return tuple((setting, value) for setting, (value, _) in found.items())


def mismatch_error(
    setting: str,
    first: ShuffleOutput,
    first_value: object,
    second: ShuffleOutput,
    second_value: object,
) -> PartitionerMismatchError:
    """The error for two outputs that differ in ``setting``."""
    return PartitionerMismatchError(
        f"the outputs differ in {setting}: {first_value} in {first}, {second_value} in {second}; "
        "write them with the same options and key types"
    )
