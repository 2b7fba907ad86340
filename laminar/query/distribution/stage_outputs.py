"""Tracks the readers of each stage's output, so that ``stages`` can reuse and release outputs.

Most outputs have one reader. A build side that also serves as a runtime filter has several, which
are counted. An output whose readers are not counted is *pinned* until the last stage.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from laminar.query.plan import operators as ops
from laminar.query.plan.operators import Exchange, Plan, Read


class Size(NamedTuple):
    """The measured size of a stage's output."""

    rows: int
    size_bytes: int


class _ReusableOutput(NamedTuple):
    exchange: Exchange
    scalars: Sequence[Read]
    """The subquery results that the exchange ran with. Other values may give other rows."""
    read: Read


class StageOutputs:
    """The outputs of the planned stages of one query, by stage number."""

    def __init__(self) -> None:
        self._extra_reads: Counter[int] = Counter()
        """The remaining reads of each output, minus one: negative after the last read."""
        self._pinned: list[int] = []
        self._repeated_exchanges: list[Exchange] = []
        self._reusable: list[_ReusableOutput] = []

    @property
    def pinned(self) -> tuple[int, ...]:
        """The stages whose outputs are kept until the last stage."""
        return tuple(dict.fromkeys(self._pinned))

    def pin(self, stage: int) -> None:
        """Keep the output of ``stage`` until the last stage of the query."""
        self._pinned.append(stage)

    def expect_extra_reads(self, stage: int, count: int) -> None:
        """Keep the output of ``stage`` for ``count`` further reads."""
        self._extra_reads[stage] += count

    def record_reads(self, plan: Plan | None, bloom_stages: Sequence[int] = ()) -> tuple[int, ...]:
        """Count the reads of a new stage, and return the stages whose last reader it is."""
        sources = list(bloom_stages)
        if plan is not None:
            sources += [read.stage for read in ops.reads(plan)]
        counted = [stage for stage in sources if stage not in self._pinned]
        self._extra_reads.subtract(counted)
        return tuple(stage for stage in dict.fromkeys(counted) if self._extra_reads[stage] < 0)

    def enable_reuse(self, root: Plan) -> None:
        """Find the hash exchanges that ``root`` repeats, and that give the same rows each time."""
        seen: list[Exchange] = []
        for node in ops.walk(root, across=True):
            if not isinstance(node, Exchange) or not node.keys:
                continue
            exchange = _normalize(node)
            if exchange in seen and not ops.is_random(exchange):
                self._repeated_exchanges.append(exchange)
            seen.append(exchange)

    def find_reusable(self, exchange: Exchange, scalars: Sequence[Read]) -> Read | None:
        """Return the output of an equal exchange that is already planned, if there is one."""
        exchange = _normalize(exchange)
        for earlier in self._reusable:
            if earlier.exchange == exchange and earlier.scalars in ((), scalars):
                return earlier.read
        return None

    def keep_if_repeated(self, exchange: Exchange, scalars: Sequence[Read], read: Read) -> None:
        """Pin the output ``read`` of ``exchange`` for reuse, if the query repeats the exchange."""
        exchange = _normalize(exchange)
        if exchange in self._repeated_exchanges:
            self._reusable.append(_ReusableOutput(exchange, scalars, read))
            self.pin(read.stage)


def _normalize(exchange: Exchange) -> Exchange:
    """Clear the flag that describes the reader of an exchange rather than its rows."""
    return replace(exchange, is_optional=False)
