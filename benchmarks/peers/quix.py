"""Quix Streams on JSON topics."""

from __future__ import annotations

import time
import uuid
from typing import Any
from urllib.parse import urlsplit

from quixstreams import Application

from benchmarks.child import Link
from benchmarks.peers.consume_loop import TUNING, exit_with_parent


def _application(
    servers: str, scratch: str, every_s: float, guarantee: str = "exactly-once"
) -> Any:
    return Application(
        broker_address=servers,
        consumer_group=uuid.uuid4().hex,
        auto_offset_reset="earliest",
        processing_guarantee=guarantee,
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


def upsert(
    link: Link, *, servers: str, topic: str, messages: int, target: str, scratch: str
) -> None:
    """Its PostgreSQL sink, at least once, without metadata or checks of the schema."""
    from quixstreams.sinks.community.postgresql import PostgreSQLSink

    start, url, rows = time.monotonic(), urlsplit(target), 0
    application = _application(servers, scratch, 1.0, "at-least-once")
    sink = PostgreSQLSink(
        *(url.hostname, url.port, url.path[1:], url.username, url.password, "customers"),
        schema_auto_update=False,
        primary_key_columns="id",
        upsert_on_primary_key=True,
        include_metadata=False,
    )

    def count(_: object) -> None:
        nonlocal rows
        rows += 1
        if rows == messages:
            application.stop()  # commits the last rows

    application.dataframe(application.topic(topic)).update(count).sink(sink)
    application.run()
    link.report(seconds=time.monotonic() - start)
