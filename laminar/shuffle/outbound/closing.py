"""Closes a link gracefully, so that finishing early discards nothing that the peer has not read."""

from __future__ import annotations

import logging

import anyio

from laminar.errors import LaminarError, PeerLostError, PeerUnreachableError
from laminar.shuffle.fan_out import collect
from laminar.shuffle.outbound.connection import Link

_log = logging.getLogger(__name__)


async def close_link(link: Link, limit_s: float, failures: dict[str, LaminarError]) -> None:
    """Flush and close one link within ``limit_s``, extended while the peer is busy or cut off."""
    peer = link.session.peer
    flushed = close_sent = False
    missing = ""  # what the peer lacked when the close was extended for an outage
    while True:
        with anyio.move_on_after(limit_s):
            if not flushed:
                await collect(failures, peer, link.final_flush)
                flushed = True
                if missing and isinstance(cause := failures.get(peer), PeerUnreachableError):
                    failures[peer] = PeerLostError(
                        f"{cause}. It may be missing {missing}", peer=peer
                    )
            await link.close("the sender is done")
            return
        if flushed:
            return
        if not link.session.outstanding:
            continue  # the peer was just lost; the next flush reports it
        if link.stalled:
            continue  # the link recovers or fails within its own timeouts
        if not link.busy and link.connector.outlasts_close:
            missing = link.session.unconsumed or "an empty channel"
            continue  # likewise
        if not link.busy:
            why = f": {link.last_error}" if link.last_error and not link.alive else ""
            failures[peer] = error = PeerLostError(
                f"peer {peer} did not acknowledge all messages within close_timeout_s "
                f"({limit_s:g} s){why}. It may be missing {link.session.unconsumed}",
                peer=peer,
            )
            link.report_undelivered(error)
            return
        if not close_sent:
            close_sent = True
            lacks = link.session.unconsumed
            _log.warning(
                "%s is busy, and may be missing %s: this sender is waiting for it", peer, lacks
            )
