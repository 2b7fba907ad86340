"""What a job does when a cluster has no room for its workers."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Final, NamedTuple

from laminar.errors import WorkerError
from laminar.support.option_names import spell

POLL_INTERVAL_S: Final = 0.2
REMINDER_INTERVAL_S: Final = 60.0

HAND_OVER_MAX_S: Final = 120
"""How long a machine that leaves in order is asked to wait for its workers."""

MACHINE_LOST: Final = "was lost with"
"""Begins the reason for an agent's end if its machine has gone, which is no failure to start."""

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Patience:
    """By default a job needs all its workers, and does not wait for room."""

    timeout_s: float = 0.0
    """How long the job waits for the workers that it cannot run without."""
    is_elastic: bool = False
    """Whether the job runs on any number of workers, and applies the timeout itself."""
    grows: bool = False
    """Whether the job also takes the cores that become free later."""
    on_wait: Callable[[str], None] = _log.warning
    """Called with what the job waits for, before any worker has started."""

    def wait_for(self, shortage: Callable[[], str]) -> None:
        """Wait until ``shortage`` returns nothing. Raises :class:`~laminar.errors.WorkerError`."""
        remind_at = started = time.monotonic()
        while missing := shortage():
            if (now := time.monotonic()) >= started + self.timeout_s:
                raise self.expired(missing)
            if now >= remind_at:
                remind_at = now + REMINDER_INTERVAL_S
                self.on_wait(f"waiting up to {started + self.timeout_s - now:.0f} s: {missing}")
            time.sleep(POLL_INTERVAL_S)

    def expired(self, missing: str) -> WorkerError:
        """The error at the end of the timeout."""
        if not self.timeout_s:
            return WorkerError(missing)
        return WorkerError(
            f"{missing} (waited {self.timeout_s:g} s: see {spell('--capacity-timeout')})"
        )


IMPATIENT: Final = Patience()


class Review(NamedTuple):
    """The state of a cluster, as it concerns the agents that have not started."""

    shortage: str = ""
    """What the agents wait for, with the remedy; empty if the cluster has room for them."""
    withdrawn: Collection[str] = ()
    """The agents whose machine has paused, frozen, gone or been taken. Launch them again."""
    spare_workers: int = 0
    """The further workers that the cluster has room for."""
