"""The statistics of one link of a sender."""

from __future__ import annotations

from laminar.shuffle.outbound.connection import Link
from laminar.shuffle.statistics import LinkStatistics


def statistics_of(link: Link, now: float) -> LinkStatistics:
    """A snapshot of the counters of ``link``."""
    session = link.session
    return LinkStatistics(
        alive=link.alive,
        silent_s=None if link.watchdog is None else now - link.watchdog.received_at(now),
        connections=link.connections,
        trouble=link.last_error,
        frames_sent=session.scheduler.frames_sent,
        bytes_sent=session.scheduler.bytes_sent,
        bytes_unencoded=session.scheduler.bytes_unencoded,
        channels={name: channel.statistics(now) for name, channel in session.channels.items()},
    )
