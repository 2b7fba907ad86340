"""Settings of checkpointed jobs."""

from __future__ import annotations

from dataclasses import dataclass

from laminar.config.arguments import checks_arguments
from laminar.config.checks import CHECKPOINTS_AHEAD_MAX, check_at_most, check_positive


@checks_arguments()
@dataclass(frozen=True, slots=True)
class JobConfig:
    """Checkpoint and recovery settings. Use the same values on all nodes of a job."""

    checkpoint_every_s: float = 1.0
    """Interval between checkpoint starts; roughly the work that is replayed after a failure."""

    unaligned_after_s: float = 5.0
    """Time after which a checkpoint becomes unaligned: barriers overtake queued rows, which are
    stored with it. ``inf`` keeps all checkpoints aligned."""

    checkpoints_in_flight_max: int = 4
    """Maximum concurrent checkpoints."""

    checkpoints_in_flight_bytes_max: int = 1 << 30
    """Maximum total size of concurrent checkpoints across all nodes, estimated from the last one. A
    single checkpoint of any size is always allowed."""

    checkpoints_kept_max: int = 3
    """Number of checkpoints retained. Older ones and their unreferenced chunks are deleted."""

    vnodes_max: int = 256
    """Number of key groups, and thus the maximum parallelism. Fixed after the first checkpoint."""

    start_timeout_s: float = 30.0
    """Maximum time that the first epoch waits for missing nodes."""

    absence_s: float = 0.3
    """Time after which a disconnected node is considered lost."""

    epochs_in_vain_max: int = 10
    """Number of consecutive epochs without a checkpoint after which the job fails."""

    repeat_s: float = 0.25
    """Retransmission interval of control messages between the coordinator and the nodes."""

    stuck_s: float = 10.0
    """Time after its epoch ends at which a function that is still running is logged."""

    finishes: bool = True
    """Whether the end of the sources finishes the job. Otherwise it only ends this run, after a
    last checkpoint and its commits, and the next run resumes there. Needs a fixed coordinator."""

    @property
    def reconnected_s(self) -> float:
        """Time within which a reconnected node must report."""
        return self.absence_s + 2 * self.repeat_s

    def __post_init__(self) -> None:
        check_positive(self)
        # The final checkpoint, and the one before new nodes join, are exempt from this limit.
        check_at_most(self, "checkpoints_in_flight_max", CHECKPOINTS_AHEAD_MAX - 2)
