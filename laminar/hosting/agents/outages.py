"""Outage limits: how long an agent and its driver wait for each other. Pure.

Invariants: neither side gives up during an outage shorter than ``reconnect_timeout_s``, and an
agent that is cut off kills its worker before the driver declares it lost. Only silence gets that
long: a host that answers shows that the network works.
"""

from __future__ import annotations

from math import inf
from typing import Final

from laminar.config import ShuffleConfig
from laminar.net.link_failure import OUTAGE_SYMPTOMS, Symptom

_DEFAULTS: Final = ShuffleConfig()

SLACK_S: Final = 1.0
"""For a handshake and a retransmission, or for killing a worker."""

REJECTED_MAX_S: Final = 4.0
"""An agent gives up once the driver's host has rejected its connections for this long."""

BUSY_TIMEOUT_S: Final = 20.0
"""Neither end does CPU-bound work, so a peer that is unresponsive for this long is hung."""

FROZEN_MAX_S: Final = 11.0
"""A disconnected agent whose host answered while its process did not is lost after this long."""


def outage_max_s(reconnect_timeout_s: float) -> float:
    """How long an agent waits for a silent driver: an outage, and the time to reconnect."""
    reconnect_s = _DEFAULTS.dial_timeout_s + _DEFAULTS.backoff_max_s + SLACK_S
    return reconnect_timeout_s + _scaled(reconnect_s, reconnect_timeout_s)


def lost_after_s(reconnect_timeout_s: float) -> float:
    """How long the driver waits for an agent, which may notice two keepalive checks later."""
    lag_s = _scaled(2 * _DEFAULTS.keepalive_interval_s, reconnect_timeout_s)
    return outage_max_s(reconnect_timeout_s) + lag_s + SLACK_S


def busy_timeout_s(reconnect_timeout_s: float) -> float:
    """When a hung peer is disconnected: after the keepalive has ruled out a silent host."""
    return max(BUSY_TIMEOUT_S, _scaled(BUSY_TIMEOUT_S, reconnect_timeout_s))


def frozen_max_s(reconnect_timeout_s: float) -> float:
    """How long the driver then waits for the agent. Together, both outlast an outage."""
    return max(FROZEN_MAX_S, _scaled(FROZEN_MAX_S, reconnect_timeout_s))


def _scaled(default_s: float, reconnect_timeout_s: float) -> float:
    """The timeouts of a job's links keep their ratio to its reconnect timeout."""
    return default_s * reconnect_timeout_s / _DEFAULTS.reconnect_timeout_s


def is_frozen(reason: str) -> bool:
    """Whether a connection ended for this ``reason`` because only the peer's kernel answered."""
    _, remedy = Symptom.BUSY.value
    return reason.endswith(remedy.rpartition("}")[2])


class DriverDeadline:
    """The time at which an agent gives up on its driver. The agent starts out disconnected."""

    def __init__(self, reconnect_timeout_s: float, now: float) -> None:
        self._outage_max_s = outage_max_s(reconnect_timeout_s)
        self._disconnected_since = now
        self._rejected_until = inf
        self._has_connected = False

    @property
    def at(self) -> float:
        """The deadline; infinite while the agent is connected."""
        return min(self._disconnected_since + self._outage_max_s, self._rejected_until)

    def connected(self) -> None:
        """Record that a connection was established."""
        self._disconnected_since = self._rejected_until = inf
        self._has_connected = True

    def disconnected(self, now: float) -> None:
        """Record that there is no connection."""
        self._disconnected_since = min(self._disconnected_since, now)

    def dial_failed(self, symptom: Symptom | None, now: float) -> None:
        """Record a failed attempt; ``symptom`` is ``None`` if the handshake was rejected."""
        if symptom in OUTAGE_SYMPTOMS:
            self._rejected_until = inf
        elif symptom is Symptom.REFUSED and not self._has_connected:
            self._rejected_until = now  # the driver listens before it launches agents
        else:
            self._rejected_until = min(self._rejected_until, now + REJECTED_MAX_S)
