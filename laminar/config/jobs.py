"""Settings of jobs that survive the loss of their processes."""

from __future__ import annotations

from dataclasses import dataclass

from laminar.config.checks import CHECKPOINTS_AHEAD_MAX, check_positive
from laminar.errors import ConfigError


@dataclass(frozen=True, slots=True)
class JobConfig:
    """Settings of a job that survives the loss of its processes; the same on all its nodes."""

    checkpoint_every_s: float = 1.0
    """Pause between the beginnings of two checkpoints: so much is done again after a loss."""

    unaligned_after_s: float = 5.0
    """After this time barriers overtake the rows before them, which become part of the checkpoint:
    so it does not wait until a slow operator has processed them. ``inf``: never."""

    checkpoints_in_flight_max: int = 4
    """Most checkpoints under way at once; the next one waits."""

    checkpoints_in_flight_bytes_max: int = 1 << 30
    """Most captured state under way at once, of all nodes; each checkpoint is reckoned at what the
    last one has written. One may always be under way, however large."""

    checkpoints_kept_max: int = 3
    """Older checkpoints are deleted, with all that only they refer to."""

    vnodes_max: int = 256
    """Into how many parts keys are divided: also the most nodes that can share them. It cannot be
    changed once there is a checkpoint."""

    start_timeout_s: float = 30.0
    """How long the first epoch waits for nodes that have not shown up."""

    absence_s: float = 0.3
    """A node whose connection broke counts as lost when it has not come back after this time."""

    epochs_in_vain_max: int = 10
    """The job fails when so many epochs in a row have ended without a checkpoint."""

    repeat_s: float = 0.25
    """How often the coordinator and the nodes repeat what they have told each other."""

    stuck_s: float = 10.0
    """A function that has not returned so long after its epoch ended is named in the log."""

    @property
    def reconnected_s(self) -> float:
        """How soon a node has to speak whose connection is there again."""
        return self.absence_s + 2 * self.repeat_s

    def __post_init__(self) -> None:
        check_positive(self)
        # The last checkpoint of all, and one before others take over, wait for no other.
        if self.checkpoints_in_flight_max > CHECKPOINTS_AHEAD_MAX - 2:
            raise ConfigError(
                f"checkpoints_in_flight_max must be at most {CHECKPOINTS_AHEAD_MAX - 2}, "
                f"got {self.checkpoints_in_flight_max}"
            )
