"""Memory watcher: the timer of a receiver's budget, and of its unopened exchanges."""

from __future__ import annotations

import logging
from itertools import count

import anyio

from laminar.config import ShuffleConfig
from laminar.errors import NAMED_MAX
from laminar.shuffle.inbound.inbox_registry import Inboxes
from laminar.shuffle.inbound.session_table import Peers
from laminar.shuffle.inbound.unopened import UnopenedExchanges

_log = logging.getLogger("laminar.shuffle.receiver")


async def watch_memory(config: ShuffleConfig, peers: Peers, inboxes: Inboxes) -> None:
    """Run until cancelled. Time is counted in ticks, so that a local stall ages nothing."""
    budget, interval_s = peers.budget, config.keepalive_interval_s / 4
    unopened = UnopenedExchanges(config, budget.pool_bytes)
    for tick in count(1):
        await anyio.sleep(interval_s)
        budget.tick(inboxes.queued_channels)
        blocked = inboxes.blocked(budget.waiting, peers.sessions.values())
        names = unopened.check(inboxes.unclaimed.queued_channels(), blocked, tick * interval_s)
        if names:
            inboxes.drop_unopened(set(names))
            _log.warning(
                "dropped the rows of %s: not opened on this node for %g s, and later exchanges "
                "need the room. A consumer that still opens one gets an error",
                ", ".join(map(repr, names[:NAMED_MAX])) + " and others" * (len(names) > NAMED_MAX),
                unopened.stale_s,
            )
