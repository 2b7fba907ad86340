"""Migrates a Kafka sink from format version 1, by committing what that version has prepared.

Such a transaction is a file of rows, and its commit record is the offset of a consumer group.
"""

from __future__ import annotations

import logging
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

import pyarrow as pa
from confluent_kafka import KafkaException, TopicPartition

from laminar.flow.kafka.clients import REQUEST_TIMEOUT_S
from laminar.flow.kafka.encoding import MessageEncoder, TopicLimits
from laminar.flow.kafka.publisher import Publisher

_log = logging.getLogger(__name__)

_COMMITTED: Final = 1


class MigrationPublisher(Publisher):
    """Publishes the transactions in a checkpoint of Laminar 0.1."""

    def publish_file(self, folder: Path, name: str, limits: TopicLimits) -> None:
        """Commit the transaction ``name`` exactly once, and delete its file in ``folder``."""
        file = folder / f"{name}.arrow"
        self._retry(partial(self._attempt, file, f"{folder}-{name}", limits))
        file.unlink(missing_ok=True)

    def _attempt(self, file: Path, name: str, limits: TopicLimits) -> None:
        producer, record = self._producer(name), TopicPartition(self._topic, 0, _COMMITTED)
        with closing(self._cluster.consumer({"group.id": name})) as group:
            try:
                data = pa.memory_map(str(file)).read_buffer()
            except FileNotFoundError:
                data = None
            (found,) = group.committed([record], REQUEST_TIMEOUT_S)
            if found.error is not None:
                raise KafkaException(found.error)
            if found.offset == _COMMITTED:
                return
            if data is None:
                _log.warning(
                    "%s is missing and its commit record has expired. Assuming that it was "
                    "committed, since the sink deletes it only then",
                    file,
                )
                return
            stream = pa.ipc.open_stream(data)
            key = "key" if "key" in stream.schema.names else None  # 0.1 did not check its type
            encoder = MessageEncoder(self._topic, None, key, (), limits)
            messages = list(map(encoder.messages, stream))
            producer.begin_transaction()
            self._produce(producer, messages)
            metadata = group.consumer_group_metadata()
            producer.send_offsets_to_transaction([record], metadata, REQUEST_TIMEOUT_S)
            producer.commit_transaction()
