"""Parquet to Parquet at scale factor 10."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from benchmarks.contest import Contest
from benchmarks.parquet import PARTITIONS, TARGETS, lineitem
from benchmarks.settings import Settings


def contests(settings: Settings) -> Iterator[Contest]:
    """Without a warm-up, because a trial takes half a minute."""
    for partitions in (PARTITIONS, 1024):
        contest = lineitem(settings, 10, partitions, TARGETS)
        yield replace(contest, warm_ups=0, remark="The method is that of the shuffle above.")
