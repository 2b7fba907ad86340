"""Kafka: the throughput of decoding JSON, and exactly-once latency from topic to topic."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from typing import Any

from benchmarks.contest import Contest, Contestant, Sample, Trial
from benchmarks.process import Child, ChildError, PeerMissing
from benchmarks.settings import Settings
from benchmarks.stats import percentile

OURS, QUIX = "Laminar", "Quix Streams"
BARE, PARSING = "consume loop, no decoding", "consume loop with orjson"
SERVERS_VARIABLE = "KAFKA_SERVERS"
MESSAGES, MESSAGES_QUICK = 10_000_000, 50_000
"""Enough for about ten seconds of Laminar."""
PARTITIONS = 2
RATE = 1000
WARM_UP_S, MEASURE_S = 1, 5
CHECKPOINT_S = 0.1
TIMEOUT_S, THROUGHPUT_TIMEOUT_S = 120, 600


class Cluster:
    """The broker of ``KAFKA_SERVERS``, or a test broker while a contest runs."""

    def __init__(self) -> None:
        self.servers = os.environ.get(SERVERS_VARIABLE, "")
        self.filled = ""
        """The topic with a contest's input, once a trial has made it."""

    @contextmanager
    def running(self, trial: Trial) -> Iterator[Trial]:
        if self.servers:
            yield trial
            return
        command = [sys.executable, "-m", "tests.interop.kafka.broker"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as broker:
            try:
                self.servers = next(iter(broker.stdout or ()), "").strip()
                if not self.servers:
                    raise PeerMissing(f"Kafka requires Java and Maven, or {SERVERS_VARIABLE}")
                yield trial
            finally:
                self.servers = ""
                broker.terminate()

    def topic(self) -> str:
        from confluent_kafka.admin import AdminClient, NewTopic  # type: ignore[attr-defined]

        name, admin = f"bench-{time.time_ns()}", AdminClient({"bootstrap.servers": self.servers})
        admin.create_topics([NewTopic(name, PARTITIONS)])[name].result()
        return name


def contests(settings: Settings) -> Iterator[Contest]:
    """One worker each, on the same broker."""
    cluster, repeats = Cluster(), min(3, settings.repeats)

    def contestants(trial: Callable[..., Sample], entries: dict[str, str]) -> list[Contestant]:
        trials = {name: partial(trial, it, cluster, settings) for name, it in entries.items()}
        return [
            Contestant(name, partial(cluster.running, it), name == OURS)
            for name, it in trials.items()
        ]

    readers = {
        OURS: "laminar_kafka:total",
        BARE: "consume_loop:count",
        PARSING: "consume_loop:total",
        QUIX: "quix:total",
    }
    yield Contest(
        title="Kafka: decoding JSON on one worker",
        unit="messages/s",
        higher_is_better=True,
        groups=[contestants(_throughput, readers)],
        targets={(OURS, BARE): 0.8, (OURS, PARSING): 1.0},
        remark=(
            f"{MESSAGES:,} messages with four fields in {PARTITIONS} partitions, timed from the "
            "first to the last. The count and the sum of one field are checked; the loop without "
            "decoding sums the sizes. The loops use `confluent_kafka` and do not checkpoint."
        ),
        repeats=repeats,
        warm_ups=0,
    )
    yield Contest(
        title="Kafka to Kafka, exactly once: p99 latency",
        unit="ms",
        higher_is_better=False,
        groups=[contestants(_latency, {OURS: "laminar_kafka:copy", QUIX: "quix:copy"})],
        remark=(
            f"{RATE:,} JSON messages a second for {MEASURE_S} s, with a checkpoint every "
            f"{CHECKPOINT_S} s. Timed from each message's scheduled send to a `read_committed` "
            "consumer, which checks that each arrives once."
        ),
        repeats=repeats,
        warm_ups=0,
    )


def _bid(number: int) -> bytes:
    fields = (number % 1000, number % 7919, number)
    return b'{"auction":%d,"bidder":%d,"price":%d,"channel":"web"}' % fields


@contextmanager
def _child(entry: str, settings: Settings, **parameters: Any) -> Iterator[Child]:
    settings.scratch.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=settings.scratch) as scratch:
        child = Child(entry, settings.logs, scratch=scratch, **parameters)
        try:
            yield child
        finally:
            child.stop()


def _throughput(entry: str, cluster: Cluster, settings: Settings) -> Sample:
    from confluent_kafka import Producer

    count, servers = MESSAGES_QUICK if settings.quick else MESSAGES, cluster.servers
    if not cluster.filled:
        cluster.filled = cluster.topic()
        producer = Producer({"bootstrap.servers": servers})
        for number in range(count):
            producer.produce(cluster.filled, _bid(number), partition=number % PARTITIONS)
            if (number + 1) % MESSAGES_QUICK == 0:  # before the producer's queue is full
                producer.flush()
        producer.flush()
    with _child(entry, settings, servers=servers, topic=cluster.filled, messages=count) as child:
        report = child.expect(THROUGHPUT_TIMEOUT_S)
    terms = map(len, map(_bid, range(count))) if entry.endswith(":count") else range(count)
    if (report["rows"], report["total"]) != (count, sum(terms)):
        raise ChildError(f"{entry} has a wrong result: {report}")
    return Sample(count / report["seconds"])


def _latency(entry: str, cluster: Cluster, settings: Settings) -> Sample:
    from confluent_kafka import Consumer, Producer, TopicPartition

    source, target, common = (
        cluster.topic(),
        cluster.topic(),
        {"bootstrap.servers": cluster.servers},
    )
    producer = Producer(common)
    job = {"servers": cluster.servers, "topic": source, "target": target, "every_s": CHECKPOINT_S}
    count = RATE * (WARM_UP_S + (1 if settings.quick else MEASURE_S))
    with (
        _child(entry, settings, **job) as child,
        closing(Consumer({**common, "group.id": target})) as consumer,
    ):
        child.expect(TIMEOUT_S)
        consumer.assign([TopicPartition(target, number, 0) for number in range(PARTITIONS)])
        _round_trips(producer, source, consumer, PARTITIONS)  # until the job is running
        delays = _round_trips(producer, source, consumer, count)[RATE * WARM_UP_S :]
    producer.flush()
    return Sample(percentile(delays, 99), {"median ms": percentile(delays, 50)})


def _round_trips(producer: Any, topic: str, consumer: Any, count: int) -> list[float]:
    """Send on a fixed schedule, and return the delay of each message in milliseconds."""
    start, sent = time.monotonic(), 0
    delays: dict[int, float] = {}
    while len(delays) < count:
        if time.monotonic() - start > TIMEOUT_S:
            raise ChildError(f"only {len(delays)} of {count} messages arrived")
        while sent < min(count, (time.monotonic() - start) * RATE):
            producer.produce(topic, _bid(sent), partition=sent % PARTITIONS)
            sent += 1
        for message in consumer.consume(RATE, 0.002):
            if message.error():
                raise ChildError(str(message.error()))
            bid = json.loads(message.value())
            number = bid["price"]
            if number in delays or bid != json.loads(_bid(number)):
                raise ChildError(f"{bid} is a duplicate or was altered")
            delays[number] = 1000 * (time.monotonic() - start - number / RATE)
    return [delays[number] for number in range(count)]
