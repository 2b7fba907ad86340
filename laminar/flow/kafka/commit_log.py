"""The commit topic: a compacted topic with the last commit of each transactional id."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing
from typing import Any, Final

import msgspec
from confluent_kafka import KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import ConfigResource, NewTopic  # type: ignore[attr-defined]

from laminar.errors import OutputError
from laminar.flow.kafka.clients import REQUEST_TIMEOUT_S, Cluster, Outage, is_transient
from laminar.support.format_versions import check_version

FORMAT: Final = 2
"""Of commit records and prepared transactions. In version 1, the latter named a waiting file."""
TOPIC_CONFIG: Final = {
    "cleanup.policy": "compact",
    # The active segment is never compacted, and transaction markers stay as long as tombstones.
    "segment.bytes": str(50 << 20),
    "delete.retention.ms": "3600000",
}
SCAN_OFFSETS: Final = 4096
_SCAN_SETTINGS: Final = {"auto.offset.reset": "earliest", "fetch.wait.max.ms": 10}


class CommitRecord(msgspec.Struct, frozen=True):
    """The parts of the transaction ``name`` up to ``part`` are committed."""

    name: str
    sequence: tuple[int, int]
    part: int
    version: int = FORMAT


def topic_config(admin: Any, topic: str) -> dict[str, str]:
    """The effective configuration of ``topic``."""
    requested = [ConfigResource("topic", topic)]
    (answer,) = admin.describe_configs(requested, request_timeout=REQUEST_TIMEOUT_S).values()
    return {name: entry.value for name, entry in answer.result().items()}


def ensure_commit_topic(admin: Any, topic: str, replicas: int) -> None:
    """Create ``topic``, or check that an existing one never expires records."""
    remedy = "create it with cleanup.policy=compact, or name another one with commit_topic="
    try:
        exists = topic in admin.list_topics(timeout=REQUEST_TIMEOUT_S).topics
        created = not exists and _create(admin, NewTopic(topic, 1, replicas, config=TOPIC_CONFIG))
        if not created and topic_config(admin, topic)["cleanup.policy"] != "compact":
            raise OutputError(
                f"records in the commit topic {topic!r} would expire: set cleanup.policy=compact"
            )
    except KafkaException as error:
        raise OutputError(
            f"cannot use the commit topic {topic!r} ({error.args[0].str()}): {remedy}"
        ) from error


def _create(admin: Any, new: Any) -> bool:
    """False if another client created the topic, or if the response was lost."""
    try:
        admin.create_topics([new], request_timeout=REQUEST_TIMEOUT_S)[new.topic].result()
    except KafkaException as exception:
        error = exception.args[0]
        if error.code() != KafkaError.TOPIC_ALREADY_EXISTS and not is_transient(error):
            raise
        # The broker learns of a new topic after the controller does.
        outage = Outage(f"the commit topic {new.topic!r}", REQUEST_TIMEOUT_S, OutputError)
        while new.topic not in admin.list_topics(timeout=REQUEST_TIMEOUT_S).topics:
            outage.back_off(error.str())
        return False
    return True


def last_commit(cluster: Cluster, topic: str, transactional_id: str) -> CommitRecord | None:
    """Scan backwards for the newest record of an id whose earlier producers are fenced."""
    # The record may lie beyond the last stable offset, behind another writer's open transaction.
    with closing(cluster.consumer({"isolation.level": "read_uncommitted"})) as probe:
        low, end = probe.get_watermark_offsets(TopicPartition(topic, 0), REQUEST_TIMEOUT_S)
    settings = {"isolation.level": "read_committed", **_SCAN_SETTINGS}
    span = SCAN_OFFSETS
    with closing(cluster.consumer(settings)) as consumer:
        while end > low:
            start = max(low, end - span)
            consumer.assign([TopicPartition(topic, 0, start)])
            if value := dict(_records(consumer, end)).get(transactional_id.encode()):
                return decode_commit(value, topic)
            end, span = start, span * 16
    return None


def latest_values(cluster: Cluster, topic: str) -> dict[str, bytes]:
    """The last value of each key, even if its transaction is open or was aborted."""
    settings = {"isolation.level": "read_uncommitted", **_SCAN_SETTINGS}

    def scan() -> dict[bytes | None, bytes | None]:
        with closing(cluster.consumer(settings)) as consumer:
            low, end = consumer.get_watermark_offsets(TopicPartition(topic, 0), REQUEST_TIMEOUT_S)
            if end == low:
                return {}
            consumer.assign([TopicPartition(topic, 0, low)])
            return dict(_records(consumer, end))

    outage = Outage(f"the commit topic {topic!r}", REQUEST_TIMEOUT_S, OutputError)
    values = cluster.with_retries(scan, outage)
    return {key.decode(errors="replace"): value for key, value in values.items() if key and value}


def decode_commit(value: bytes, topic: str) -> CommitRecord:
    """Raises :class:`~laminar.errors.NewerFormatError` for the record of a newer release."""
    record = msgspec.json.decode(value)
    check_version("Kafka sink", f"topic {topic!r}", record["version"], FORMAT)
    return msgspec.convert(record, CommitRecord)


def _records(consumer: Any, end: int) -> Iterator[tuple[bytes | None, bytes | None]]:
    """The keys and values before the offset ``end``."""
    deadline = time.monotonic() + REQUEST_TIMEOUT_S
    while time.monotonic() < deadline:
        for message in consumer.consume(SCAN_OFFSETS, 0.01):
            if message.error() and message.error().code() != KafkaError._PARTITION_EOF:
                raise KafkaException(message.error())
            if message.offset() >= end:
                return
            yield message.key(), message.value()
            deadline = time.monotonic() + REQUEST_TIMEOUT_S
    raise KafkaException(KafkaError(KafkaError._TIMED_OUT, "timed out reading the commit topic"))
