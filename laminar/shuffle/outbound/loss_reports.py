"""Loss reports: the channels that lost data in transit to a peer and have not yet raised it.

Pure. Invariant: a loss is raised once on each affected channel, unless a call that covers all
channels has already raised it. Other channels never see it.
"""

from __future__ import annotations

from laminar.config import CHANNELS_MAX
from laminar.errors import LaminarError, RemoteError

REPORTS_MAX = 64 * CHANNELS_MAX
"""Maximum number of pending reports, as abandoned channels keep theirs; the oldest are dropped."""


class LossReports:
    """The unreported losses of one peer."""

    def __init__(self) -> None:
        self._due: dict[str, RemoteError] = {}
        self._released: set[str] = set()
        """The reported channels that have no users left, so that only a flush can raise them."""

    def __bool__(self) -> bool:
        return bool(self._due)

    def get(self, channel: str) -> RemoteError | None:
        """The unreported loss on ``channel``, if any."""
        return self._due.get(channel)

    def channels(self) -> list[str]:
        """The channels that have an unreported loss."""
        return list(self._due)

    def add(self, channel: str, error: RemoteError) -> None:
        """Record a loss on ``channel``, to be raised by its next use."""
        self._due[channel] = error
        if len(self._due) > REPORTS_MAX:
            del self._due[next(iter(self._due))]

    def add_released(self, channel: str, error: RemoteError) -> None:
        """Record a loss on ``channel``, which has no users left."""
        self.add(channel, error)
        self._released = self._released & self._due.keys() | {channel}

    def check_released(self) -> None:
        """Like :meth:`check_all`, if a channel without users has an unreported loss."""
        if self._released & self._due.keys():
            self.check_all()

    def check(self, channel: str) -> None:
        """Raise the unreported loss on ``channel``, if any."""
        if channel in self._due:
            raise self._due.pop(channel)

    def check_all(self) -> None:
        """Raise the newest unreported loss, if any, and mark all of them as reported."""
        if self._due:
            _, error = self._due.popitem()
            self._due.clear()
            raise error

    def drop(self, channel: str) -> None:
        """Discard the report for ``channel``, which has no users left."""
        self._due.pop(channel, None)

    def mark_reported(self, channel: str, error: LaminarError) -> None:
        """Mark ``error`` as reported, because a pending call on ``channel`` is raising it."""
        if self._due.get(channel) is error:
            del self._due[channel]
