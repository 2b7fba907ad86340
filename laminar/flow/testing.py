"""Unit-test a job in one thread, without workers, a store, or its real sources and sinks."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import chain, product
from typing import Any, Final, TypeVar

import pyarrow as pa

from laminar.arrow.codec import ArrowData, single_batch
from laminar.config import JobConfig
from laminar.config.arguments import checks_arguments
from laminar.errors import ConfigError
from laminar.flow.connectors.sinks import Sink
from laminar.flow.connectors.sources import DEAD_LETTER, Batches, Source
from laminar.flow.execution_plan import Link, make_plan
from laminar.flow.operators.times import END_OF_TIME
from laminar.flow.runtime.source_positions import SavedPositions
from laminar.flow.runtime.source_reader import SourceReader, Turn, initial_reports
from laminar.flow.runtime.stage_core import Emitted, StageCore, restore_stages
from laminar.flow.runtime.stage_states import AnyState, State
from laminar.flow.step_arguments import Duration, micros
from laminar.flow.stream import Job
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.state.snapshot import Json

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_T = TypeVar("_T")


@checks_arguments(job="a stream without a sink is no job, so end it with .write(sink)")
class JobTester:
    """Runs the real operators of ``job`` on rows that the test sends, deterministically.

    The job's sources and sinks are never opened; they only identify inputs and outputs. Each source
    has ``splits`` splits, shared by ``workers`` simulated workers. The wall clock starts at ``now``
    and moves only in :meth:`advance_clock`. A naive ``datetime`` means UTC.
    """

    def __init__(
        self, job: Job, *, workers: int = 1, splits: int = 1, now: datetime | None = None
    ) -> None:
        if splits < 1:
            raise ConfigError(f"splits must be 1 or more, got {splits}")
        self._plan = plan = make_plan(job)
        self._sources = [stage.source for stage in plan.sources]
        for source in plan.sources:
            source.source = Batches(iter, splits, source.source.kind)
        self._splits = splits
        self._now_us = _instant(now or datetime.now(UTC))
        self._counts: Counter[str] = Counter()
        self._positions: dict[str, Json] = {}
        self._cores: list[list[StageCore]] = []
        """By worker, then by stage."""
        self._consumers: dict[str, tuple[int, Link]] = {}
        for number, stage in enumerate(plan.stages):
            self._consumers |= {link.name: (number, link) for link in stage.inputs}
        self._written: list[tuple[Sink, pa.RecordBatch]] = []
        self._ended: set[str] = set()
        self.restart(workers)

    @property
    def late_rows(self) -> int:
        """The number of rows that ``late=`` has dropped or set aside so far."""
        return self._counts["late"]

    @property
    def state_rows(self) -> int:
        """The number of rows in keyed state, to check that it stays bounded."""
        return sum(len(state) for _, state in self._states())

    def send(
        self, rows: ArrowData | Mapping[str, Any], source: Source | None = None, *, split: int = 0
    ) -> None:
        """Process one batch, given as Arrow-compatible data or a dict of columns.

        ``source`` is required if the job has several.
        """
        source = _choose(source, self._sources, "source")
        if not 0 <= split < self._splits:
            raise ConfigError(f"there is no split {split}: pass splits= to JobTester")
        batch = single_batch(pa.table(dict(rows)) if isinstance(rows, Mapping) else rows)
        if getattr(source, "dead_letters", None) and DEAD_LETTER not in batch.schema.names:
            batch = batch.append_column(DEAD_LETTER, pa.nulls(len(batch), pa.struct([])))
        name, readers = str(split), self._open_readers(source)
        owners = [(worker, reader) for worker, reader in readers if name in reader.positions]
        if not owners:
            raise ConfigError("this source has ended: send rows before calling finish()")
        for worker, reader in owners:
            self._apply(worker, reader.take((name, None, batch), self._now_us, 0))
        self._poll(0)

    def advance_watermark(self, time: datetime, source: Source | None = None) -> None:
        """Move the watermark of ``source``, or of all sources, to ``time``."""
        for worker, reader in self._open_readers(source):
            self._apply(worker, reader.advance_to(_instant(time)))

    @checks_arguments()
    def advance_clock(self, duration: Duration) -> None:
        """Let wall-clock time pass, which drives processing time and idle timeouts."""
        elapsed_us = micros(duration, "duration")
        self._now_us += elapsed_us
        self._poll(elapsed_us)
        self._poll(0)  # now every worker has seen the reports of the others

    def finish(self, source: Source | None = None) -> None:
        """End ``source``, or all sources. The end of all input closes every window."""
        for worker, reader in self._open_readers(source):
            self._ended.add(reader.stage.name)
            self._apply(worker, reader.advance_to(END_OF_TIME))

    def output(self, sink: Sink | None = None) -> pa.Table:
        """All rows written to ``sink`` so far; a table without columns if there are none.

        ``sink`` is required if the job has several, not counting late and dead-letter sinks.
        """
        branches = []
        for stage in self._plan.stages:
            if sink is not None:
                branches += [*stage.outputs, *stage.late.values()]
            elif not stage.has_dead_letters:
                branches += stage.outputs
        sinks = [branch.sink for branch in branches if branch.sink is not None]
        sink = _choose(sink, sinks, "sink")
        written = [batch for target, batch in self._written if target == sink]
        return pa.Table.from_batches(written) if written else pa.table({})

    def restart(self, workers: int | None = None) -> None:
        """Rebuild all operators from their keyed state, optionally rescaled, as a resume does."""
        workers = len(self._cores) if workers is None else workers
        if workers < 1:
            raise ConfigError(f"workers must be 1 or more, got {workers}")
        plan, states = self._plan, list(self._states())
        saved, reports = SavedPositions(plan, self._positions), initial_reports(plan, workers)
        nodes = [str(worker) for worker in range(workers)]
        keys = {link.columns for link in plan.links if link.columns}
        vnodes = JobConfig().vnodes_max
        self._partitioners = {
            key: HashPartitioner(key, nodes, vnodes, keep_order=True) for key in keys
        }
        self._watermarks: dict[str, dict[int, int]] = {link.name: {} for link in plan.links}
        restorers = [partial(self._restore, states, worker) for worker in range(workers)]
        self._cores = [restore_stages(plan, saved, restore, self._counts) for restore in restorers]
        self._readers = [
            (worker, SourceReader(plan, stage, saved, reports, worker, workers))
            for stage, worker in product(plan.sources, range(workers))
        ]
        for worker, reader in self._readers:
            self._apply(worker, reader.start())
            if not reader.positions or reader.stage.name in self._ended:
                self._apply(worker, reader.advance_to(END_OF_TIME))

    def _states(self) -> Iterator[tuple[str, State]]:
        for core in chain.from_iterable(self._cores):
            core.operator.flush()
            yield from core.states.items()

    def _restore(
        self, states: Sequence[tuple[str, State]], worker: int, name: str, empty: AnyState
    ) -> AnyState:
        for known, state in states:
            if known != name or not len(state):
                continue
            for rows in state.batches():
                parts = dict(self._partitioners[empty.placed_by].split(rows))
                if worker in parts:
                    empty.load(parts[worker])
        return empty

    def _open_readers(self, source: Source | None) -> list[tuple[int, SourceReader]]:
        if source is not None:
            _choose(source, self._sources, "source")
        return [
            (worker, reader)
            for worker, reader in self._readers
            if not reader.ended and source in (None, self._sources[int(reader.stage.name)])
        ]

    def _poll(self, elapsed_us: int) -> None:
        for worker, reader in self._open_readers(None):
            self._apply(worker, reader.take(None, self._now_us, elapsed_us))

    def _apply(self, worker: int, turn: Turn) -> None:
        self._positions |= turn.positions
        for name, batch in turn.batches:
            self._route(worker, name, batch)
        for name, watermark in turn.watermarks.items():
            self._advance(worker, name, watermark)

    def _route(self, sender: int, name: str, batch: pa.RecordBatch) -> None:
        number, link = self._consumers[name]
        local = not link.columns or len(self._cores) == 1
        parts = [(sender, batch)] if local else self._partitioners[link.columns].split(batch)
        if not batch.num_rows and not local:
            parts = [(worker, batch) for worker in range(len(self._cores))]
        for worker, part in parts:
            self._deliver(worker, self._cores[worker][number].process(link, part))

    def _advance(self, sender: int, name: str, watermark: int) -> None:
        (number, link), sent = self._consumers[name], self._watermarks[name]
        sent[sender] = watermark
        if len(sent) < len(self._cores):
            return
        for worker, cores in enumerate(self._cores):
            core = cores[number]
            if core.advance(link, min(sent.values())):
                self._deliver(worker, core.fire())
                for output in core.stage.output_links:
                    self._advance(worker, output, core.output_watermark)

    def _deliver(self, worker: int, emitted: Emitted) -> None:
        for branch, batch in emitted:
            if branch.sink is None:
                self._route(worker, branch.name, batch)
            else:
                self._written.append((branch.sink, batch))


def _choose(given: _T | None, known: Sequence[_T], what: str) -> _T:
    if given is None and any(candidate != known[0] for candidate in known):
        raise ConfigError(f"the job has several {what}s: pass the {what} you mean")
    if given is not None and given not in known:
        raise ConfigError(f"{given!r} is not a {what} of this job")
    return known[0] if given is None else given


def _instant(time: datetime) -> int:
    return (time.replace(tzinfo=time.tzinfo or UTC) - _EPOCH) // timedelta(microseconds=1)
