"""Converts a run's snapshot into the dashboard's model. Pure."""

from __future__ import annotations

from dataclasses import replace
from itertools import count

from laminar.admin.overview import Activity, Figure, Headline, TaskBar, WorkerRow
from laminar.batch.spec import JobSpec
from laminar.batch.summary import Snapshot, WorkerProgress
from laminar.io.location import display_name, location


def run_activity(spec: JobSpec, snapshot: Snapshot, outcome: str = "") -> Activity:
    """The current activity of a run, or its ``outcome`` once it has ended."""
    if snapshot.stages:
        return _query_activity(spec, snapshot, outcome)
    rows = snapshot.partition_rows
    partitions = snapshot.computed[1] if snapshot.computed else spec.partitions
    unencoded = sum(worker.bytes_unencoded for worker in snapshot.workers if worker)
    return Activity(
        headline=_headline(spec, snapshot, outcome),
        totals=(
            Figure("rows read", snapshot.rows_read, "rows"),
            Figure("rows written", snapshot.rows_written, "rows"),
            Figure("input read", snapshot.bytes_read, "bytes"),
            Figure("before compression", unencoded, "bytes"),
            Figure("exchanged", sum(_sent(it) for it in snapshot.workers), "bytes"),
        ),
        workers=tuple(
            _worker(number, progress, silent_s)
            for number, (progress, silent_s) in enumerate(
                zip(snapshot.workers, snapshot.silent_s, strict=False)
            )
        ),
        waited_s={
            (_name(waiter), _name(awaited)): seconds
            for (waiter, awaited), seconds in snapshot.waited_s.items()
        },
        partition_rows=[rows.get(partition, 0) for partition in range(partitions)],
        notes=snapshot.losses,
        attempts=_attempts(snapshot),
    )


def _query_activity(spec: JobSpec, snapshot: Snapshot, outcome: str) -> Activity:
    """A query has no total to measure its progress against: stages are planned as it runs."""
    stages, workers = snapshot.stages, map(_worker, count(), snapshot.workers, snapshot.silent_s)
    return Activity(
        headline=_headline(spec, snapshot, outcome),
        totals=(
            Figure("rows emitted", sum(stage.rows for stage in stages), "rows"),
            Figure("exchanged", sum(map(_sent, snapshot.workers)), "bytes"),
            Figure("spilled", sum(stage.spilled_bytes for stage in stages), "bytes"),
        ),
        workers=tuple(replace(one, figures=one.figures[-2:]) for one in workers),
        notes=snapshot.losses,
        attempts=_attempts(snapshot),
        stages=tuple(
            WorkerRow(
                f"stage {stage.number}: {stage.description}",
                f"{'finished in' if stage.is_finished else 'running for'} {stage.seconds:.1f} s",
                (
                    Figure("rows", stage.rows, "rows"),
                    Figure("bytes", stage.size_bytes, "bytes"),
                    Figure("spilled", stage.spilled_bytes, "bytes"),
                ),
            )
            for stage in stages
        ),
    )


def _attempts(snapshot: Snapshot) -> dict[str, list[TaskBar]]:
    by_worker: dict[str, list[TaskBar]] = {}
    for it in snapshot.attempts:
        end_s = snapshot.seconds if it.ended_s is None else it.ended_s
        bar = TaskBar(
            f"stage {it.stage}, task {it.task}", it.started_s, end_s, it.state, it.is_retry
        )
        by_worker.setdefault(_name(it.worker), []).append(bar)
    return by_worker


def _headline(spec: JobSpec, snapshot: Snapshot, outcome: str) -> Headline:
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
    if done and not outcome:
        left_s = snapshot.seconds * (1 - done) / done
    more = " …" * (len(spec.inputs) > 1)
    return Headline(
        title=f"{display_name(location(spec.inputs[0]))}{more} → {display_name(spec.out)}",
        state=outcome or snapshot.phase,
        seconds=snapshot.seconds,
        read=read,
        written=written,
        left_s=left_s,
        ended=bool(outcome),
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
