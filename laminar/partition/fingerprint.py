"""Partitioner fingerprints: everything that decides which node gets a key, as named values.

Pure. Names and values cross the wire, so they never change. Only names that both sides have are
compared: a node learns its key types from its first rows, and a later release may add names.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from hashlib import blake2b
from itertools import islice
from typing import Any, Final, TypeAlias

import numpy as np
import pyarrow as pa
import pyarrow.types as pat

from laminar.errors import PartitionerMismatchError
from laminar.partition.gather import is_encoded, value_type
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.partition.hashing import HASH_VERSION
from laminar.partition.keyless_partitioners import (
    BroadcastPartitioner,
    CustomPartitioner,
    RoundRobinPartitioner,
    SinglePartitioner,
)
from laminar.partition.numbered_partitioner import NumberedPartitioner
from laminar.partition.partitioner import Column, Partitioner
from laminar.partition.placement import PLACEMENT_VERSION
from laminar.partition.range_partitioner import RangePartitioner

Fingerprint: TypeAlias = Mapping[str, str]

_VALUE_LENGTH_MAX: Final = 100
_NAMES_MAX: Final = 128
"""Keeps the fingerprint of a key with very many fields within a frame."""

_KINDS: Final = {
    HashPartitioner: "hash",
    RangePartitioner: "range",
    CustomPartitioner: "custom",
}

_CLASSES: Final = (
    (pat.is_integer, "integer"),
    (pat.is_floating, "float"),
    (pat.is_boolean, "boolean"),
    (pat.is_decimal, "decimal"),
    (pat.is_date, "instant"),
    (pat.is_timestamp, "instant"),
    (pat.is_time, "time"),
    (pat.is_duration, "duration"),
)


class Agreement:
    """Checks that all senders of one exchange place keys alike."""

    def __init__(self, exchange: str, node: str, partitioner: Partitioner, *, sends: bool) -> None:
        self.own: Fingerprint = fingerprint(partitioner) if sends else {}
        """This node's fingerprint. It is replaced, never modified."""
        self._exchange, self._node = exchange, node
        self._seen: dict[str, tuple[str, str]] = {}
        """The first value of each name, and the node that had it."""
        self._checked: dict[str, Fingerprint] = {}
        self._hash = self.own.get("hash function", "")
        self._key_types: dict[tuple[int, Column], pa.DataType | None] = {}
        if sends and isinstance(partitioner, HashPartitioner) and len(partitioner.nodes) > 1:
            self._key_types = dict.fromkeys(enumerate(partitioner.columns, 1))
        self._without_values: tuple[Column, ...] = ()
        """The key columns whose type in the latest batch is not learned yet."""
        self.check(node, self.own)

    def check(self, node: str, theirs: Fingerprint) -> None:
        """Raise :class:`PartitionerMismatchError` if ``theirs`` contradicts an earlier one."""
        if self._checked.get(node) is theirs:
            return
        for name, value in theirs.items():
            expected, first = self._seen.get(name, (value, node))
            if not agree(name, value, expected):
                raise PartitionerMismatchError(
                    f"the partitioners of exchange {self._exchange!r} differ in {name}: {expected} "
                    f"on {first}, {'then ' * (first == node)}{value} on {node}; "
                    "use the same partitioner and key types on every node"
                )
            if len(self._seen) < 4 * _NAMES_MAX:  # peers choose the names
                self._seen[name] = expected, first
        self._checked[node] = theirs

    def learn(self, batch: pa.RecordBatch) -> bool:
        """Add the key types of ``batch`` to :attr:`own`; return whether that changed it."""
        before, without_values = self.own, []
        for (number, name), known in self._key_types.items():
            column = batch.column(name)
            if known is not None and column.type == known:
                continue
            # Without values the type is often a reader's guess, and nulls hash alike in all types.
            if column.null_count == len(column):
                without_values.append(name)
                continue
            found = key_classes(number, column.type, self._hash)
            self.check(self._node, found)
            self.own = dict(islice({**self.own, **found}.items(), _NAMES_MAX))
            self._key_types[number, name] = column.type
        self._without_values = tuple(without_values)
        return self.own is not before

    def would_learn(self, batch: pa.RecordBatch) -> bool:
        """Whether :meth:`learn` has work with ``batch``, which has the schema of the latest one."""
        names = self._without_values
        return bool(names) and any(batch.column(name).null_count < len(batch) for name in names)


def agree(name: str, one: str, other: str) -> bool:
    """Whether two values of ``name`` place keys alike. Engines match fields in any letter case."""
    if one == other or not name.startswith("the fields of key"):
        return one == other
    fields = one.lower()[1:-1].split(", ")
    return one.lower() == other.lower() and len(set(fields)) == len(fields)


def fingerprint(partitioner: Partitioner) -> Fingerprint:
    """The fingerprint of ``partitioner`` without the key types that are learned from rows."""
    return {name: _short(str(value)) for name, value in _describe(partitioner)}


def _describe(partitioner: Partitioner) -> Iterator[tuple[str, object]]:
    if isinstance(partitioner, BroadcastPartitioner):
        return  # its rows meet every key, as in a broadcast join
    if isinstance(partitioner, RoundRobinPartitioner | SinglePartitioner):
        yield "kind", "keyless"  # no key can be split, so each sender may choose its own nodes
        return
    nodes = partitioner.nodes
    yield from (("kind", name) for kind, name in _KINDS.items() if isinstance(partitioner, kind))
    yield "nodes", f"[{', '.join(sorted(nodes))}]"
    if isinstance(partitioner, NumberedPartitioner):
        yield from partitioner.description.items()
    if isinstance(partitioner, RangePartitioner | CustomPartitioner):
        yield "node order", f"[{', '.join(nodes)}]"
    if isinstance(partitioner, HashPartitioner):
        yield from _describe_key(partitioner.columns)
        yield "hash function", partitioner.hash
        yield "hash version", HASH_VERSION
        yield "placement version", PLACEMENT_VERSION
        yield "vnodes", partitioner.vnode_count
        ranks = np.argsort(np.argsort(nodes))  # the order in which nodes are listed is irrelevant
        yield "placement", _digest(ranks[partitioner.placement].astype("<u4").tobytes())
    elif isinstance(partitioner, RangePartitioner):
        yield from _describe_key(tuple(partitioner.by))
        yield "sort order", ", ".join(_sort_order(partitioner))
        yield "boundaries", "; ".join(map(_boundaries, partitioner.boundaries.columns))


def _sort_order(ranges: RangePartitioner) -> Iterator[str]:
    orders, nulls = list(ranges.by.values()), ranges._null_orders
    yield from orders
    yield f"nulls {nulls[0] if len(set(nulls)) == 1 else ' '.join(nulls)}"
    # Stored outputs without this note have NaN beside the nulls, and ranges that end within zeros.
    *leading, last = map(pat.is_floating, ranges.boundaries.schema.types)
    if any(leading) or (last and (orders[-1] == "ascending") != (nulls[-1] == "at_end")):
        yield "floats as in SQL"


def _describe_key(columns: tuple[Column, ...]) -> Iterator[tuple[str, object]]:
    yield "the number of key columns", len(columns)
    # The sides of a join may name their keys differently; the same names must be in one order.
    if names := [column for column in columns if isinstance(column, str)]:
        yield _short(f"the order of the keys {', '.join(sorted(names))}"), f"({', '.join(names)})"


def _boundaries(column: Any) -> str:
    kind = column.type
    if pat.is_temporal(kind):  # as Python objects they depend on whether pandas is installed
        ticks = column.cast(pa.int32() if kind.bit_width == 32 else pa.int64())
        return f"{ticks.to_pylist()} {getattr(kind, 'unit', kind)}"
    return ascii(column.to_pylist())


def key_classes(number: int, kind: pa.DataType, function: str) -> Fingerprint:
    """The part of a fingerprint that describes the type of key column ``number``.

    If two types differ in no name that both have, keys that an engine finds equal hash equally.
    """
    classes = [("type", path, name) for path, name in hash_classes(kind, function).items()]
    return {
        _short(f"the {what} of key {number}{path}"): _short(value)
        for what, path, value in (*classes, *_meaning(kind))
    }


def keys_colocate(kinds: Iterable[pa.DataType]) -> bool:
    """Whether equal keys of these types get the same partition, as exchanges check it."""
    seen: dict[str, str] = {}
    return all(
        agree(name, value, seen.setdefault(name, value))
        for kind in kinds
        for name, value in key_classes(1, kind, "laminar").items()
    )


def _meaning(kind: Any, path: str = "") -> Iterator[tuple[str, str, str]]:
    """What engines compare by and the hash ignores."""
    is_extension = False
    while True:
        if isinstance(kind, pa.BaseExtensionType):
            kind, is_extension = kind.storage_type, True
        elif is_encoded(kind):
            kind = kind.value_type
        else:
            break
    if kind in (pa.string(), pa.large_string(), pa.string_view()):
        yield "encoding", path, "text"
    elif is_extension and _class_of(kind, "laminar") == "bytes":
        yield "encoding", path, "a binary type such as UUID"  # engines parse text into it
    elif pat.is_timestamp(kind) or pat.is_date(kind):
        yield "time zone", path, "a zone" if getattr(kind, "tz", None) else "no zone"
    elif pat.is_struct(kind):
        yield "fields", path, f"({', '.join(field.name for field in kind)})"
    for index in range(kind.num_fields):
        yield from _meaning(kind.field(index).type, f"{path}.{index + 1}")


def hash_classes(kind: Any, hash: str = "laminar") -> dict[str, str]:  # noqa: A002
    """The hash class of a key type under ``""``, and those of nested fields under ``".1"``, ….

    Equal values of one class have equal hashes. The null type fits every class and has no entry.
    """
    kind = value_type(kind)
    if pat.is_null(kind):
        return {}
    classes = {"": _class_of(kind, hash)}
    for index in range(kind.num_fields):
        inner = hash_classes(kind.field(index).type, hash)
        classes |= {f".{index + 1}{path}": name for path, name in inner.items()}
    return classes


def _class_of(kind: Any, function: str) -> str:
    if pat.is_struct(kind):
        return f"struct of {kind.num_fields}"
    if kind.num_fields:
        return "list"
    name = next((name for matches, name in _CLASSES if matches(kind)), "bytes")
    if function not in ("spark", "iceberg"):
        return name
    # These two hash the stored representation, not the value.
    if name == "decimal":
        name = f"decimal of scale {kind.scale}"
        name += " above 18 digits" * (function == "spark" and kind.precision > 18)
    elif pat.is_date(kind):
        name = "date"
    elif function == "spark" and name in ("integer", "float"):
        bits = kind.bit_width * (2 if pat.is_unsigned_integer(kind) else 1)
        name = f"{max(32, bits)}-bit {name}"
    return name


def _short(text: str) -> str:
    if len(text) <= _VALUE_LENGTH_MAX:
        return text
    return f"{text[: _VALUE_LENGTH_MAX - 20]}... {_digest(text.encode())}"


def _digest(data: bytes) -> str:
    return blake2b(data, digest_size=8).hexdigest()
