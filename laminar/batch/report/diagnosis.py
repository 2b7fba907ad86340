"""Says in one sentence what has limited a job. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from laminar.batch.summary import StageProgress
from laminar.support.units import duration, plural, size

MAJOR_SHARE: Final = 0.5
UNEVEN_FACTOR: Final = 2
"""A task holds up its stage if it takes this multiple of the median, and half the stage's time."""

OVERHEAD_MIN_S: Final = 3.0
"""Every job takes a moment to start, which says nothing about this one."""


def limit_of(stages: Sequence[StageProgress], seconds: float, planning_s: float, store: str) -> str:
    """``seconds`` is the job's time, which follows ``planning_s``. ``store`` names its buckets."""
    if not stages:
        return ""
    stage, whole = max(stages, key=_weight), duration(planning_s + seconds)
    first_s = min(other.started_s + other.waiting_s for other in stages)
    last_s = max(other.started_s + other.seconds for other in stages)
    in_store = f" in the object store ({store})" * bool(store)
    overhead_s, overhead = max(
        (planning_s, f"planning, which lists and inspects the inputs{in_store}"),
        (first_s, "the wait for its first worker"),
        (seconds - last_s, f"publishing its output{in_store}"),
    )
    if overhead_s > max(OVERHEAD_MIN_S, last_s - first_s):
        return f"The job was limited by {overhead}: {duration(overhead_s)} of {whole}."
    sources = [other for other in stages if other.number in (stage.number, *stage.inputs)]
    hottest = max(sources, key=lambda other: other.hot_key_share * other.rows)
    took = f"Stage {stage.number} took {duration(stage.seconds - stage.waiting_s)} of {whole}"
    if stage.waiting_s > MAJOR_SHARE * stage.seconds:
        took += f" after waiting {duration(stage.waiting_s)} for a worker"
    return f"{took}, {_cause(stage, hottest, store)}."


def hot_key_text(stage: StageProgress) -> str:
    """The hot key among the rows that ``stage`` has shuffled."""
    return f"{stage.hot_key}, with {stage.hot_key_share:.0%} of the rows of stage {stage.number}"


def _weight(stage: StageProgress) -> float:
    """Stages overlap, so one may have spent its time in the queue."""
    running_s = stage.seconds - stage.waiting_s
    return min(running_s, stage.task_seconds + stage.lost_s) if stage.is_finished else running_s


def _cause(stage: StageProgress, hottest: StageProgress, store: str) -> str:
    total_s = stage.task_seconds
    if stage.retries and stage.lost_s > MAJOR_SHARE * total_s:
        again = plural(stage.retries, "repeated attempt")
        return f"limited by errors or lost workers, which cost {duration(stage.lost_s)} and {again}"
    if not total_s:
        return "and none of its tasks has finished"
    if stage.store_wait_s >= MAJOR_SHARE * total_s:
        share = min(1.0, stage.store_wait_s / total_s)
        named = f" ({store})" * bool(store)
        return f"limited by the object store{named}: its tasks waited {share:.0%} of their time"
    running_s = stage.seconds - stage.waiting_s
    is_uneven = stage.largest_s >= max(UNEVEN_FACTOR * stage.median_s, MAJOR_SHARE * running_s)
    largest = (
        f"{stage.largest_task} took {duration(stage.largest_s)}, and the median task "
        f"{duration(stage.median_s)}"
    )
    if hottest.hot_key and hottest is not stage and (is_uneven or stage.tasks == 1):
        return f"limited by the hot key {hot_key_text(hottest)}" + f": {largest}" * is_uneven
    spilled = f", with {size(stage.spilled_bytes)} spilled to disk" * bool(stage.spilled_bytes)
    seconds, phase = max(
        (stage.reading_s, "reading its input files"),
        (stage.fetching_s, "fetching rows from other tasks"),
        (stage.computing_s, f"the function {stage.function}" if stage.function else "computing"),
        (stage.writing_s, "writing its output"),
    )
    if is_uneven:
        return f"limited by {phase} in one task: {largest}"
    return f"limited by {phase}: {seconds / total_s:.0%} of its tasks' time{spilled}"
