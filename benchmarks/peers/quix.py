"""Quix Streams, exactly once, on JSON topics."""

from __future__ import annotations

import time
import uuid
from typing import Any

from quixstreams import Application

from benchmarks.child import Link
from benchmarks.peers.consume_loop import TUNING, exit_with_parent


def _application(servers: str, scratch: str, every_s: float) -> Any:
    return Application(
        broker_address=servers,
        consumer_group=uuid.uuid4().hex,
        auto_offset_reset="earliest",
        processing_guarantee="exactly-once",
        commit_interval=every_s,
        consumer_poll_timeout=0.02,
        consumer_extra_config=TUNING,
        producer_extra_config={"retry.backoff.ms": 20},
        state_dir=scratch,
    )


def total(link: Link, *, servers: str, topic: str, messages: int, scratch: str) -> None:
    """Sum the prices, in a variable rather than in its state store."""
    application = _application(servers, scratch, 1.0)
    rows, result, start = 0, 0, 0.0

    def add(bid: dict[str, int]) -> None:
        nonlocal rows, result, start
        rows, result, start = rows + 1, result + bid["price"], start or time.monotonic()
        if rows == messages:
            link.report(rows=rows, total=result, seconds=time.monotonic() - start)
            application.stop()

    application.dataframe(application.topic(topic)).update(add)
    application.run()


def copy(
    link: Link, *, servers: str, topic: str, target: str, every_s: float, scratch: str
) -> None:
    """Decode and encode each message."""
    application = _application(servers, scratch, every_s)
    application.dataframe(application.topic(topic)).to_topic(application.topic(target))
    exit_with_parent(link)
    application.run()
