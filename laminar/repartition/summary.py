"""What users are told of a run: snapshots while it goes on, and a summary."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from laminar.repartition.protocol import Progress, unpacked


@dataclass(frozen=True, slots=True)
class Snapshot:
    """How far a job is, as told to :data:`OnProgress`."""

    phase: str
    """``starting``, ``shuffling``, ``publishing``."""
    seconds: float
    rows_total: int | None
    bytes_total: int
    files: int
    workers: tuple[Progress | None, ...]
    """The last report of each worker."""
    pids: tuple[int, ...]
    """The process of each worker."""
    silent_s: tuple[float, ...]
    """For how long each worker has said nothing; 0 when that is no reason to worry."""
    lost: tuple[Progress, ...] = ()
    """The last reports of workers that ended and were replaced."""
    losses: tuple[str, ...] = ()
    """What became of them, a line each."""
    rows_saved: int = 0
    """So many are in finished files, from which a later run can go on."""
    computed: tuple[int, int] | None = None
    """With a function: how many partitions are computed, and how many there are."""

    @property
    def rows_read(self) -> int:
        """By all workers, those that were lost included."""
        return sum(worker.rows_read for worker in (*self.workers, *self.lost) if worker)

    @property
    def rows_written(self) -> int:
        """By all workers."""
        return sum(worker.rows_written for worker in self.workers if worker)

    @property
    def bytes_read(self) -> int:
        """Of the input files, by all workers, those that were lost included."""
        return sum(worker.bytes_read for worker in (*self.workers, *self.lost) if worker)

    @property
    def partition_rows(self) -> Mapping[int, int]:
        """Rows that have come to the workers, by partition, those in finished files included."""
        rows: Counter[int] = Counter()
        for worker in filter(None, self.workers):
            rows.update(unpacked(worker.partition_rows))
        return rows

    @property
    def waited_s(self) -> Mapping[tuple[int, int], float]:
        """For how long rows of the first worker have waited for room at the second, in sum."""
        return {
            (number, other): seconds
            for number, worker in enumerate(self.workers)
            if worker
            for other, seconds in unpacked(worker.waited_s).items()
        }


OnProgress = Callable[[Snapshot], None]


@dataclass(frozen=True, slots=True)
class Summary:
    """What a finished job did."""

    rows: int
    seconds: float
    rows_per_second: float
    bytes_shuffled: int
    """Bytes of rows in memory that went through the exchange."""
    bytes_sent: int
    """What crossed sockets between workers for that, counted on the wire with all framing."""
    bytes_written: int
    workers: int
    partitions: int
    peak_rss_bytes: int
    """Of the largest worker."""
    output: str
    notes: tuple[str, ...]
    create_table: str | None = None
    """With ``hash="spark"``: the statement that registers the output as a bucketed table."""
    bytes_spilled: int = 0
    """Input of a function that did not fit in memory and waited on disk."""
