"""Concatenates and copies batches of one schema, where that changes no value and no order."""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Set
from functools import cached_property
from typing import Any, Final, NamedTuple

import pyarrow as pa
import pyarrow.types as pat

from laminar.arrow.codec import copied, empty_batch, encoded_columns, size_of
from laminar.arrow.compaction import columns_to_trim, trim
from laminar.arrow.dictionaries import dictionaries_in, index_schema
from laminar.arrow.pruning import pruned
from laminar.arrow.unifying import concat
from laminar.arrow.views import with_views, without_views
from laminar.partition.gather import is_view, unused_view_bytes
from laminar.support.schema_cache import once_per_schema

UNIFIED_BYTES_MAX: Final = 16 << 20
"""Dictionaries that are larger together are not unified."""

_TEXT_IDS: Final = (pa.string().id, pa.large_string().id)


class _Facts(NamedTuple):
    grain_bytes: int
    untrimmed: tuple[int, ...]
    views: tuple[int, ...]
    unifies: bool
    concat_copies: bool


@once_per_schema
def _inspect(schema: pa.Schema) -> _Facts:
    """Each write inspects its schema twice, which would cost as much as sorting a MiB."""
    kinds = schema.types
    return _Facts(
        2048 + 8 * size_of(empty_batch(schema)),
        tuple(n for n in columns_to_trim(schema) if not is_view(kinds[n])),
        tuple(n for n, kind in enumerate(kinds) if is_view(kind)),
        all(_may_be_unified(kinds[n]) for n in encoded_columns(schema)),
        bool(kinds) and all(map(_is_copied_by_concat, kinds)),
    )


class Concatenator:
    """Inspects ``schema`` once, for any number of its batches."""

    def __init__(self, schema: pa.Schema, unified_bytes_max: int = UNIFIED_BYTES_MAX) -> None:
        self.schema = schema
        self.pruned_columns: list[int] = []
        """The columns whose large dictionaries lose the values that a batch does not use."""
        facts = _inspect(schema)
        self.grain_bytes = facts.grain_bytes
        """The size below which a batch costs more in metadata and calls than in its rows."""
        self.encoded_columns = encoded_columns(schema)
        self._untrimmed, self._views, self._unifies, self._concat_copies = facts[1:]
        self._unified_bytes_max = min(unified_bytes_max, UNIFIED_BYTES_MAX)

    @cached_property
    def index_schema(self) -> pa.Schema:
        """The schema with indices in place of dictionary-encoded arrays."""
        return index_schema(self.schema) if self.encoded_columns else self.schema

    def size_of(self, batch: pa.RecordBatch) -> int:
        """About the size of the rows of ``batch``, even if it is a slice of a view array."""
        size = size_of(batch)
        for number in self._views:
            size -= max(0, unused_view_bytes(batch.column(number)))
        return size

    def copy(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """The rows of ``batch`` in buffers of their own; dictionaries are shared."""
        if not self._concat_copies or not batch.num_rows:
            return copied(batch)
        return concat([batch, batch.slice(0, 0)])  # faster than gathering; one alone may be shared

    def for_sorting(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """``batch`` in types that are cheap to sort and slice; :meth:`trim` restores the schema."""
        return without_views(batch, self._views)

    def count_plain_views(self, batch: pa.RecordBatch) -> int:
        """The number of view columns that :meth:`for_sorting` has converted in ``batch``."""
        return sum(not is_view(batch.column(number).type) for number in self._views)

    def trim(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """``batch`` in a form that is serialized with only its own rows."""
        if not (self._views or self._untrimmed):
            return batch
        return trim(with_views(batch, self.schema, self._views), self._untrimmed)

    def prune(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """``batch`` without the unused values of the :attr:`pruned_columns`."""
        return pruned(batch, self.pruned_columns) if self.pruned_columns else batch

    def join(self, batches: list[pa.RecordBatch]) -> list[pa.RecordBatch]:
        """``batches`` as one batch, or separate if that is impossible or costs too much."""
        if len(batches) < 2:
            return batches
        if self._views and any(batch.schema != batches[0].schema for batch in batches):
            batches = list(map(self.trim, batches))  # for_sorting() has converted only some
        if self.encoded_columns and not self.share_dictionaries(batches):
            batches = list(map(self.prune, batches))
            if not self._is_worth_unifying(batches):
                return batches
        try:
            return [concat(batches)]
        except (pa.ArrowInvalid, pa.ArrowNotImplementedError, pa.ArrowCapacityError):
            return batches  # e.g. dictionaries that together overflow their index type

    def dictionary_buffers(self, batch: pa.RecordBatch) -> dict[int, int]:
        """The size of each buffer of the dictionaries of ``batch``, by address."""
        buffers = (
            buffer for array in self._dictionaries(batch) for buffer in array.buffers() if buffer
        )
        return {buffer.address: buffer.size for buffer in buffers}

    def dictionary_address(self, batch: pa.RecordBatch, among: Set[int]) -> Hashable | None:
        """A key that is equal for batches whose dictionaries are the same memory.

        Returns ``None`` unless all that memory is ``among`` these addresses.
        """
        key = []
        for array in self._dictionaries(batch):
            addresses = [buffer.address for buffer in array.buffers() if buffer]
            # The children of a nested array have offsets of their own.
            if array.type.num_fields or not among >= set(addresses):
                return None
            key.append((len(array), array.offset, *addresses))
        return tuple(key)

    def _dictionaries(self, batch: pa.RecordBatch) -> list[Any]:
        if self._unifies:  # then no dictionary is nested
            columns: Iterator[Any] = map(batch.column, self.encoded_columns)
            return [column.dictionary for column in columns]
        return [found for n in self.encoded_columns for found in dictionaries_in(batch.column(n))]

    def share_dictionaries(self, batches: list[pa.RecordBatch]) -> bool:
        """Whether all ``batches`` have identical dictionaries."""
        first, others = self._dictionaries(batches[0]), map(self._dictionaries, batches[1:])
        return all(all(map(_is_identical, first, other)) for other in others)

    def _is_worth_unifying(self, batches: list[pa.RecordBatch]) -> bool:
        """Unifying reads every differing dictionary, however few of its values the rows use."""
        size = 0
        for first, *others in zip(*map(self._dictionaries, batches), strict=True):
            if not all(_is_identical(first, other) for other in others):
                size += sum(array.get_total_buffer_size() for array in (first, *others))
        worthwhile = 16 * sum(size_of(batch) + self.grain_bytes for batch in batches)
        return self._unifies and size <= min(self._unified_bytes_max, worthwhile)


def _is_copied_by_concat(kind: pa.DataType) -> bool:
    if pat.is_list(kind) or pat.is_large_list(kind) or pat.is_fixed_size_list(kind):
        kind = kind.field(0).type
    is_special = isinstance(kind, pa.BaseExtensionType) or is_view(kind) or pat.is_dictionary(kind)
    return not (kind.num_fields or pat.is_nested(kind) or is_special)


def _may_be_unified(kind: Any) -> bool:
    """Unifying may reorder values, and takes -0.0 for 0.0."""
    if not pat.is_dictionary(kind) or kind.ordered:
        return False
    return not (kind.value_type.num_fields or pat.is_floating(kind.value_type))


def _is_identical(left: Any, right: Any) -> bool:
    if (len(left), left.offset) != (len(right), right.offset) or left.type.num_fields:
        return False
    if left.type.id in _TEXT_IDS:  # equal text has equal bytes, which does not hold for floats
        return bool(left.equals(right))
    if pat.is_floating(left.type) and not left.equals(right):
        return False  # with a NaN, Arrow would unify them, which changes their codes
    return [buffer or b"" for buffer in left.buffers()] == [
        buffer or b"" for buffer in right.buffers()
    ]
