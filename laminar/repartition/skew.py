"""Skew: when a key has so many rows that one partition takes much longer than the others."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from laminar.repartition.spec import JobSpec

SHARE_MAX: Final = 1 / 4
"""Of all rows: a key with more is always worth a word."""

SAMPLED_MIN: Final = 10
"""A key that was met less often in a sample may be there by chance."""


def hot_share(partitions: int) -> float:
    """The share of a key that makes its partition twice as large as others are, or a quarter."""
    return min(SHARE_MAX, 1 / max(1, partitions - 1))


def skew_notes(samples: Iterable[tuple[int, Mapping[str, int]]], spec: JobSpec) -> Iterator[str]:
    """Names keys with too large a share of all rows.

    ``samples`` are of all workers: how many rows, and the most frequent keys among them.
    """
    total = 0
    counts: Counter[str] = Counter()
    for rows, keys in samples:
        total += rows
        counts.update(keys)
    for key, count in counts.most_common():
        if spec.partitions > 1 and count >= max(SAMPLED_MIN, hot_share(spec.partitions) * total):
            note = f"about {count / total:.0%} of all rows have {key}"
            if spec.workers > 1 and not spec.writing.split_hot_keys:
                note += (
                    ", and one worker wrote them all: --split-hot-keys spreads them over all "
                    "workers"
                )
            yield note
