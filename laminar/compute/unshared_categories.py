"""Finds categorical columns whose files each have a large dictionary of their own.

Every partition gets the whole dictionaries of its rows, so that a function sees the input's codes.
If each file has its own, no common codes exist, and the memory of every call would grow with the
whole input. Such a column is shuffled as plain values, and encoded again for the function.
"""

from __future__ import annotations

from contextlib import closing
from typing import Any, Final, NamedTuple

import pyarrow as pa
import pyarrow.types as pat

from laminar.arrow.dictionaries import with_distinct_codes
from laminar.batch.planner.split_reader import SplitReader
from laminar.batch.request.spec import JobSpec
from laminar.io.dialects.categories import declared
from laminar.io.memory_budget import MIB
from laminar.io.read.plan import Plan

DICTIONARIES_BYTES_MAX: Final = 32 * MIB
"""What the different dictionaries of one column may take together, by estimate."""

VALUE_BYTES_MAX: Final = 4096
"""Longer values stay encoded, because a batch that repeats them would become huge."""


class Categories(NamedTuple):
    """The names of the categorical columns that have no common codes."""

    differing: tuple[str, ...] = ()
    unshared: tuple[str, ...] = ()
    """The differing columns that are too large to be shuffled with their dictionaries."""


def sample_categories(spec: JobSpec, plan: Plan, schema: pa.Schema) -> Categories:
    """Classify the columns of ``schema``, judging by up to five splits of ``plan``."""
    candidates = [field.name for field in schema if _has_free_codes(field)]
    count = len(plan.splits)
    if not candidates or count < 2:
        return Categories()
    splits = [plan.splits[index] for index in sorted({0, 1, count // 2, count - 2, count - 1})]
    with closing(SplitReader(spec, plan.layout, candidates)) as reader:
        samples = [next(reader.batches(split), None) for split in splits]
    batches = [batch for batch in samples if batch is not None]
    if len(batches) < len(samples):  # the filter leaves no rows in some
        return Categories()

    files = len({split.source for split in plan.splits})
    sampled_files = len({split.source for split in splits})
    differing, unshared = [], []
    for name in candidates:
        columns: list[Any] = [batch.column(name) for batch in batches]
        distinct: list[Any] = []
        for column in columns:
            distinct = with_distinct_codes(distinct, column.dictionary)
        if len(distinct) == 1:
            continue
        differing.append(name)
        estimated_count = len(distinct)
        if len(distinct) == len(splits):
            estimated_count = count
        elif len(distinct) >= sampled_files:
            estimated_count = max(files, len(distinct))
        sample_bytes = sum(dictionary.nbytes for dictionary in distinct)
        has_short_values = sample_bytes <= VALUE_BYTES_MAX * sum(map(len, distinct))
        is_large = estimated_count * sample_bytes > len(distinct) * DICTIONARIES_BYTES_MAX
        if has_short_values and is_large:
            unshared.append(name)
    return Categories(tuple(differing), tuple(unshared))


def _has_free_codes(field: Any) -> bool:
    """Whether ``field`` is a dictionary of text or bytes whose type gives its codes no meaning."""
    kind = field.type
    if not pat.is_dictionary(kind) or kind.ordered or declared(field):
        return False
    return kind.value_type in (pa.string(), pa.large_string(), pa.binary(), pa.large_binary())
