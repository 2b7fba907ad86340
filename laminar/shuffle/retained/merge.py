"""Merges outputs that this node holds, in as many passes as its memory requires."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise

import numpy as np
import pyarrow as pa

from laminar.arrow.buffer.blocks import Run
from laminar.arrow.buffer.merging import (
    MergeMemory,
    UnreadableRunError,
    chain_starts,
    merge_steps,
)
from laminar.arrow.buffer.segments import Numbers
from laminar.errors import ConfigError, SpillError
from laminar.model import NodeId
from laminar.shuffle.retained.handle import ShuffleOutput
from laminar.shuffle.retained.output import Output, run_bytes
from laminar.shuffle.retained.read_plan import lost_error
from laminar.shuffle.retained.store import OutputStore


def common_selection(sources: Sequence[ShuffleOutput]) -> Numbers | None:
    """The partitions that all ``sources`` describe; ``None`` for all. Raises ``ConfigError``."""
    first = sources[0]
    if all(source._selected is None for source in sources):
        return None
    for source in sources:
        if not np.array_equal(source._of(None)[0], first._of(None)[0]):
            raise ConfigError(
                f"{first} and {source} describe different partitions: select the same ones of all "
                "outputs to merge, or pass the handles that write_shuffle returned"
            )
    if not len(first._rows):
        raise ConfigError(
            f"{first} selects no partition, so the merge would have none of its rows: pass the "
            "handles that write_shuffle returned"
        )
    return first._selected


def common_owner(sources: Sequence[ShuffleOutput]) -> NodeId | None:
    """The owner of all ``sources``. Raises ``ConfigError`` if they differ."""
    first = sources[0]
    for source in sources:
        if source.owner != first.owner:
            raise ConfigError(
                f"{first} has the owner {first.owner}, but {source} has {source.owner}: pass "
                "owner= to merge_outputs"
            )
    return first.owner


class Merge:
    """Fills ``output``. The caller drops :attr:`temporary` when the merge has ended."""

    def __init__(self, store: OutputStore, output: Output, schema: pa.Schema) -> None:
        self.temporary: list[Output] = []
        """The copies of remote sources, and the results of passes before the last."""
        self._store, self._output, self._schema = store, output, schema
        size = run_bytes(output.pool)
        self._memory = MergeMemory(ahead_bytes=2 * size, window_bytes=size // 2)

    def new_temporary(self) -> Output:
        """An output that is dropped with the merged one, and never becomes readable."""
        output = self._output
        self.temporary.append(self._store.begin(output.name, output.pool, output.owner))
        return self.temporary[-1]

    def steps(
        self, sources: Sequence[ShuffleOutput], copies: Mapping[ShuffleOutput, Output]
    ) -> Iterator[bool]:
        """Merge, yielding after each window. Raises ``OutputLostError`` and ``SpillError``."""
        runs: list[Run] = []
        holders: list[ShuffleOutput | None] = []
        lost: dict[ShuffleOutput, str] = {}
        for source in sources:
            identity = source._location.id
            own = (
                self._runs_of(copies[source]) if source in copies else self._store.runs_of(identity)
            )
            if own is None:
                lost[source] = self._store.why_missing(identity)
            else:
                runs += own
                holders += [None if source in copies else source] * len(own)
        if lost:
            raise lost_error(sources, lost)
        while len(starts := chain_starts(runs)) > self._memory.fan_in:
            earlier, shorter = self.temporary.copy(), []
            for start, stop in pairwise([*starts[:: self._memory.fan_in], len(runs)]):
                target = self.new_temporary()
                yield from self._pass(runs[start:stop], holders[start:stop], target, sources)
                shorter.append(target)
            self._store.drop_all(earlier)
            runs = [run for target in shorter for run in self._runs_of(target)]
            holders = [None] * len(runs)
        yield from self._pass(runs, holders, self._output, sources)

    def _runs_of(self, temporary: Output) -> list[Run]:
        buffer = temporary.open(self._schema)
        runs = buffer._runs.copy()
        buffer._check_open()  # a drop meanwhile would have left no runs
        return runs

    def _pass(
        self,
        runs: Sequence[Run],
        holders: Sequence[ShuffleOutput | None],
        target: Output,
        sources: Sequence[ShuffleOutput],
    ) -> Iterator[bool]:
        """``holders`` has the source of each run, or ``None`` for a temporary output."""
        concatenator = target.open(self._schema)._concatenator
        try:
            for step in merge_steps(runs, concatenator, self._memory):
                target.add_run(self._schema, step)
                yield True
        except UnreadableRunError as error:
            target.check_open()
            if (source := holders[error.position]) is None:
                raise SpillError(
                    f"a merge cannot read what it has spilled: {error}; check the spill folders"
                ) from error
            raise lost_error(
                sources, {source: f"it is damaged, or was dropped: {error}"}
            ) from error
