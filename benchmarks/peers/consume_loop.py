"""A bare ``confluent_kafka`` loop, with and without decoding."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from contextlib import closing
from typing import Any

from confluent_kafka import Consumer, TopicPartition

from benchmarks.child import Link

TUNING = {"fetch.queue.backoff.ms": 10}
"""Laminar's default, given to every contestant."""


def count(link: Link, **job: Any) -> None:
    """Sum the sizes of the values."""
    _consume(link, lambda batch: sum(len(it.value()) for it in batch if not it.error()), **job)


def total(link: Link, **job: Any) -> None:
    """Sum the prices."""
    from orjson import loads

    def prices(batch: list[Any]) -> int:
        return sum(loads(it.value())["price"] for it in batch if not it.error())

    _consume(link, prices, **job)


def _consume(
    link: Link,
    add: Callable[[list[Any]], int],
    servers: str,
    topic: str,
    messages: int,
    scratch: str,
) -> None:
    rows, result, start = 0, 0, 0.0
    with closing(Consumer({"bootstrap.servers": servers, "group.id": topic, **TUNING})) as consumer:
        partitions = consumer.list_topics(topic).topics[topic].partitions
        consumer.assign([TopicPartition(topic, number, 0) for number in partitions])
        while rows < messages:
            # Larger batches are slower: their objects survive garbage collections.
            if batch := consumer.consume(500, 0.02):
                start = start or time.monotonic()
                rows, result = rows + len(batch), result + add(batch)
        link.report(rows=rows, total=result, seconds=time.monotonic() - start)


def exit_with_parent(link: Link) -> None:
    """Report that an endless job is starting, and end the process when the parent asks."""

    def wait() -> None:
        link.receive()
        os._exit(0)

    threading.Thread(target=wait, daemon=True).start()
    link.report(starting=True)
