"""Compares a topic's commit records with a job's store.

See :mod:`laminar.flow.connectors.output_check`.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from typing import Any

from confluent_kafka import KafkaException, TopicPartition

from laminar.errors import OutputError
from laminar.flow.connectors.output_check import (
    CommitId,
    LastCommit,
    OutputCheck,
    Receipt,
    Registration,
)
from laminar.flow.kafka.clients import REQUEST_TIMEOUT_S, Cluster
from laminar.flow.kafka.commit_log import decode_commit, latest_values


class TopicCheck:
    """A :class:`.SharedOutput`. Registrations are keys of the commit topic."""

    def __init__(self, cluster: Cluster, topic: str, commit_topic: str) -> None:
        self._cluster, self._topic, self._commit_topic = cluster, topic, commit_topic
        self._prefix = f"job {topic} "
        self._values = latest_values(cluster, commit_topic)

    def __str__(self) -> str:
        return f"the topic {self._topic!r}"

    def run(self, check: OutputCheck, expected: Receipt | None) -> bool:
        """Raises :class:`~laminar.errors.OutputError` if the topic is ahead or behind.

        Returns whether the user has accepted that it is behind.
        """
        identity = check.check_shared(self, is_remote=True)
        if not (identity and expected):
            return False
        if not self._has_commit(identity, expected):
            cause = f"the topic {self._commit_topic!r} has no record of its last commit"
        elif not self.has_rows():
            cause = "the topic was deleted or recreated"
        else:
            return False
        marker = check.marker("accepted", expected.commit)
        if not check.has_marker(marker):
            raise check.lacks_rows(self, check.location_of(marker), cause)
        return True

    def _has_commit(self, identity: str, expected: Receipt) -> bool:
        """Each worker publishes its part of a commit in a transaction of its own."""
        for writer in expected.writers:
            value = self._values.get(f"laminar-{identity}-{writer}")
            if value is None:
                return False
            if CommitId.of(decode_commit(value, self._commit_topic).name) < expected.commit:
                return False
        return True

    def last_commit(self, identity: str) -> LastCommit:
        names = (
            decode_commit(value, self._commit_topic).name
            for key, value in self._values.items()
            if key.startswith(f"laminar-{identity}-")
        )
        return LastCommit.among(names)

    def has_rows(self) -> bool:
        """See :class:`.SharedOutput`. Messages that have expired count too."""
        with closing(self._cluster.consumer({"isolation.level": "read_uncommitted"})) as consumer:
            found = consumer.list_topics(self._topic, REQUEST_TIMEOUT_S).topics[self._topic]
            partitions = (TopicPartition(self._topic, number) for number in found.partitions)
            return any(
                consumer.get_watermark_offsets(partition, REQUEST_TIMEOUT_S)[1]
                for partition in partitions
            )

    def registrations(self) -> list[Registration]:
        keys = (key for key in self._values if key.startswith(self._prefix))
        return Registration.among(key.removeprefix(self._prefix) for key in keys)

    def register(self, added: Registration, removed: Sequence[Registration]) -> None:
        errors: list[Any] = []
        with self._cluster.failing_as(OutputError):
            producer = self._cluster.producer({"transactional.id": None})
            producer.list_topics(self._commit_topic, REQUEST_TIMEOUT_S)  # else fetched on a timer
            for registration, value in {added: b"{}", **dict.fromkeys(removed)}.items():
                key = f"{self._prefix}{registration}"
                producer.produce(
                    self._commit_topic,
                    value,
                    key,
                    0,
                    on_delivery=lambda error, _: errors.append(error),
                )
            producer.flush()  # bounded by message.timeout.ms
            for error in filter(None, errors):
                raise KafkaException(error)
