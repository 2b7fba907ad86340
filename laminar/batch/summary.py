"""Progress snapshots and the final summary of a batch job."""

from __future__ import annotations

import json
import logging
from collections import Counter
from collections.abc import Callable, Container, Mapping
from dataclasses import dataclass, replace
from typing import Any, Literal

from laminar.io.commit.replacement import Removal
from laminar.support.redaction import without_secrets
from laminar.support.units import plural

_log = logging.getLogger(__name__)

PEERS_PER_S_MAX = 32


@dataclass(frozen=True, slots=True)
class WorkerProgress:
    """Cumulative counters of one worker; they refer to the input unless named otherwise."""

    state: str
    rows_read: int
    bytes_read: int
    """On-disk size of the input read."""
    bytes_held: int
    """In-memory size of the rows read."""
    rows_written: int
    bytes_sent: int
    rss_bytes: int
    peak_rss_bytes: int
    partition_rows: str = ""
    """Rows received per partition; :func:`packed`, so that they are decoded only on demand."""
    waited_s: str = ""
    """Total seconds of backpressure per receiver, also packed."""
    bytes_unencoded: int = 0
    """What ``bytes_sent`` would be without the wire encoding."""
    store_write_requests: int = 0
    store_read_requests: int = 0
    bytes_stored: int = 0
    """These three refer to the ``shuffle_store``; see :class:`Summary`."""


def report_interval_min_s(peers: int) -> float:
    """The shortest interval between the reports of a worker.

    A report collects the statistics of every peer, so more workers report less often.
    """
    return min(1.0, peers / PEERS_PER_S_MAX)


def packed(numbers: Mapping[int, float]) -> str:
    """Encode a mapping of numbers as text that is cheap to forward; see :func:`unpacked`."""
    return json.dumps((list(numbers), list(numbers.values())), separators=(",", ":"))


def unpacked(text: str) -> dict[int, Any]:
    """The inverse of :func:`packed`; empty text gives an empty mapping."""
    if not text:
        return {}
    keys, values = json.loads(text)
    return dict(zip(keys, values, strict=True))


@dataclass(frozen=True, slots=True)
class StageProgress:
    """A stage of a job that is running or has finished."""

    number: int
    description: str
    """The stage's inputs and output, like ``orders, stage 1 → hash by o_custkey``."""
    rows: int = 0
    """The rows that the stage has emitted."""
    size_bytes: int = 0
    """In-memory size of the emitted rows."""
    spilled_bytes: int = 0
    """Bytes that shuffles and operators wrote to disk while the stage ran."""
    seconds: float = 0.0
    is_finished: bool = False
    tasks: int = 0
    tasks_finished: int = 0
    inputs: tuple[int, ...] = ()
    """The numbers of the stages that this stage reads."""
    function: str = ""
    """The names of the user's functions that the stage calls."""
    started_s: float = 0.0
    """When the stage was added, in seconds since the start of the job."""
    waiting_s: float = 0.0
    """How long the stage waited for its first worker."""
    median_s: float = 0.0
    """The duration of the median task."""
    largest_s: float = 0.0
    """The duration of the longest task."""
    largest_task: str = ""
    """What the longest task worked on."""
    reading_s: float = 0.0
    """Total time that finished tasks spent reading input files."""
    fetching_s: float = 0.0
    """Total time that finished tasks spent fetching the rows of other tasks."""
    computing_s: float = 0.0
    """Total time that finished tasks spent computing."""
    writing_s: float = 0.0
    """Total time that finished tasks spent writing their output."""
    store_wait_s: float = 0.0
    """The part of reading and writing that was spent waiting for object storage."""
    retries: int = 0
    lost_s: float = 0.0
    """The time of the attempts that failed, or whose output was lost."""
    hot_key: str = ""
    """A key with a large share of the rows. Keys are sampled for a report or a dashboard."""
    hot_key_share: float = 0.0
    """The fraction of the sampled rows that have ``hot_key``."""
    skipped: tuple[str, ...] = ()
    """What each scan of a query skips, like ``sales: skipped 133 of 140 files``."""

    @property
    def task_seconds(self) -> float:
        """Total time of the stage's finished tasks."""
        return self.reading_s + self.fetching_s + self.computing_s + self.writing_s


@dataclass(frozen=True, slots=True)
class TaskAttempt:
    """One run of a task on a worker."""

    worker: int
    stage: int
    task: int
    started_s: float
    """Seconds since the start of the job."""
    is_retry: bool
    """Whether the task has been started before: it has failed, lost its output, or was slow."""
    state: Literal["running", "finished", "failed", "cancelled"] = "running"
    ended_s: float | None = None
    is_lost: bool = False
    """Whether the attempt failed because its worker was lost."""
    count: int = 1
    """In a timeline, the number of similar attempts that this entry stands for."""


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The progress of a job, as passed to ``on_progress``."""

    phase: str
    """``starting``, ``counting`` (for a seed), ``shuffling`` or ``running``, ``publishing``."""
    seconds: float
    rows_total: int | None
    bytes_total: int
    files: int
    workers: tuple[WorkerProgress | None, ...]
    """The last report of each worker."""
    pids: tuple[int, ...]
    """The process id of each worker."""
    silent_s: tuple[float, ...]
    """Seconds since each unresponsive worker's last report; 0 for a responsive one."""
    lost: tuple[WorkerProgress, ...] = ()
    """The last reports of workers that were lost and replaced."""
    losses: tuple[str, ...] = ()
    """One message per event, such as a lost worker or a retry."""
    rows_saved: int = 0
    """Rows covered by the last resume checkpoint."""
    computed: tuple[int, int] | None = None
    """For ``map_partitions``: the numbers of completed and total partitions."""
    stages: tuple[StageProgress, ...] = ()
    """For ``laminar.sql``: the stages so far."""
    attempts: tuple[TaskAttempt, ...] = ()
    """For ``laminar.sql`` and ``map_partitions``: the latest 2,000 attempts, oldest first."""
    all_stages: tuple[StageProgress, ...] = ()
    """The stages so far, for every kind of job."""
    timeline: tuple[TaskAttempt, ...] = ()
    """All attempts, for every kind of job. Beyond some thousands, similar ones are merged."""

    @property
    def rows_read(self) -> int:
        """Rows read by all workers, including lost ones."""
        return sum(worker.rows_read for worker in (*self.workers, *self.lost) if worker)

    @property
    def rows_written(self) -> int:
        """Rows written by all workers."""
        return sum(worker.rows_written for worker in self.workers if worker)

    @property
    def bytes_read(self) -> int:
        """Bytes of input files read by all workers, including lost ones."""
        return sum(worker.bytes_read for worker in (*self.workers, *self.lost) if worker)

    @property
    def partition_rows(self) -> Mapping[int, int]:
        """Rows received per partition, including those in finished files."""
        rows: Counter[int] = Counter()
        for worker in self.workers:
            if worker is not None:
                rows.update(unpacked(worker.partition_rows))
        return rows

    @property
    def waited_s(self) -> Mapping[tuple[int, int], float]:
        """Total seconds of backpressure, by ``(sender, receiver)``."""
        waited_s = {}
        for sender, worker in enumerate(self.workers):
            if worker is not None:
                for receiver, seconds in unpacked(worker.waited_s).items():
                    waited_s[sender, receiver] = seconds
        return waited_s


OnProgress = Callable[[Snapshot], None]


@dataclass(frozen=True, slots=True)
class Summary:
    """Statistics of a finished job."""

    rows: int
    seconds: float
    rows_per_second: float
    bytes_shuffled: int
    """In-memory size of the shuffled rows."""
    bytes_sent: int
    """Bytes sent between workers, after compression."""
    bytes_written: int
    workers: int
    partitions: int
    peak_rss_bytes: int
    """The highest peak resident set size of any worker."""
    output: str
    notes: tuple[str, ...]
    create_table: str | None = None
    """With ``hash="spark"``: the statement that registers the output as a bucketed table."""
    bytes_spilled: int = 0
    """For ``map_partitions`` and ``laminar.sql``: bytes spilled to disk."""
    threads: int = 1
    """Threads per worker."""
    bytes_unencoded: int = 0
    """What ``bytes_sent`` would have been without compression."""
    stages: tuple[StageProgress, ...] = ()
    """For ``laminar.sql``: the stages, in the order in which they ran."""
    rows_removed: int | None = None
    """The rows that ``replace_rows`` or ``replace_partitions`` removed from a table or folder."""
    previous_version: int | None = None
    """With ``rows_removed``: the Delta version or Iceberg snapshot that still has those rows.
    None for a folder."""
    retries: int = 0
    """For ``laminar.sql`` and ``map_partitions``: the attempts beyond the first of each task."""
    store_write_requests: int = 0
    """The objects written to the ``shuffle_store``."""
    store_read_requests: int = 0
    """The requests that read from the ``shuffle_store``."""
    bytes_stored: int = 0
    """Bytes written to the ``shuffle_store``, after compression."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "notes", tuple(map(without_secrets, self.notes)))


def log_notes(summary: Summary, logged: Container[str] = ()) -> Summary:
    """Log the notes of ``summary`` that are not in ``logged``, and return ``summary``.

    A note can be about skipped input, and few callers read the summary.
    """
    for note in summary.notes:
        if note not in logged:
            _log.warning("%s", note)
    return summary


def with_removal(summary: Summary, removal: Removal | None, table: str | None) -> Summary:
    """Add to ``summary`` what the commit removed from ``table``, or else from the output."""
    if removal is None:
        return summary
    removed = plural(removal.rows, "row")
    if not removal.is_exact:
        removed = f"at most {removed}"
    if removal.uncounted:
        removed += f" and {plural(removal.uncounted, 'unreadable file')}"
    note = f"removed {removed} from {table or summary.output} and added {summary.rows:,}"
    if table is not None:
        undo = "restore version" if table.startswith("delta:") else "roll back to snapshot"
        note += f"; to undo this, {undo} {removal.version}"
    notes = (*summary.notes, note)
    return replace(
        summary, notes=notes, rows_removed=removal.rows, previous_version=removal.version
    )
