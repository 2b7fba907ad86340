"""The layout of source positions and watermarks in a checkpoint. Pure.

``SOURCE/SPLIT`` holds the split's position and its watermark for each output of the source.
``watermark:LINK:WORKER`` holds the watermark that a worker had sent before the barrier; the minimum
over the workers is exactly what the receiving operator had acted on.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from laminar.flow.execution_plan import Branch, Plan, SourceStage, Stage
from laminar.flow.operators.times import BEGIN_OF_TIME, END_OF_TIME
from laminar.state.snapshot import Json

AT: Final = "at"


def time_field(branch: Branch) -> str:
    """The field of a split's entry that holds its watermark for this output of the source."""
    return f"time{branch.slot or ''}"


def rows_at_field(branch: Branch) -> str:
    """The field in which scheduled runs keep the wall-clock time of a split's latest rows."""
    return f"rows_at{branch.slot or ''}"


def positions_of(source: SourceStage, saved: Mapping[str, Json]) -> dict[str, Json]:
    """The position of each split of a source that a checkpoint has."""
    return {split: entry.get(AT) for split, entry in _split_entries(source, saved).items()}


def _split_entries(source: SourceStage, saved: Mapping[str, Json]) -> dict[str, Json]:
    prefix = f"{source.name}/"
    return {key.removeprefix(prefix): saved[key] for key in saved if key.startswith(prefix)}


def sent_entry(
    branch: Branch, worker: int, workers: int, watermark: int, highest: int
) -> dict[str, Json]:
    """The entry that records a sent watermark; the last one also has the ``highest`` before it."""
    entry = {"time": watermark, "workers": workers, "max_future_us": _bound(branch)}
    if watermark == END_OF_TIME:
        entry["highest"] = highest
    return {_sent_key(branch.name, worker): entry}


class SavedPositions:
    """The positions of the checkpoint that an epoch resumes from."""

    def __init__(self, plan: Plan, saved: Mapping[str, Json]) -> None:
        self._plan = plan
        self._saved = saved
        self.exact = not saved or any(key.startswith("watermark:") for key in saved)
        """False for a checkpoint of Laminar 0.1, whose watermarks may not have been sent yet."""
        self.watermarks: dict[str, int] = {}
        """By source link."""
        self.highest: dict[str, int] = {}
        """By source link, the highest watermark of the splits that have ended."""
        self.discarded: dict[str, int] = {}
        """The watermarks that were reset because they are beyond a new ``max_future``."""
        for source in plan.sources:
            for branch in source.outputs:
                entries = self._sent(source, branch)
                times = (entry.get("time", BEGIN_OF_TIME) for entry in entries)
                watermark = min(times, default=END_OF_TIME)
                highest = (entry.get("highest", BEGIN_OF_TIME) for entry in entries)
                self.highest[branch.name] = max(highest, default=BEGIN_OF_TIME)
                target = self.discarded if self.too_far(branch, watermark) else self.watermarks
                target[branch.name] = watermark
        self.reopened: list[Stage] = []
        """The stages that have a new input although the others have ended."""
        for stage in plan.stages:
            self._start_new_inputs(stage)
        # An operator that another source held back must keep the watermark it has acted on.
        held = {name: time for name, time in self.watermarks.items() if time < END_OF_TIME}
        for name in self.discarded:
            others = plan.time_groups()[name] & held.keys()
            self.watermarks[name] = max(map(held.__getitem__, others), default=BEGIN_OF_TIME)

    def splits(self, source: SourceStage) -> dict[str, Json]:
        """The entries of a source, by split."""
        return _split_entries(source, self._saved)

    def too_far(self, branch: Branch, watermark: int) -> bool:
        """Whether a saved watermark is beyond a bound that did not apply when it was saved."""
        bound = _bound(branch)
        sent = self._saved.get(_sent_key(branch.name, 0), {})
        if bound is None or bound == sent.get("max_future_us"):
            return False
        return self._plan.submitted_us + bound < watermark < END_OF_TIME

    def _start_new_inputs(self, stage: Stage) -> None:
        """A source that was added to a union starts at the watermark that has been acted on."""
        links = [link.name for link in stage.inputs if link.name in self.watermarks]
        known = [name for name in links if _sent_key(name, 0) in self._saved]
        if known and len(known) < len(links):
            watermark = min(self.watermarks[name] for name in known)
            if watermark == END_OF_TIME:
                self.reopened.append(stage)
            else:
                self.watermarks |= dict.fromkeys(set(links) - set(known), watermark)

    def _sent(self, source: SourceStage, branch: Branch) -> list[Json]:
        """The entries whose minimum is the watermark of a link."""
        if first := self._saved.get(_sent_key(branch.name, 0)):
            return [self._saved[_sent_key(branch.name, n)] for n in range(first["workers"])]
        if self.exact:
            return [{}]
        known = self.splits(source)
        # A split without an entry held the watermark back only if it existed at the time.
        splits = getattr(source.source, "initial_splits", source.source.splits)
        return [known.get(split, {}) for split in splits()]


def _sent_key(link: str, worker: int) -> str:
    return f"watermark:{link}:{worker}"


def _bound(branch: Branch) -> int | None:
    return None if branch.event_time is None else branch.event_time.max_future_us
