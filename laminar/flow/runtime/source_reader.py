"""One worker's share of a source: which splits it reads, and what it sends of them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import pyarrow as pa

from laminar.flow.execution_plan import SourceStage
from laminar.flow.operators.row_functions import apply
from laminar.flow.operators.watermarks import BEGIN_OF_TIME, END_OF_TIME, Clock
from laminar.flow.runtime.read_ahead import ReadAhead
from laminar.state.snapshot import Json

AT: Final = "at"
TIME: Final = "time"


@dataclass(frozen=True, slots=True)
class Turn:
    """What came of reading once: rows, the positions behind them, and the watermark."""

    batch: pa.RecordBatch | None = None
    positions: Mapping[str, Json] | None = None
    """By split; None when there was nothing to read."""
    watermark: int = BEGIN_OF_TIME
    rows: int = 0
    """How many were read; functions may have made others of them."""
    ended: bool = False


class SourceReader:
    """Reads some splits, and applies the functions that come before the first exchange.

    ``saved`` are the positions of the checkpoint to go on from, of all splits.
    """

    def __init__(
        self, stage: SourceStage, splits: Sequence[str], saved: Mapping[str, Json]
    ) -> None:
        self._stage = stage
        known = {split: saved.get(self._name(split)) or {} for split in splits}
        self._at: dict[str, Json] = {split: each.get(AT) for split, each in known.items()}
        self._clock: Clock | None = None
        if stage.event_time is not None:
            promised = {split: each.get(TIME) for split, each in known.items()}
            self._clock = Clock(stage.event_time, promised, ordered=stage.source.ordered)
        self._items = ReadAhead(stage.source.read(dict(self._at)))

    def read(self) -> Turn:
        """Take the next rows, if there are any now. What takes long is in the functions."""
        try:
            item = next(self._items)
        except StopIteration:
            return Turn(positions=self._ended(), watermark=END_OF_TIME, ended=True)
        if item is None:
            return Turn(watermark=self.watermark)
        split, position, batch = item
        rows = batch.num_rows
        self._at[split] = position
        result = apply(self._stage.functions, batch)
        if result is not None and self._clock is not None:
            self._clock.see(split, result)
            result = apply(self._stage.timed_functions, result)
        return Turn(result, self._positions(split), self.watermark, rows)

    def close(self) -> None:
        """Read no more."""
        self._items.close()

    @property
    def watermark(self) -> int:
        """No earlier row follows."""
        return BEGIN_OF_TIME if self._clock is None else self._clock.watermark

    def _positions(self, split: str) -> dict[str, Json]:
        """What has changed: the position of one split, and maybe the time that holds for all."""
        if self._clock is None:
            return {self._name(split): {AT: self._at[split]}}
        changed = self._at if self._stage.source.ordered else (split,)
        return {
            self._name(each): {AT: self._at[each], TIME: self._clock.promise(each)}
            for each in changed
        }

    def _ended(self) -> dict[str, Json]:
        return {self._name(split): {AT: at, TIME: END_OF_TIME} for split, at in self._at.items()}

    def _name(self, split: str) -> str:
        return f"{self._stage.name}/{split}"


def share(splits: Sequence[str], node: str, nodes: Sequence[str]) -> Sequence[str]:
    """The splits that ``node`` reads when ``nodes`` share them."""
    return splits[sorted(nodes).index(node) :: len(nodes)]


def restored_watermark(stage: SourceStage, saved: Mapping[str, Json]) -> int:
    """The watermark of a source when the checkpoint was taken: what was over then stays so."""
    known = [saved.get(f"{stage.name}/{split}") or {} for split in stage.source.splits()]
    return min((each.get(TIME, BEGIN_OF_TIME) for each in known), default=END_OF_TIME)
