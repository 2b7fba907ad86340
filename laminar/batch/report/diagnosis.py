"""Names the bottleneck of a job in one sentence. Pure.

For example: "Stage 2 took 8.0 s of 10.0 s, limited by the function enrich: 90% of its tasks' time."

If planning, startup or publishing took longer than the stages, that is the bottleneck. Otherwise
the sentence names the costliest stage and the first cause that applies: lost work, the object
store, a hot key, one long task, or the phase in which the tasks spent most time.
"""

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


def describe_bottleneck(
    stages: Sequence[StageProgress], seconds: float, planning_s: float, buckets: str
) -> str:
    """The sentence about a job's bottleneck; empty if the job has no stage yet.

    ``seconds`` is the job's time after the ``planning_s`` of planning. ``buckets`` names the
    buckets that the job uses, if any.
    """
    if not stages:
        return ""
    job_time = duration(planning_s + seconds)
    first_task_s = min(stage.started_s + stage.waiting_s for stage in stages)
    last_task_s = max(stage.started_s + stage.seconds for stage in stages)
    in_store = f" in the object store ({buckets})" if buckets else ""
    overhead_s, overhead = max(
        (planning_s, f"planning, which lists and inspects the inputs{in_store}"),
        (first_task_s, "the wait for its first worker"),
        (seconds - last_task_s, f"publishing its output{in_store}"),
    )
    if overhead_s > max(OVERHEAD_MIN_S, last_task_s - first_task_s):
        return f"The job was limited by {overhead}: {duration(overhead_s)} of {job_time}."

    stage = max(stages, key=_cost_s)
    stage_and_inputs = [other for other in stages if other.number in (stage.number, *stage.inputs)]
    most_skewed = max(stage_and_inputs, key=_hot_key_rows)
    timing = f"Stage {stage.number} took {duration(_running_s(stage))} of {job_time}"
    if stage.waiting_s > MAJOR_SHARE * stage.seconds:
        timing += f" after waiting {duration(stage.waiting_s)} for a worker"
    return f"{timing}, {_describe_cause(stage, most_skewed, buckets)}."


def hot_key_text(stage: StageProgress) -> str:
    """Describe the hot key among the rows that ``stage`` has shuffled."""
    return f"{stage.hot_key}, with {stage.hot_key_share:.0%} of the rows of stage {stage.number}"


def _hot_key_rows(stage: StageProgress) -> float:
    return stage.hot_key_share * stage.rows


def _running_s(stage: StageProgress) -> float:
    return stage.seconds - stage.waiting_s


def _cost_s(stage: StageProgress) -> float:
    """The part of the job's time for which ``stage`` is to blame."""
    if not stage.is_finished:
        return _running_s(stage)
    # Stages overlap, so a stage with little work may have spent its time in the queue.
    return min(_running_s(stage), stage.task_seconds + stage.lost_s)


def _describe_cause(stage: StageProgress, most_skewed: StageProgress, buckets: str) -> str:
    """The second half of the sentence. ``most_skewed`` is ``stage`` or one of its inputs."""
    total_s = stage.task_seconds
    if stage.retries and stage.lost_s > MAJOR_SHARE * total_s:
        cost = f"{duration(stage.lost_s)} and {plural(stage.retries, 'repeated attempt')}"
        return f"limited by errors or lost workers, which cost {cost}"
    if not total_s:
        return "and none of its tasks has finished"
    if stage.store_wait_s >= MAJOR_SHARE * total_s:
        share = min(1.0, stage.store_wait_s / total_s)
        store = "the object store"
        if buckets:
            store += f" ({buckets})"
        return f"limited by {store}: its tasks waited {share:.0%} of their time"

    straggler_s = max(UNEVEN_FACTOR * stage.median_s, MAJOR_SHARE * _running_s(stage))
    has_straggler = stage.largest_s >= straggler_s
    straggler = (
        f"{stage.largest_task} took {duration(stage.largest_s)}, and the median task "
        f"{duration(stage.median_s)}"
    )
    reads_hot_key = most_skewed.hot_key and most_skewed is not stage
    if reads_hot_key and has_straggler:
        return f"limited by the hot key {hot_key_text(most_skewed)}: {straggler}"
    if reads_hot_key and stage.tasks == 1:
        return f"limited by the hot key {hot_key_text(most_skewed)}"

    phase_s, phase = _longest_phase(stage)
    if has_straggler:
        return f"limited by {phase} in one task: {straggler}"
    cause = f"limited by {phase}: {phase_s / total_s:.0%} of its tasks' time"
    if stage.spilled_bytes:
        cause += f", with {size(stage.spilled_bytes)} spilled to disk"
    return cause


def _longest_phase(stage: StageProgress) -> tuple[float, str]:
    """The seconds and the description of the phase in which the tasks spent most time."""
    computing = f"the function {stage.function}" if stage.function else "computing"
    return max(
        (stage.reading_s, "reading its input files"),
        (stage.fetching_s, "fetching rows from other tasks"),
        (stage.computing_s, computing),
        (stage.writing_s, "writing its output"),
    )
