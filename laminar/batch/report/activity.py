"""Converts a run's snapshot into the dashboard's model. Pure."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterator
from dataclasses import fields, replace
from functools import partial
from itertools import count
from operator import attrgetter
from typing import Final, NamedTuple

from laminar.admin.overview import Activity, Figure, Headline, StageView, TaskBar, WorkerRow
from laminar.batch.report.diagnosis import hot_key_text, limit_of
from laminar.batch.request.spec import JobSpec
from laminar.batch.summary import Snapshot, StageProgress, WorkerProgress
from laminar.errors import NAMED_MAX
from laminar.io.location import display_name, location
from laminar.storage.cloud.names import is_remote
from laminar.support.redaction import for_sharing

NOTES_PER_END: Final = 10


class CallState(NamedTuple):
    """What the snapshots of a job do not say."""

    title: str
    outcome: str = ""
    """Empty until the call has ended."""
    error: str = ""
    planning_s: float = 0.0
    notes: tuple[str, ...] = ()
    secrets: Collection[str] = ()
    """Values to hide wherever they appear."""


def run_activity(spec: JobSpec | None, snapshot: Snapshot, call: CallState) -> Activity:
    """The activity of a job; ``spec`` is None until it is planned."""
    stages, public = snapshot.all_stages, partial(_public, call.secrets)
    workers = tuple(map(_worker, count(), snapshot.workers, snapshot.silent_s))
    if snapshot.stages:  # the workers of a query do not count the rows that they read
        workers = tuple(replace(worker, figures=worker.figures[-2:]) for worker in workers)
    rows = snapshot.partition_rows
    partitions = snapshot.computed[1] if snapshot.computed else spec.partitions if spec else 0
    limit = limit_of(stages, snapshot.seconds, call.planning_s, _buckets(spec))
    headline = _headline(snapshot, call)
    keys = f" by {', '.join(spec.by)}" if spec and spec.by else ""
    if call.error:
        reason = public(call.error).partition("\n")[0].removesuffix(":")
        headline = replace(headline, state=f"{call.outcome}: {reason}")
    return Activity(
        headline=replace(headline, title=public(call.title + keys), subtitle=public(_places(spec))),
        totals=tuple(_totals(snapshot)),
        workers=workers,
        waited_s={
            (_name(waiter), _name(awaited)): seconds
            for (waiter, awaited), seconds in snapshot.waited_s.items()
        },
        partition_rows=[rows.get(partition, 0) for partition in range(partitions)],
        notes=tuple(map(public, _notes(snapshot, call, limit))),
        attempts=_bars(snapshot, has_ended=bool(call.outcome)),
        graph=tuple(_stage(stage, public) for stage in stages),
        limit=public(limit),
        error=public(call.error),
    )


def _public(secrets: Collection[str], text: str) -> str:
    """A file name that is not UTF-8 has surrogates, which JSON cannot hold."""
    return for_sharing(text, secrets).encode(errors="backslashreplace").decode()


def _totals(snapshot: Snapshot) -> Iterator[Figure]:
    if snapshot.stages:
        yield Figure("rows emitted", sum(stage.rows for stage in snapshot.stages), "rows")
    else:
        unencoded = sum(worker.bytes_unencoded for worker in snapshot.workers if worker)
        yield Figure("rows read", snapshot.rows_read, "rows")
        yield Figure("rows written", snapshot.rows_written, "rows")
        yield Figure("input read", snapshot.bytes_read, "bytes")
        yield Figure("before compression", unencoded, "bytes")
    yield Figure("exchanged", sum(map(_sent, snapshot.workers)), "bytes")
    yield Figure("spilled", sum(stage.spilled_bytes for stage in snapshot.all_stages), "bytes")


def _notes(snapshot: Snapshot, call: CallState, limit: str) -> list[str]:
    hot = (hot_key_text(stage) for stage in snapshot.all_stages if stage.hot_key)
    keys = [f"hot key: {text}" for text in hot if text not in limit]
    notes = list(dict.fromkeys([*keys, *snapshot.losses, *call.notes]))
    if len(notes) > 2 * NOTES_PER_END + 1:
        notes[NOTES_PER_END:-NOTES_PER_END] = [
            f"{len(notes) - 2 * NOTES_PER_END:,} more in the log"
        ]
    return notes


def _stage(stage: StageProgress, public: Callable[[str], str]) -> StageView:
    phases = {
        "reading": stage.reading_s,
        "fetching": stage.fetching_s,
        "computing": stage.computing_s,
        "writing": stage.writing_s,
    }
    same = {key.name: getattr(stage, key.name) for key in fields(StageView) if key.name != "phases"}
    view = StageView(**same, phases=phases)
    return replace(
        view, description=public(view.description), largest_task=public(view.largest_task)
    )


def _bars(snapshot: Snapshot, *, has_ended: bool) -> dict[str, list[TaskBar]]:
    by_worker: dict[str, list[TaskBar]] = {}
    for attempt in sorted(snapshot.timeline, key=attrgetter("started_s")):
        tasks = f"task {attempt.task}" if attempt.count == 1 else f"{attempt.count:,} tasks"
        bar = TaskBar(
            f"stage {attempt.stage}, {tasks}",
            round(attempt.started_s, 4),
            round(snapshot.seconds if attempt.ended_s is None else attempt.ended_s, 4),
            "cancelled" if has_ended and attempt.state == "running" else attempt.state,
            attempt.is_retry,
            attempt.stage,
            attempt.count,
            attempt.is_lost,
        )
        by_worker.setdefault(_name(attempt.worker), []).append(bar)
    return by_worker


def _places(spec: JobSpec | None) -> str:
    """The inputs and the output. ``out`` is the null device if the caller gets the result."""
    if spec is None:
        return ""
    inputs = [given.name for given in spec.named_inputs] or [
        display_name(location(name)) for name in spec.inputs
    ]
    out = "" if str(spec.out) == os.devnull else f" → {display_name(spec.out)}"
    return ", ".join(inputs[:NAMED_MAX]) + " …" * (len(inputs) > NAMED_MAX) + out


def _buckets(spec: JobSpec | None) -> str:
    places = filter(is_remote, (*spec.inputs, str(spec.out))) if spec else ()
    buckets = ("/".join(display_name(location(place)).split("/")[:3]) for place in places)
    return ", ".join(list(dict.fromkeys(buckets))[:NAMED_MAX])


def _headline(snapshot: Snapshot, call: CallState) -> Headline:
    """A query has no total to measure its progress against: stages are planned as it runs."""
    read = written = left_s = None
    if snapshot.rows_total:
        read = min(1.0, snapshot.rows_read / snapshot.rows_total)
        written = min(1.0, snapshot.rows_written / snapshot.rows_total)
    elif snapshot.bytes_total:
        read = min(1.0, snapshot.bytes_read / snapshot.bytes_total)
    if snapshot.computed:
        read, written = 1.0 if read is None else read, snapshot.computed[0] / snapshot.computed[1]
    # Reading and writing each count as half of the work.
    done = read if written is None or read is None else (read + written) / 2
    if done and not call.outcome:
        left_s = snapshot.seconds * (1 - done) / done
    return Headline(
        title=call.title,
        state=call.outcome or snapshot.phase,
        seconds=snapshot.seconds,
        read=read,
        written=written,
        left_s=left_s,
        ended=bool(call.outcome),
        is_job=True,
        planning_s=call.planning_s,
    )


def _worker(number: int, progress: WorkerProgress | None, silent_s: float) -> WorkerRow:
    state = progress.state if progress else "starting"
    return WorkerRow(
        _name(number),
        f"unresponsive for {silent_s:.0f} s" if silent_s else state,
        (
            Figure("read", progress.rows_read if progress else 0, "rows"),
            Figure("wrote", progress.rows_written if progress else 0, "rows"),
            Figure("sent", _sent(progress), "bytes"),
            Figure("memory", progress.rss_bytes if progress else 0, "bytes"),
        ),
    )


def _sent(progress: WorkerProgress | None) -> int:
    return progress.bytes_sent if progress else 0


def _name(worker: int) -> str:
    return f"worker {worker}"
