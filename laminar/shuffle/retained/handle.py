"""``ShuffleOutput``: the handle of a retained output, and the checks that handles agree. Pure."""

from __future__ import annotations

import operator
from collections import Counter
from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple, TypeAlias

import numpy as np
import pyarrow as pa

from laminar.arrow.buffer.segments import Numbers, narrowed
from laminar.arrow.fixed_schema import FixedSchema
from laminar.errors import ConfigError, NewerFormatError, PartitionerMismatchError, SchemaError
from laminar.model import NodeId
from laminar.partition.fingerprint import agree
from laminar.shuffle.retained import origins
from laminar.shuffle.retained.origins import Origins

HANDLE_VERSION: Final = 2
"""Version 2 adds the sources of a merge, and the owner. A handle without them is pickled as version
1, so that nodes of the previous release can read its output."""

NO_PARTITIONS: Final = np.empty(0, np.uint8)

_UNKNOWN: Final = -1
"""The incarnation in a handle that only identifies an output."""

Partitions: TypeAlias = int | Iterable[int]


class Layout(NamedTuple):
    """What the outputs of one shuffle have in common."""

    name: str
    partitions: int
    schema: bytes
    key_positions: tuple[int, ...]
    fingerprint: tuple[tuple[str, str], ...]


class Location(NamedTuple):
    """Where an output is, and how it is stored."""

    node: NodeId
    incarnation: int
    id: bytes
    stored_bytes: int
    largest_bytes: int
    """The size of its largest block."""
    header_bytes: int
    shared_bytes: int
    """About what a range of partitions brings along of its neighbours' rows."""


class ShuffleOutput:
    """The handle of one task's output; created by :meth:`laminar.Node.write_shuffle`.

    It is immutable, hashable and picklable, and has at most 8 bytes per partition below 4 GiB.
    Handles are equal if they name the same output on the same node, whatever they :meth:`select`.
    """

    __slots__ = ("_layout", "_location", "_origin", "_owner", "_rows", "_selected", "_sizes")

    def __init__(
        self,
        layout: Layout,
        location: Location,
        origin: bytes | Origins,
        selected: Numbers | None,
        rows: Numbers,
        sizes: Numbers,
        owner: NodeId | None = None,
    ) -> None:
        self._layout, self._location, self._owner = _interned(layout), location, owner
        self._origin = origin
        """The id under which the rows were first written, or the sources of a merge."""
        self._selected = selected
        """The partitions that the arrays describe, ascending; ``None`` for all."""
        self._rows, self._sizes = rows, sizes

    @property
    def name(self) -> str:
        """The name of the shuffle."""
        return self._layout.name

    @property
    def node(self) -> NodeId:
        """The node that holds the output."""
        return self._location.node

    @property
    def owner(self) -> NodeId | None:
        """The node at whose death or departure the output is freed, if there is one."""
        return self._owner

    @property
    def sources(self) -> frozenset[ShuffleOutput]:
        """The written outputs whose rows this one has: what to write again if it is lost.

        They equal the handles that ``write_shuffle`` returned, through any merges and copies, and
        cannot be read. An output that was neither merged nor copied is its own source.
        """
        return frozenset(
            _source(self._layout, NodeId(node), identity)
            for identity, node in origins.members(self._origins)
        )

    @property
    def _origins(self) -> Origins:
        if isinstance(self._origin, bytes):
            return origins.origin_of(self._origin, self.node)
        return self._origin

    @property
    def partitions(self) -> int:
        """The number of partitions of the shuffle."""
        return self._layout.partitions

    @property
    def schema(self) -> pa.Schema:
        """The schema of the rows."""
        serialized = self._layout.schema
        # The meaning of an extension type changes when it is registered.
        parse = _schema_of.__wrapped__ if b"ARROW:extension" in serialized else _schema_of
        return parse(serialized)

    @property
    def rows(self) -> int:
        """The rows of all partitions."""
        return int(self._rows.sum())

    @property
    def size_bytes(self) -> int:
        """The size of all partitions."""
        return int(self._sizes.sum())

    @property
    def partition_rows(self) -> Counter[int]:
        """The rows of each partition that has any."""
        return self._by_partition(self._rows)

    @property
    def partition_bytes(self) -> Counter[int]:
        """The size of each partition as Arrow data, without dictionaries that blocks share."""
        return self._by_partition(self._sizes)

    def select(self, partitions: Partitions) -> ShuffleOutput:
        """A handle for just these partitions: all that the task which reads them needs."""
        selected, rows, sizes = self._of(np.sort(checked_partitions(partitions, self.partitions)))
        return self._describing(narrowed(selected), rows, sizes)

    def _describing(self, selected: Numbers | None, rows: Numbers, sizes: Numbers) -> ShuffleOutput:
        """An equal handle that describes the ``selected`` partitions."""
        return ShuffleOutput(
            self._layout, self._location, self._origin, selected, rows, sizes, self._owner
        )

    def _bare(self) -> ShuffleOutput:
        """An equal handle that describes no partition."""
        return self._describing(NO_PARTITIONS, NO_PARTITIONS, NO_PARTITIONS)

    def check_copartitioned(self, other: ShuffleOutput) -> None:
        """Raise ``PartitionerMismatchError`` unless equal keys are in the same partition of both.

        A join by partition needs that of its two sides.
        """
        theirs = dict(other._layout.fingerprint)
        for what, value in self._layout.fingerprint:
            if not agree(what, value, theirs.get(what, value)):
                raise _mismatch(what, self, value, other, theirs[what])

    def _by_partition(self, values: Numbers) -> Counter[int]:
        filled = np.flatnonzero(self._rows)
        numbers = filled if self._selected is None else self._selected[filled]
        return Counter(dict(zip(numbers.tolist(), values[filled].tolist(), strict=True)))

    def _of(self, wanted: Numbers | None) -> tuple[Numbers, Numbers, Numbers]:
        """The ``wanted`` partitions, by default all that it describes, their rows and sizes."""
        selected = self._selected
        if wanted is None:
            numbers = np.arange(self.partitions) if selected is None else selected
            return numbers, self._rows, self._sizes
        places = wanted
        if selected is not None:
            places = selected.searchsorted(wanted)
            if (missing := selected.searchsorted(wanted, "right") == places).any():
                raise ConfigError(
                    f"{self} was selected without partition {wanted[missing][0]}: select it too, "
                    "or pass the handle that write_shuffle returned"
                )
        return wanted, self._rows[places], self._sizes[places]

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ShuffleOutput) and self._location.id == other._location.id

    def __hash__(self) -> int:
        return hash(self._location.id)

    def __repr__(self) -> str:
        return f"<output {int.from_bytes(self._location.id[8:])} of {self.name!r} on {self.node}>"

    def __reduce__(self) -> tuple[object, ...]:
        arrays = self._selected, self._rows, self._sizes
        packed = [None if it is None else (it.dtype.str, it.tobytes()) for it in arrays]
        plain = tuple(self._layout), tuple(self._location), self._origin
        if self._owner is None and isinstance(self._origin, bytes):
            return _unpickled, (1, *plain, *packed)
        return _unpickled, (HANDLE_VERSION, *plain, *packed, self._owner)


def _source(layout: Layout, node: NodeId, identity: bytes) -> ShuffleOutput:
    location = Location(node, _UNKNOWN, identity, 0, 0, 0, 0)
    return ShuffleOutput(layout, location, identity, NO_PARTITIONS, NO_PARTITIONS, NO_PARTITIONS)


def _unpickled(version: int, *state: Any) -> ShuffleOutput:
    if version > HANDLE_VERSION:
        raise NewerFormatError(
            f"this output handle has version {version}, from a newer release of Laminar: upgrade"
        )
    layout, location, origin = state[:3]
    selected, rows, sizes = state[3:6]
    arrays = selected and _shared_array(*selected), _array(*rows), _array(*sizes)
    return ShuffleOutput(Layout(*layout), Location(*location), origin, *arrays, *state[6:])


def _array(dtype: str, data: bytes) -> Numbers:
    return np.frombuffer(data, dtype) if data else NO_PARTITIONS


_shared_array: Final = lru_cache(64)(_array)
"""Many handles select the same partitions."""


@lru_cache(16)
def _schema_of(serialized: bytes) -> pa.Schema:
    return pa.ipc.read_schema(pa.py_buffer(serialized))


@lru_cache(256)
def _interned(layout: Layout) -> Layout:
    """One object for equal layouts, so that a list of handles has, and pickles, one schema."""
    return layout


def checked_partitions(given: Partitions, count: int) -> Numbers:
    """Distinct partitions, in the given order; a set is sorted. Raises ``ConfigError``."""
    if type(given) is int:
        given = range(given, given + 1)
    if isinstance(given, range) and given.step == 1 and 0 <= given.start <= given.stop <= count:
        return np.arange(given.start, given.stop)
    listed = list(given) if isinstance(given, Iterable) else [given]
    try:
        numbers = list(map(operator.index, listed))
    except TypeError as error:
        raise ConfigError(f"partitions must be integers: {error}") from error
    if any(isinstance(each, bool) for each in listed):
        raise ConfigError("partitions must be partition numbers, not booleans")
    if wrong := [number for number in numbers if not 0 <= number < count]:
        raise ConfigError(f"partitions must be 0 to {count - 1}, got {wrong[0]}")
    if len(set(numbers)) < len(numbers):
        ((repeated, _),) = Counter(numbers).most_common(1)
        raise ConfigError(f"partition {repeated} is listed twice: its rows would be duplicated")
    return np.array(sorted(numbers) if isinstance(given, set | frozenset) else numbers, np.int64)


def checked_handle(given: object) -> ShuffleOutput:
    """``given``, if it is a handle. Raises ``ConfigError``."""
    if not isinstance(given, ShuffleOutput):
        raise ConfigError(
            f"expected a handle that write_shuffle returned, got {type(given).__name__}"
        )
    return given


def listed_handles(given: ShuffleOutput | Iterable[ShuffleOutput]) -> list[ShuffleOutput]:
    """One handle or several, as a list. Raises ``ConfigError``."""
    return list(map(checked_handle, given if isinstance(given, Iterable) else [given]))


def check_agreement(outputs: Sequence[ShuffleOutput], schema: pa.Schema) -> None:
    """Raise unless all have ``schema`` and place keys alike, as the nodes of a shuffle must."""
    expected, keys = FixedSchema(schema), dict[str, ShuffleOutput]()
    for output in {each._layout: each for each in outputs}.values():
        outputs[0].check_copartitioned(output)
        try:
            expected.check(output.schema)
        except SchemaError as error:
            raise SchemaError(f"{output} has another schema than the read: {error}") from None
        first = keys.setdefault(output.name, output)
        if first._layout.key_positions != output._layout.key_positions:
            one, other = (
                [schema.names[n] for n in it._layout.key_positions] for it in (first, output)
            )
            raise _mismatch("the key columns", first, one, output, other)


def check_distinct(outputs: Sequence[ShuffleOutput], wanted: Numbers | None) -> None:
    """Raise ``ConfigError`` if a partition would be read twice, or is not in a handle."""
    for output in outputs:
        if output._location.incarnation == _UNKNOWN:
            raise ConfigError(
                f"{output} is from the sources of a handle, which only identify outputs: pass the "
                "handle that write_shuffle returned"
            )
        if output._selected is not None:
            output._of(wanted)
    if origins.are_disjoint(output._origins for output in outputs):
        return
    seen: dict[bytes, list[ShuffleOutput]] = {}
    for output in outputs:
        for identity, _ in origins.members(output._origins):
            seen.setdefault(identity, []).append(output)
    for same in (each for each in seen.values() if len(each) > 1):
        numbers = np.concatenate([each._of(wanted)[0] for each in same])
        if len(np.unique(numbers)) < len(numbers):
            raise ConfigError(
                f"{same[0]} and {same[1]} have the same rows, which would be duplicated: pass one "
                "handle per task, and no source beside its merged output or its copy"
            )


def _mismatch(
    what: str, first: ShuffleOutput, one: object, second: ShuffleOutput, other: object
) -> PartitionerMismatchError:
    return PartitionerMismatchError(
        f"the outputs differ in {what}: {one} in {first}, {other} in {second}; write them with the "
        "same options and key types"
    )
