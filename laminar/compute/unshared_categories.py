"""Finds categorical columns whose files each have a large dictionary of their own.

Every partition gets the whole dictionaries of its rows, so that a function sees the input's codes.
If each file has its own, no common codes exist, and the memory of every call would grow with the
whole input. Such a column is shuffled as plain values, and encoded again for the function.
"""

from __future__ import annotations

from contextlib import closing
from typing import Any, Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.batch.planner.split_reader import SplitReader
from laminar.batch.request.spec import JobSpec
from laminar.io.dialects.categories import declared
from laminar.io.memory_budget import MIB
from laminar.io.read.plan import Plan

DICTIONARIES_BYTES_MAX: Final = 32 * MIB
"""What the different dictionaries of one column may take together, by estimate."""

VALUE_BYTES_MAX: Final = 4096
"""Longer values stay encoded, because a batch that repeats them would become huge."""


def unshared_categories(spec: JobSpec, plan: Plan, schema: pa.Schema) -> tuple[str, ...]:
    """Return the names of those columns of ``schema``, judging by three splits of ``plan``."""
    candidates = [field.name for field in schema if _has_free_codes(field)]
    if not candidates or len(plan.splits) < 2:
        return ()
    first, second, last = plan.splits[0], plan.splits[1], plan.splits[-1]
    with closing(SplitReader(spec, plan.layout, candidates)) as reader:
        samples = [next(reader.batches(split), None) for split in (first, second, last)]
    batches = [batch for batch in samples if batch is not None]
    if len(batches) < len(samples):  # the filter leaves no rows in some
        return ()

    files = len({split.source for split in plan.splits})
    unshared = []
    for name in candidates:
        columns: list[Any] = [batch.column(name) for batch in batches]
        dictionaries = [column.dictionary for column in columns]
        is_new_in_second, is_new_in_last = (other != dictionaries[0] for other in dictionaries[1:])
        count = len(plan.splits) if is_new_in_second else files * is_new_in_last
        sample_bytes = sum(dictionary.nbytes for dictionary in dictionaries)
        has_short_values = sample_bytes <= VALUE_BYTES_MAX * sum(map(len, dictionaries))
        if has_short_values and count * sample_bytes > len(samples) * DICTIONARIES_BYTES_MAX:
            unshared.append(name)
    return tuple(unshared)


def _has_free_codes(field: Any) -> bool:
    """Whether ``field`` is a dictionary of text or bytes whose type gives its codes no meaning."""
    kind = field.type
    if not pat.is_dictionary(kind) or kind.ordered or declared(field):
        return False
    return kind.value_type in (pa.string(), pa.large_string(), pa.binary(), pa.large_binary())
