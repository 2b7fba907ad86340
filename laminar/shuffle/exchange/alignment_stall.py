"""Logs a barrier alignment that takes too long."""

from __future__ import annotations

import logging
from math import inf
from typing import Any

import anyio

from laminar.shuffle.aligner import BarrierAligner

_log = logging.getLogger("laminar.shuffle.exchange")


class AlignmentStall:
    """Watches the aligner of the exchange ``channel`` on ``node``."""

    def __init__(
        self, aligner: BarrierAligner[Any], channel: str, node: str, after_s: float
    ) -> None:
        self._aligner, self._channel, self._node, self._after_s = aligner, channel, node, after_s
        self._logged: float | None = None
        """The start of the last alignment that was logged."""

    def check(self) -> float:
        """Log a stalled alignment once; return the time of the next check."""
        since = self._aligner.aligning_since
        if since is None or since == self._logged:
            return inf
        if anyio.current_time() < since + self._after_s:
            return since + self._after_s
        self._logged, state = since, self._aligner.statistics()
        _log.warning(
            "exchange %r on %s has waited %g s for barrier %s from %s: that input has not sent "
            "it, or it is queued behind rows for a slow consumer. Every input must send every "
            "barrier; abort() abandons the checkpoint",
            self._channel,
            self._node,
            self._after_s,
            state.aligning,
            ", ".join(sorted(state.missing)),
        )
        return inf
