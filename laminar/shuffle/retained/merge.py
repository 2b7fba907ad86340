"""Merges several outputs into one, so that a reader fetches a few large blocks per partition.

This is an external merge of the sources' runs, which are sorted by partition. If memory does not
allow reading all runs at once, earlier passes merge groups of runs into temporary outputs. The
service first copies each source that is remote, partly selected, or of another schema.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise

import numpy as np
import pyarrow as pa

from laminar.arrow.buffer.blocks import Run
from laminar.arrow.buffer.merging import UnreadableRunError, chain_starts, merge_steps
from laminar.arrow.buffer.segments import Numbers
from laminar.errors import ConfigError, SpillError
from laminar.model import NodeId
from laminar.shuffle.retained.handle import ShuffleOutput
from laminar.shuffle.retained.losses import output_lost_error
from laminar.shuffle.retained.output import Output, merge_memory
from laminar.shuffle.retained.store import OutputStore


def common_selection(sources: Sequence[ShuffleOutput]) -> Numbers | None:
    """Return the partitions that the ``sources`` select, or ``None`` for all partitions.

    Raises ``ConfigError`` if the selections differ or are empty.
    """
    if all(source._selected is None for source in sources):
        return None
    first = sources[0]
    first_partitions, _, _ = first._partition_stats(None)
    for source in sources:
        partitions, _, _ = source._partition_stats(None)
        if not np.array_equal(partitions, first_partitions):
            raise ConfigError(
                f"{first} and {source} describe different partitions: select the same ones of all "
                "outputs to merge, or pass the handles that write_shuffle returned"
            )
    if len(first_partitions) == 0:
        raise ConfigError(
            f"{first} selects no partition, so the merge would have none of its rows: pass the "
            "handles that write_shuffle returned"
        )
    return first._selected


def common_owner(sources: Sequence[ShuffleOutput]) -> NodeId | None:
    """Return the owner of the ``sources``. Raises ``ConfigError`` if their owners differ."""
    first = sources[0]
    for source in sources:
        if source.owner != first.owner:
            raise ConfigError(
                f"{first} has the owner {first.owner}, but {source} has {source.owner}: pass "
                "owner= to merge_outputs"
            )
    return first.owner


class Merge:
    """One merge into ``output``. The caller drops :attr:`temporaries` when the merge has ended."""

    def __init__(self, store: OutputStore, output: Output, schema: pa.Schema) -> None:
        self.temporaries: list[Output] = []
        """The copies of sources, and the results of all passes but the last."""
        self._store = store
        self._output = output
        self._schema = schema
        self._memory = merge_memory(output.pool)
        self._source_of: dict[Run, ShuffleOutput] = {}
        """The source to report as lost if a run is unreadable. Those of temporaries have none."""

    def new_temporary(self) -> Output:
        """Begin an output that never becomes readable.

        A temporary has the name and owner of the merged output, so that both are dropped together.
        """
        temporary = self._store.begin(self._output.name, self._output.pool, self._output.owner)
        temporary.compress_spills = self._output.compress_spills
        self.temporaries.append(temporary)
        return temporary

    def steps(
        self, sources: Sequence[ShuffleOutput], copies: Mapping[ShuffleOutput, Output]
    ) -> Iterator[bool]:
        """Merge ``sources`` in steps, each of which handles one window of partitions.

        Each step yields ``True``, which makes ``offload.advance`` return to the event loop. There
        the merge can be cancelled.

        A source in ``copies`` is read from its copy. Raises ``OutputLostError`` and ``SpillError``.
        """
        runs = self._collect_runs(sources, copies)
        fan_in = self._memory.fan_in
        # The runs of a chain are read one after another, so a chain counts as one input.
        starts = chain_starts(runs)
        while len(starts) > fan_in:
            earlier_temporaries = self.temporaries.copy()
            targets = []
            group_bounds = [*starts[::fan_in], len(runs)]
            for start, stop in pairwise(group_bounds):
                target = self.new_temporary()
                yield from self._merge_runs(runs[start:stop], target, sources)
                targets.append(target)
            self._store.drop_all(earlier_temporaries)

            runs = [run for target in targets for run in self._runs_of(target)]
            starts = chain_starts(runs)
        yield from self._merge_runs(runs, self._output, sources)

    def _collect_runs(
        self, sources: Sequence[ShuffleOutput], copies: Mapping[ShuffleOutput, Output]
    ) -> list[Run]:
        runs: list[Run] = []
        lost: dict[ShuffleOutput, str] = {}
        for source in sources:
            if source in copies:
                runs += self._runs_of(copies[source])
            elif (stored_runs := self._store.runs_of(source._location.id)) is None:
                lost[source] = self._store.why_missing(source._location.id)
            else:
                runs += stored_runs
                self._source_of |= dict.fromkeys(stored_runs, source)
        if lost:
            raise output_lost_error(sources, lost)
        return runs

    def _runs_of(self, temporary: Output) -> list[Run]:
        buffer = temporary.open(self._schema)
        runs = buffer._runs.copy()
        buffer._check_open()  # after a concurrent drop, the list would wrongly be empty
        return runs

    def _merge_runs(
        self, runs: Sequence[Run], target: Output, all_sources: Sequence[ShuffleOutput]
    ) -> Iterator[bool]:
        concatenator = target.open(self._schema)._concatenator
        try:
            for step in merge_steps(runs, concatenator, self._memory):
                target.add_run(self._schema, step)
                yield True
        except UnreadableRunError as error:
            target.check_open()
            source = self._source_of.get(error.run)
            if source is None:
                raise SpillError(
                    f"a merge cannot read what it has spilled: {error}; check the spill folders"
                ) from error
            reason = f"it is damaged, or was dropped: {error}"
            raise output_lost_error(all_sources, {source: reason}) from error
