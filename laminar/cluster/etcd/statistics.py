"""Statistics of one ``EtcdKv``."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class EtcdStatistics:
    """A snapshot of one :class:`~laminar.cluster.etcd.EtcdKv`."""

    up: bool = True
    """Whether the last renewal or replacement of the lease succeeded."""
    keys: int = 0
    """Keys that this node publishes."""
    watches: int = 0
    """Watches that are open."""
    attempts_failed: int = 0
    """Requests that timed out or failed transiently on an etcd member."""
    renewals_failed: int = 0
    """How often the lease could neither be renewed nor replaced in time."""
    leases_lost: int = 0
    """How often the lease expired, so that this node's keys had to be rewritten."""
    watch_restarts: int = 0
    """How often a watch was interrupted and resumed."""
    rereads: int = 0
    """Full reads by watches, including the initial ones."""
    strange_keys: int = 0
    """Unrecognized keys under the prefix that watches and scans skipped."""


@dataclass(slots=True)
class EtcdCounters:
    """The mutable counters behind :class:`EtcdStatistics`."""

    up: bool = True
    attempts_failed: int = 0
    renewals_failed: int = 0
    leases_lost: int = 0
    watch_restarts: int = 0
    rereads: int = 0
    strange_keys: int = 0
