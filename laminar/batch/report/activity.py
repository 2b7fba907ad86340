"""Converts a job's ``Snapshot`` into an ``Activity``, the model of the dashboard and report. Pure.

Reports get shared, so secrets are removed from all text that can come from the user.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterator
from functools import partial
from operator import attrgetter
from typing import Final, NamedTuple

from laminar.admin.overview import Activity, Figure, Headline, StageView, TaskBar, WorkerRow
from laminar.batch.report.diagnosis import describe_bottleneck, hot_key_text
from laminar.batch.request.spec import JobSpec
from laminar.batch.summary import Snapshot, StageProgress, TaskAttempt, WorkerProgress
from laminar.errors import NAMED_MAX
from laminar.io.location import display_name, location
from laminar.storage.cloud.names import is_remote
from laminar.support.secret_masking import for_sharing

NOTES_PER_END: Final = 10
"""A long list of notes is cut to this many from its start and this many from its end."""

_STARTING_WORKER: Final = WorkerProgress("starting", 0, 0, 0, 0, 0, 0, 0)


class CallState(NamedTuple):
    """The facts about a user's call, such as ``laminar.sql``, that its job's snapshots lack."""

    title: str
    outcome: str = ""
    """``finished``, ``failed`` or ``interrupted``; empty until the call has ended."""
    error: str = ""
    planning_s: float = 0.0
    notes: tuple[str, ...] = ()
    secrets: Collection[str] = ()
    """Values to hide wherever they appear."""


def run_activity(spec: JobSpec | None, snapshot: Snapshot, call: CallState) -> Activity:
    """Build the dashboard's model of a job; ``spec`` is None until the job is planned."""
    sanitize = partial(_sanitize, call.secrets)
    stages = snapshot.all_stages
    bottleneck = describe_bottleneck(stages, snapshot.seconds, call.planning_s, _bucket_names(spec))
    waited_s = {}
    for (sender, receiver), seconds in snapshot.waited_s.items():
        waited_s[_worker_name(sender), _worker_name(receiver)] = seconds
    return Activity(
        headline=_headline(spec, snapshot, call, sanitize),
        totals=tuple(_totals(snapshot)),
        workers=tuple(_worker_rows(snapshot)),
        waited_s=waited_s,
        partition_rows=_partition_rows(spec, snapshot),
        notes=tuple(map(sanitize, _notes(snapshot, call, bottleneck))),
        attempts=_bars_by_worker(snapshot, has_ended=bool(call.outcome)),
        graph=tuple(_stage_view(stage, sanitize) for stage in stages),
        limit=sanitize(bottleneck),
        error=sanitize(call.error),
    )


def _sanitize(secrets: Collection[str], text: str) -> str:
    """Hide secrets, and escape the surrogates of non-UTF-8 file names, which JSON cannot hold."""
    return for_sharing(text, secrets).encode(errors="backslashreplace").decode()


def _headline(
    spec: JobSpec | None, snapshot: Snapshot, call: CallState, sanitize: Callable[[str], str]
) -> Headline:
    title = call.title
    if spec is not None and spec.by:
        title += f" by {', '.join(spec.by)}"
    if spec is not None and spec.seed is not None:
        title += f" with seed {spec.seed}"
    state = call.outcome or snapshot.phase
    if state == "shuffling" and snapshot.computed:
        state = "running"  # a map stays in that phase while it calls its function
    if call.error:
        first_line, _, _ = sanitize(call.error).partition("\n")
        state = f"{call.outcome}: {first_line.removesuffix(':')}"

    read, written = _progress_fractions(snapshot)
    done = read
    if read is not None and written is not None:
        done = (read + written) / 2  # reading and writing each count as half of the work
    left_s = None
    # The calls of a function can take any time, so what has been read says nothing about them.
    if done and not call.outcome and snapshot.computed is None:
        left_s = snapshot.seconds * (1 - done) / done
    return Headline(
        title=sanitize(title),
        subtitle=sanitize(_subtitle(spec)),
        state=state,
        seconds=snapshot.seconds,
        read=read,
        written=written,
        left_s=left_s,
        ended=bool(call.outcome),
        is_job=True,
        planning_s=call.planning_s,
    )


def _progress_fractions(snapshot: Snapshot) -> tuple[float | None, float | None]:
    """The fractions of the input read and of the output written; None where there is no total.

    A query has neither total, because its stages are planned as it runs.
    """
    read = written = None
    if snapshot.rows_total:
        read = min(1.0, snapshot.rows_read / snapshot.rows_total)
        written = min(1.0, snapshot.rows_written / snapshot.rows_total)
    elif snapshot.bytes_total:
        read = min(1.0, snapshot.bytes_read / snapshot.bytes_total)
    if snapshot.computed:
        finished_partitions, all_partitions = snapshot.computed
        written = finished_partitions / all_partitions
        if read is None:
            read = 1.0
    return read, written


def _subtitle(spec: JobSpec | None) -> str:
    """The inputs and the output, like ``orders, items → out``."""
    if spec is None:
        return ""
    if spec.named_inputs:
        input_names = [named_input.name for named_input in spec.named_inputs]
    else:
        input_names = [display_name(location(path)) for path in spec.inputs]
    text = ", ".join(input_names[:NAMED_MAX])
    if len(input_names) > NAMED_MAX:
        text += " …"
    if str(spec.out) != os.devnull:  # the null device means that the caller gets the result
        text += f" → {display_name(spec.out)}"
    return text


def _bucket_names(spec: JobSpec | None) -> str:
    """The buckets that the job reads or writes, like ``s3://lake, s3://results``."""
    if spec is None:
        return ""
    buckets: dict[str, None] = {}
    for path in (*spec.inputs, str(spec.out)):
        if is_remote(path):
            url_parts = display_name(location(path)).split("/")
            scheme_and_bucket = "/".join(url_parts[:3])
            buckets[scheme_and_bucket] = None
    return ", ".join(list(buckets)[:NAMED_MAX])


def _is_query(snapshot: Snapshot) -> bool:
    """Whether the job is a SQL query; only those fill ``Snapshot.stages``."""
    return bool(snapshot.stages)


def _totals(snapshot: Snapshot) -> Iterator[Figure]:
    workers = [worker for worker in snapshot.workers if worker is not None]
    if _is_query(snapshot):
        yield Figure("rows emitted", sum(stage.rows for stage in snapshot.stages), "rows")
    else:
        bytes_unencoded = sum(worker.bytes_unencoded for worker in workers)
        yield Figure("rows read", snapshot.rows_read, "rows")
        yield Figure("rows written", snapshot.rows_written, "rows")
        yield Figure("input read", snapshot.bytes_read, "bytes")
        yield Figure("before compression", bytes_unencoded, "bytes")
    yield Figure("exchanged", sum(worker.bytes_sent for worker in workers), "bytes")
    yield Figure("spilled", sum(stage.spilled_bytes for stage in snapshot.all_stages), "bytes")


def _worker_rows(snapshot: Snapshot) -> Iterator[WorkerRow]:
    has_sent = any(worker and worker.bytes_sent for worker in snapshot.workers)
    workers = zip(snapshot.workers, snapshot.silent_s, strict=False)
    for number, (last_report, silent_s) in enumerate(workers):
        progress = last_report or _STARTING_WORKER
        state = f"unresponsive for {silent_s:.0f} s" if silent_s else progress.state
        figures = []
        if not _is_query(snapshot):  # the workers of a query do not count the rows that they read
            figures.append(Figure("read", progress.rows_read, "rows"))
            figures.append(Figure("wrote", progress.rows_written, "rows"))
        if has_sent:
            figures.append(Figure("sent", progress.bytes_sent, "bytes"))
        figures.append(Figure("memory", progress.rss_bytes, "bytes"))
        yield WorkerRow(_worker_name(number), state, tuple(figures))


def _worker_name(number: int) -> str:
    return f"worker {number}"


def _partition_rows(spec: JobSpec | None, snapshot: Snapshot) -> list[int]:
    if snapshot.computed:
        _, partitions = snapshot.computed
    elif spec is not None:
        partitions = spec.partitions
    else:
        return []
    rows = snapshot.partition_rows
    return [rows.get(partition, 0) for partition in range(partitions)]


def _notes(snapshot: Snapshot, call: CallState, bottleneck: str) -> list[str]:
    """The hot keys that ``bottleneck`` does not name, the job's events, and the call's notes."""
    hot_keys = []
    for stage in snapshot.all_stages:
        if stage.hot_key:
            text = hot_key_text(stage)
            if text not in bottleneck:
                hot_keys.append(f"hot key: {text}")
    notes = list(dict.fromkeys([*hot_keys, *snapshot.losses, *call.notes]))
    omitted_count = len(notes) - 2 * NOTES_PER_END
    if omitted_count > 1:
        notes[NOTES_PER_END:-NOTES_PER_END] = [f"{omitted_count:,} more in the log"]
    return notes


def _stage_view(stage: StageProgress, sanitize: Callable[[str], str]) -> StageView:
    return StageView(
        number=stage.number,
        description=sanitize(stage.description),
        inputs=stage.inputs,
        is_finished=stage.is_finished,
        seconds=stage.seconds,
        rows=stage.rows,
        size_bytes=stage.size_bytes,
        spilled_bytes=stage.spilled_bytes,
        tasks=stage.tasks,
        tasks_finished=stage.tasks_finished,
        retries=stage.retries,
        median_s=stage.median_s,
        largest_s=stage.largest_s,
        largest_task=sanitize(stage.largest_task),
        phases={
            "reading": stage.reading_s,
            "fetching": stage.fetching_s,
            "computing": stage.computing_s,
            "writing": stage.writing_s,
        },
        skipped=tuple(map(sanitize, stage.skipped)),
    )


def _bars_by_worker(snapshot: Snapshot, *, has_ended: bool) -> dict[str, list[TaskBar]]:
    bars: dict[str, list[TaskBar]] = {}
    for attempt in sorted(snapshot.timeline, key=attrgetter("started_s")):
        bar = _task_bar(attempt, snapshot.seconds, job_has_ended=has_ended)
        bars.setdefault(_worker_name(attempt.worker), []).append(bar)
    return bars


def _task_bar(attempt: TaskAttempt, now: float, *, job_has_ended: bool) -> TaskBar:
    tasks = f"task {attempt.task}" if attempt.count == 1 else f"{attempt.count:,} tasks"
    end_s = now if attempt.ended_s is None else attempt.ended_s
    state = attempt.state
    if job_has_ended and state == "running":
        state = "cancelled"
    return TaskBar(
        f"stage {attempt.stage}, {tasks}",
        round(attempt.started_s, 4),
        round(end_s, 4),
        state,
        attempt.is_retry,
        attempt.stage,
        attempt.count,
        attempt.is_lost,
    )
