"""Keyed state: rows that are updated in place by key and checkpointed incrementally.

Invariant: after :meth:`KeyedState.restore`, the state equals the state at the checkpoint's barrier,
restricted to the requested vnodes.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import chain
from threading import RLock
from typing import Any, Final, NamedTuple

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from laminar.arrow.codec import ArrowData, single_batch
from laminar.arrow.compaction import copied_array
from laminar.arrow.ipc_limits import check_carried
from laminar.arrow.nested_types import any_type
from laminar.arrow.pandas_index import without_undeclared_index
from laminar.config.arguments import checks_arguments
from laminar.errors import ConfigError, SchemaError
from laminar.partition.gather import decoded, gather, is_encoded, is_view
from laminar.partition.hashing import check_key_type, hash_columns, vnodes_of
from laminar.partition.partitioner import column_index, key_names
from laminar.state.chunks import WRITE_BYTES, Delta, RestoredDelta, least_rows, read_chunks
from laminar.state.columns import cast_columns, view_type
from laminar.state.index import Hashes, HashIndex, Same, Slots
from laminar.state.slots import SlotTable
from laminar.state.snapshot import AssignedParts, ChunkRef, StateParts
from laminar.storage.store import Store
from laminar.support.forks import is_free, refuse_after_fork

DELTAS_MAX: Final = 64
"""Maximum incremental snapshots between full ones, which bounds the chunks that a restore reads."""

CAPTURES_KEPT: Final = 4
"""The number of snapshots to which the state can roll back in memory."""

RESTORED_OBJECTS_MAX: Final = 1024
"""A restore from more objects is followed by a full snapshot, so restarts do not add up deltas."""

_METADATA: Final = b"laminar.state"


@dataclass(frozen=True, slots=True)
class CapturedState:
    """An immutable snapshot of the state."""

    deltas: Sequence[Delta | RestoredDelta]

    def write(self, store: Store, prefix: str, /) -> Sequence[ChunkRef]:
        """Write the missing chunks under ``prefix``, and return all chunks in order.

        Later ones override earlier ones. May be called in any thread, and again after an error.
        """
        return [*chain.from_iterable(delta.store(store, prefix) for delta in self.deltas)]

    @property
    def refs(self) -> Sequence[ChunkRef] | None:
        """The chunks, once all are stored."""
        refs = [delta.refs for delta in self.deltas]
        return None if None in refs else [*chain.from_iterable(filter(None, refs))]


class _Found(NamedTuple):
    """The cached result of the last lookup: a put of the same keys often follows."""

    keys: Sequence[pa.Array[Any]]
    hashes: Hashes
    slots: Slots


@checks_arguments()
class KeyedState:
    """An in-memory table with one row per key of the columns ``by``.

    Threads may share it: each call is atomic, but a ``get`` and a later ``put`` together are not.

    ``placed_by`` names the key columns that the upstream exchange partitions by, by default all.
    Equality follows the hash contract: null is a key, all NaNs are equal, and −0.0 equals 0.0.

    The schema comes from the first rows or :meth:`expect`, with dictionary and run-end encodings
    decoded. Text and binary columns are cast to its layout. Incompatible rows raise
    :class:`~laminar.errors.SchemaError`, or :class:`~laminar.errors.UnsupportedKeyError` for key
    columns, and change nothing.
    """

    def __init__(self, by: Sequence[str], *, placed_by: Sequence[str] | None = None) -> None:
        self.by = key_names(by)
        self.placed_by = self.by if placed_by is None else key_names(placed_by)
        if not set(self.placed_by) <= set(self.by):
            raise ConfigError(
                f"placed_by ({', '.join(self.placed_by)}) must be a subset of the key columns "
                f"({', '.join(self.by)})"
            )
        self.schema = pa.schema([])
        """The key columns, then the others. Empty until the schema is known."""
        self._index = HashIndex()
        self._table = SlotTable([], 0)
        self._captured: list[CapturedState] = []
        self._captures = 0
        self._found: _Found | None = None
        self.reserve: Callable[[int], None] = lambda _: None
        """Called with the size of a large allocation before it is made. If it raises, the state
        must be restored."""
        self._create_lock()

    def _create_lock(self) -> None:
        self._lock = RLock()  # for lookups too, because they change the cache
        refuse_after_fork(self, "keyed state", unless=lambda state: is_free(state._lock))

    def __getstate__(self) -> dict[str, object]:
        return {name: value for name, value in vars(self).items() if name != "_lock"}

    def __setstate__(self, attributes: dict[str, object]) -> None:
        vars(self).update(attributes)
        self._create_lock()

    def __len__(self) -> int:
        return len(self._table)

    @property
    def nbytes(self) -> int:
        """The memory that the rows, their index and the keys of the last lookup use."""
        keys = () if (found := self._found) is None else found.keys
        return self._rows_bytes + sum(key.get_total_buffer_size() for key in keys)

    @property
    def _rows_bytes(self) -> int:
        return self._table.nbytes + self._index.nbytes

    def expect(self, schema: pa.Schema) -> None:
        """Declare the columns, in any order. Raises if the state already has different ones."""
        schema = pa.schema([field.with_type(kept_type(field.type)) for field in schema])
        with self._lock:
            if not len(self.schema):
                self._declare(schema)
            elif sorted(schema.names) != sorted(self.schema.names):
                raise SchemaError(
                    f"the state has the columns {', '.join(self.schema.names)}, not "
                    f"{', '.join(schema.names)}"
                )
            else:
                self._check_types(schema)

    def _declare(self, schema: pa.Schema) -> None:
        keys = [schema.field(column_index(schema, name)) for name in self.by]
        for key in keys:
            check_key_type(key.type, key.name)
        ordered = pa.schema([*keys, *(field for field in schema if field.name not in self.by)])
        check_carried(ordered)
        for field in ordered:
            if any_type(field.type, is_encoded):
                raise SchemaError(
                    f"column {field.name!r} ({field.type}) has nested dictionaries or run-end "
                    "encoding, which state does not support: cast it"
                )
        if len(set(ordered.names)) < len(ordered):
            raise SchemaError(f"duplicate column names: {', '.join(schema.names)}")
        self.schema = ordered
        self._table = SlotTable([field.type for field in ordered], len(keys))

    def get(self, keys: ArrowData) -> pa.Table:
        """Return one row per row of ``keys``, in order; non-key columns of ``keys`` are ignored.

        Missing keys have null values.
        """
        # Outside the lock: an engine's threads may use the state to produce a lazy input.
        batch = single_batch(keys)
        with self._lock:
            arrays = self._columns(batch, len(self.by))
            if not len(self.schema):
                return pa.table(arrays, names=list(self.by))
            _, slots = self._find(arrays)
            values = [column.get(slots) for column in self._table.values]
            fields = [field.with_nullable(True) for field in self.schema]
            return pa.table([*arrays, *values], schema=pa.schema(fields))

    def contains(self, keys: ArrowData) -> npt.NDArray[np.bool_]:
        """Whether each key has a row, in the order of ``keys``."""
        batch = single_batch(keys)
        with self._lock:
            _, slots = self._find(self._columns(batch, len(self.by)))
            return slots >= 0

    def put(self, rows: ArrowData) -> None:
        """Upsert ``rows``. If a key occurs more than once, its last row wins."""
        batch = single_batch(without_undeclared_index(rows, self.schema or None))
        with self._lock:
            self.expect(batch.schema)
            columns = self._columns(batch, len(self.schema))
            keys, values = columns[: len(self.by)], columns[len(self.by) :]
            hashes, slots = self._find(keys)
            absent = np.flatnonzero(slots < 0)
            if len(absent):
                slots = slots.copy()
                slots[absent] = self._add(hashes[absent], [_picked(key, absent) for key in keys])
            self._table.set(slots, values)

    def delete(self, keys: ArrowData) -> None:
        """Delete these keys, ignoring missing ones."""
        batch = single_batch(keys)
        with self._lock:
            _, slots = self._find(self._columns(batch, len(self.by)))
            slots = np.sort(slots)  # np.unique builds a hash set, which is many times slower
            self._remove(slots[np.diff(slots, prepend=-1) > 0])  # neither repeated nor missing (-1)

    def rows(self) -> pa.Table:
        """All rows, in no particular order."""
        with self._lock:
            return self._rows(self._table.slots())

    def scan(self, predicate: pc.Expression) -> pa.Table:
        """The rows for which ``predicate`` is true, such as ``pc.field("window") < end``."""
        with self._lock:
            if not len(self):
                return self.rows()
            return self._rows(self._table.select(self.schema.names, predicate))

    def capture(self) -> CapturedState:
        """Take a snapshot for a checkpoint: usually incremental, periodically full."""
        with self._lock:
            if not len(self.schema):
                return CapturedState(())
            changed, removed = self._table.begin()
            before = self._captured[-1].deltas if self._captured else ()
            count = len(changed) + sum(len(slots) for slots, *_ in removed)
            rows = count + sum(delta.count for delta in before)
            if before and (len(before) >= DELTAS_MAX or rows > 2 * len(self)):
                before, removed, changed = (), [], self._table.slots()
                count = len(changed)
            if count:
                self._captures += 1
                self.reserve(
                    len(changed) * self._table.row_bytes + min(WRITE_BYTES, self._rows_bytes)
                )
                columns = [column.frozen(changed) for column in self._table]
                schema = self.schema.with_metadata({_METADATA: self._identity})
                gone = [keys for *_, keys in removed]
                delta = Delta(self._captures, schema, self.placed_by, columns, count, gone)
                before = (*before, delta)
            self._captured.append(CapturedState(before))
            self._forget()
            return self._captured[-1]

    def restore(self, parts: StateParts, store: Store) -> None:
        """Replace the state with a checkpoint's: from each list of chunks, the rows of its vnodes.

        Chunks that this instance wrote are restored by in-memory rollback where possible. After an
        error the state is empty. Raises :class:`~laminar.errors.CorruptObjectError` for corrupt
        chunks, and :class:`~laminar.errors.SchemaError` for those of a different state.
        """
        with self._lock:
            if isinstance(parts, AssignedParts):
                parts.held_by(self)
            try:
                others = [part for part in parts if not self._go_back(*part)]
                if len(others) == len(parts):
                    self._clear()
                if others:
                    self._captured = []
                    self._table.undos = []
                restored = self._read(others, store)
                # Only a running job keeps the chunks of its last checkpoint until the next one.
                if isinstance(parts, AssignedParts) and len(others) == len(parts) and len(self):
                    objects = {chunk.name for chunks, _, _ in parts for chunk in chunks}
                    if len(objects) <= RESTORED_OBJECTS_MAX:
                        self._table.start_undo()
                        self._captured = [CapturedState((restored,))]
            except BaseException:
                self._clear()
                raise

    def _read(self, parts: StateParts, store: Store) -> RestoredDelta:
        restored = RestoredDelta(store, self.placed_by)
        keys = sum(least_rows(chunks) * len(vnodes) // count for chunks, vnodes, count in parts)
        self._reserve(keys)
        for chunks, vnodes, vnode_count in parts:
            for batch, chunk in read_chunks(store, chunks, self.placed_by, vnodes, vnode_count):
                self._check_identity(batch.schema)
                apply = self.delete if chunk.removed else self._load
                apply(batch.replace_schema_metadata(None))
                restored.add(chunk, batch.num_rows, vnodes, vnode_count)
                self.reserve(0)
        return restored

    def _load(self, rows: pa.RecordBatch) -> None:
        """Add restored rows."""
        self.put(rows)

    def _columns(self, batch: pa.RecordBatch, count: int) -> list[pa.Array[Any]]:
        """The first ``count`` columns of the state in ``batch``, checked."""
        names = self.schema.names[:count] or self.by
        indices = [column_index(batch.schema, name) for name in names]
        columns = [kept_values(batch.column(index)) for index in indices]
        if not len(self.schema):
            return columns
        types = [column.type for column in columns]
        self._check_types(pa.schema(list(zip(names, types, strict=True))))
        return cast_columns(columns, self.schema.types)

    def _check_types(self, schema: pa.Schema) -> None:
        for field in schema:
            kind = self.schema.field(field.name).type
            if not is_interchangeable(field.type, kind):
                raise SchemaError(
                    f"column {field.name!r} is {kind} in the state, and {field.type} here: cast it"
                )

    @property
    def _identity(self) -> bytes:
        return json.dumps([self.by, self.placed_by]).encode()

    def _check_identity(self, schema: pa.Schema) -> None:
        found = (schema.metadata or {}).get(_METADATA)
        if found != self._identity:
            raise SchemaError(
                f"the checkpoint has state keyed by {(found or b'').decode()}, but this operator "
                f"is keyed by {self._identity.decode()} (key and partitioning columns): give the "
                "operator another name, or its old key"
            )

    def _find(self, keys: Sequence[pa.Array[Any]]) -> tuple[Hashes, Slots]:
        """The hashes and slots of these keys; the slot of a missing key is -1."""
        found = self._found
        if found is None or not all(map(pa.Array.equals, keys, found.keys)):
            hashes = hash_columns(keys)
            slots = self._index.find(hashes, self._same(keys))
            # Keys may share the memory of a whole batch, or of a DataFrame that changes in place.
            copies = [
                copied_array(key) if any_type(key.type, is_view) else pa.concat_arrays([key])
                for key in keys
            ]
            found = self._found = _Found(copies, hashes, slots)
        return found.hashes, found.slots

    def _same(self, keys: Sequence[pa.Array[Any]]) -> Same:
        def same(rows: Slots, slots: Slots) -> Any:
            equal = np.ones(len(rows), np.bool_)
            for column, array in zip(self._table.keys, keys, strict=False):
                equal &= column.same(slots, _picked(array, rows))
            return equal

        return same

    def _add(self, hashes: Hashes, keys: Sequence[pa.Array[Any]]) -> Slots:
        """Insert missing keys and return their slots; duplicate keys share one slot."""
        self._found = None
        self._reserve(len(hashes))
        self.reserve(self._table.growth_bytes(len(hashes)))
        slots = self._table.add(hashes, keys)
        settled = self._index.insert(hashes, slots, self._same(keys))
        twins = slots[settled != slots]
        if len(twins):
            self._table.remove(twins)
        return settled

    def _reserve(self, keys: int) -> None:
        if self._index.is_full(keys):
            self.reserve(self._index.growth_bytes(len(self) + keys))
            self._index.rebuild(self._table.live_blocks(), len(self) + keys)

    def _remove(self, slots: Slots) -> None:
        """Remove the rows in these distinct slots."""
        self._found = None
        self._index.remove(self._table.hashes(slots), slots)
        self._table.remove(slots)

    def _rows(self, slots: Slots) -> pa.Table:
        self.reserve(len(slots) * self._rows_bytes // max(1, len(self)))
        return pa.table([column.get(slots) for column in self._table], schema=self.schema)

    def _forget(self) -> None:
        """Drop the oldest undo logs while there are too many, or they outgrow the state."""
        undos = self._table.undos
        while len(undos) > 1 and (
            len(undos) > CAPTURES_KEPT or sum(undo.rows for undo in undos) > len(self)
        ):
            del undos[0], self._captured[0]

    def _clear(self) -> None:
        self._found = None
        self._index = HashIndex()
        self._table = SlotTable([field.type for field in self.schema], len(self.by))
        self._captured = []

    def _go_back(self, chunks: Sequence[ChunkRef], vnodes: Sequence[int], vnode_count: int) -> bool:
        """Roll back to the retained snapshot with these chunks, if any, keeping only ``vnodes``."""
        refs = [captured.refs for captured in self._captured]
        if list(chunks) not in refs:
            return False
        captures = len(refs) - refs.index(list(chunks))
        self._found = None
        self._table.go_back(captures)
        del self._captured[len(refs) - captures + 1 :]
        self._index.rebuild(self._table.live_blocks(), len(self))
        wanted = np.zeros(vnode_count, np.bool_)
        wanted[list(vnodes)] = True
        slots = self._table.slots()
        hashes = self._table.hashes(slots)
        if self.placed_by != self.by:
            columns = dict(zip(self.schema.names, self._table, strict=True))
            hashes = hash_columns([columns[name].get(slots) for name in self.placed_by])
        self._remove(slots[~wanted[vnodes_of(hashes, vnode_count)]])
        return True


def is_interchangeable(left: pa.DataType, right: pa.DataType) -> bool:
    """Whether two types are equal but for the layout of text or bytes, which varies by library."""
    return left == right or (view_type(left) is not None and view_type(left) == view_type(right))


def kept_type(kind: Any) -> pa.DataType:
    """The type that a column of ``kind`` has in state: that of its values."""
    value_type: pa.DataType = kind.value_type if is_encoded(kind) else kind
    return value_type


def kept_values(column: pa.Array[Any]) -> pa.Array[Any]:
    """``column`` with its :func:`kept_type`."""
    return decoded(column) if is_encoded(column.type) else column


def _picked(array: pa.Array[Any], rows: Slots) -> pa.Array[Any]:
    """The values at ``rows``, which must be ascending and distinct."""
    return array if len(rows) == len(array) else gather(array, rows)
