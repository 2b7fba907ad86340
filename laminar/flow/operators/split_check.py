"""Checks that the rows of a key come from one split, where a step relies on the source's order.

Splits have no order among each other. Of many keys, only a sample is checked, and only up to a
limit, so that cost and state stay bounded: a source that spreads keys over its splits shows that
long before.
"""

from __future__ import annotations

import zlib
from typing import Final

import numpy as np
import pyarrow as pa

from laminar.errors import InputError
from laminar.flow.connectors.sources import START_OVER
from laminar.flow.operators.base import States
from laminar.flow.operators.grouping import group, integers, plain, where, widened
from laminar.flow.steps import Fold, Upsert
from laminar.partition.gather import array_of, valid_rows
from laminar.partition.hashing import hash_columns, mix64

SPLIT: Final = "#split"

EXACT_KEYS_MAX: Final = 1 << 16
"""A worker that has so many keys checks only one in :data:`SAMPLE_RATIO`."""
SAMPLE_RATIO: Final = 64
KEYS_MAX: Final = 1 << 18
"""A worker forgets its keys when it has so many."""


def with_split(batch: pa.RecordBatch, split: str) -> pa.RecordBatch:
    """``batch`` with a column that identifies ``split``."""
    number = zlib.crc32(split.encode(errors="backslashreplace")) >> 1
    return batch.append_column(SPLIT, array_of(np.full(batch.num_rows, number, np.int32)))


class SplitCheck:
    """Remembers the split of each ``key`` of ``fold``, which messages call ``description``."""

    def __init__(self, fold: Fold, key: tuple[str, ...], description: str, states: States) -> None:
        self._key = key
        self._description = description
        self._remedies = fold.order_remedies
        self._is_sink = isinstance(fold.reduction, Upsert)
        self._splits = states.keyed("splits", key)

    def check(self, batch: pa.RecordBatch) -> None:
        """Raise :class:`~laminar.errors.InputError` if a key has come from another split before."""
        if len(self._splits) >= KEYS_MAX:
            self._splits.clear()
        rows = batch.select([*self._key, SPLIT])
        if len(self._splits) >= EXACT_KEYS_MAX:
            hashes = mix64(hash_columns(rows.columns[:-1]))  # unlike those that chose the worker
            rows = where(rows, hashes % SAMPLE_RATIO == 0)
        rows = widened(plain(rows))
        if self._is_sink:  # it rejects the rows without a key
            rows = where(rows, np.logical_and.reduce([valid_rows(key) for key in rows.columns]))
        if not rows.num_rows:
            return
        groups, splits = group(rows, self._key), integers(rows[SPLIT])
        firsts = groups.keys(rows)
        self._splits.expect(rows.schema)
        stored = integers(self._splits.get(firsts)[SPLIT], -1)
        expected = np.where(stored < 0, splits[groups.first], stored)
        if (differs := splits != expected[groups.ids]).any():
            (key,) = rows.select(self._key).slice(int(differs.argmax()), 1).to_pylist()
            raise InputError(
                f"{self._description} depends on the order of each key's rows, but those of {key} "
                "come from several partitions or splits of the source, which have no common order: "
                f"{self._remedies}. An order that you add does not cover the rows that the job has "
                f"read; to include them, {START_OVER}"
            )
        self._splits.put(where(firsts, stored < 0))
