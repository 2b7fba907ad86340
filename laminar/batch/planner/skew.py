"""Skew detection: keys with enough rows to make one partition much slower than the others."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from laminar.batch.request.spec import JobSpec
from laminar.support.option_names import spell

SHARE_MAX: Final = 1 / 4
"""A key with a larger share of all rows is always reported."""

SAMPLED_MIN: Final = 10
"""Minimum count in the sample; a rarer key may be sampling noise."""


def hot_share(partitions: int) -> float:
    """The share of all rows at which a key doubles its partition; at most a quarter."""
    return min(SHARE_MAX, 1 / max(1, partitions - 1))


def skew_notes(samples: Iterable[tuple[int, Mapping[str, int]]], spec: JobSpec) -> Iterator[str]:
    """Yield a note for each hot key.

    ``samples`` has each worker's sample size and the counts of its most frequent keys.
    """
    sampled_rows = 0
    key_counts: Counter[str] = Counter()
    for worker_rows, worker_counts in samples:
        sampled_rows += worker_rows
        key_counts.update(worker_counts)
    if spec.partitions == 1:
        return

    hot_count_min = max(SAMPLED_MIN, hot_share(spec.partitions) * sampled_rows)
    for key, count in key_counts.most_common():
        if count < hot_count_min:
            break
        note = f"about {count / sampled_rows:.0%} of all rows have {key}"
        if spec.workers > 1 and not spec.writing.split_hot_keys:
            note += (
                f", and one worker wrote them all: {spell('--split-hot-keys')} spreads them over "
                "all workers"
            )
        yield note
