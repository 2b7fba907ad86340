"""One stage on one worker in one epoch: rows in, state, rows out; user functions in threads.

Invariant: only one thread runs for a stage at a time, and none while its state is captured.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Final

import anyio
import anyio.to_thread
import pyarrow as pa

from laminar.checkpoint.epoch import JobEpoch
from laminar.checkpoint.exchange import JobExchange
from laminar.flow.execution_plan import Link, Stage
from laminar.flow.operators.fold_operators import Folding, Keep, Operator, Totalling, Windowing
from laminar.flow.operators.join_operator import Joining
from laminar.flow.operators.row_functions import apply
from laminar.flow.runtime.input_alignment import Gate
from laminar.flow.runtime.stage_output import Output, Rows, ToExchange, ToSink
from laminar.flow.stream import Fold, Join, Window
from laminar.state.keyed_state import KeyedState
from laminar.wire.messages import Barrier, Data, Watermark

ROWS_MAX: Final = 65_536
"""Smaller batches that have come are made one of so many rows."""


class StageRun:
    """Runs ``stage``. ``watermark`` is that of the checkpoint to go on from."""

    def __init__(
        self,
        stage: Stage,
        epoch: JobEpoch,
        links: Mapping[str, JobExchange],
        watermark: int,
        counts: Counter[str],
        kept: dict[str, KeyedState],
        node: str,
    ) -> None:
        """``kept`` is the state of the epoch before, by name: what is still right is not read."""
        self.stage = stage
        self._kept = kept
        self._states: dict[str, KeyedState] = {}
        self._epoch = epoch
        self._counts = counts
        self._inputs = [links[link.name] for link in stage.inputs]
        self._watermarks = [watermark] * len(stage.inputs)
        self._passed_on: int | None = None
        """The watermark that the operator has acted on in this epoch."""
        self._operator = operator_of(stage.operator, watermark, self._keep)
        self._late_rows = 0
        self._ended = 0
        self._turn = anyio.Lock()
        self._gate = Gate(len(stage.inputs))
        if isinstance(stage.output, Link):
            self._output: Output = ToExchange(links[stage.output.name])
        else:
            self._output = ToSink(stage.name, stage.output, epoch, node, counts)
        self._late = None
        if stage.late is not None:
            self._late = ToSink(f"{stage.name}-late", stage.late, epoch, node, Counter())

    @property
    def output_watermark(self) -> int:
        """No earlier row is passed on."""
        return min(self._watermarks) if self._operator is None else self._operator.output_watermark

    def restore(self) -> None:
        """Read the state of the checkpoint to go on from. Blocks."""
        for output in (self._output, self._late):
            if isinstance(output, ToSink):
                output.clean()
        for name, state in self._states.items():
            state.restore(self._epoch.state(name), self._epoch.store)

    async def receive(self, side: int) -> None:
        """Take what comes of one input, until it ends."""
        rows = self._inputs[side]
        async for _, message in rows:
            if isinstance(message, Data):
                async with self._turn:
                    batch = rows.more_rows(message.batch, ROWS_MAX)
                    await self._compute(partial(self._process, side, batch))
            elif isinstance(message, Watermark):
                async with self._turn:
                    await self._advance(side, message.timestamp)
            elif isinstance(message, Barrier) and await self._gate.arrive(side, message):
                async with self._turn:
                    await self._checkpoint(message)
                self._gate.open()
        self._ended += 1
        if self._ended == len(self._inputs):
            await self._output.end()

    async def _compute(self, function: Rows) -> None:
        """Have a thread make rows, and pass them on."""
        made = await anyio.to_thread.run_sync(self._output.take, function)
        if self._late is not None and self._operator is not None:
            await anyio.to_thread.run_sync(self._late.take, self._operator.late)
        if made is not None:
            await self._output.send(made)

    def _process(self, side: int, batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
        made = [batch] if self._operator is None else self._operator.process(side, batch)
        return self._applied(made)

    async def _advance(self, side: int, watermark: int) -> None:
        self._watermarks[side] = max(watermark, self._watermarks[side])
        watermark = min(self._watermarks)
        if watermark == self._passed_on:
            return
        self._passed_on = watermark
        if self._operator is not None:
            operator = self._operator
            await self._compute(lambda: self._applied(operator.advance(watermark)))
            self._counts["late"] += operator.late_rows - self._late_rows
            self._late_rows = operator.late_rows
        await self._output.watermark(self.output_watermark)

    def _applied(self, batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        for batch in batches:
            result = apply(self.stage.functions, batch) if batch.num_rows else None
            if result is not None:
                yield result

    async def _checkpoint(self, barrier: Barrier) -> None:
        for name, state in self._states.items():
            self._epoch.save(barrier, name, state)
        await self._output.barrier(barrier)
        if self._late is not None:
            await self._late.barrier(barrier)

    def _keep(self, name: str, by: Sequence[str]) -> KeyedState:
        """State that is in the checkpoints; see :data:`.Keep`."""
        name = f"{self.stage.name}-{name}"
        if name not in self._kept:
            self._kept[name] = KeyedState(by, placed_by=self.stage.inputs[0].columns)
        self._states[name] = self._kept[name]
        return self._kept[name]


def operator_of(operation: Fold | Join | None, watermark: int, keep: Keep) -> Operator | None:
    """What does ``operation``, from the watermark of a checkpoint on."""
    if isinstance(operation, Join):
        return Joining(operation, watermark, keep)
    if operation is None:
        return None
    if isinstance(operation.window, Window):
        return Windowing(operation, operation.window, watermark, keep)
    return (Folding if operation.window is None else Totalling)(operation, watermark, keep)
