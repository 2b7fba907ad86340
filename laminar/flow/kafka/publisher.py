"""Stores messages until their checkpoint is decided, and then publishes them exactly once.

No librdkafka client can resume the open transaction of a process that died, so nothing is sent to
Kafka earlier.

Invariant: a part and its commit record are one Kafka transaction. A producer first fences its
predecessors and then reads their last record, so that record is current for as long as the
producer can commit. A part is deleted from the store only after its commit.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import repeat
from typing import Any, Final

import msgspec
import pyarrow as pa
from confluent_kafka import KafkaError, KafkaException

from laminar.errors import CorruptObjectError, NotFoundError, OutputError
from laminar.flow.kafka.clients import (
    REQUEST_TIMEOUT_S,
    UNKNOWN_TOPIC,
    Cluster,
    Outage,
    is_transient,
)
from laminar.flow.kafka.commit_log import FORMAT, CommitRecord, last_commit
from laminar.flow.kafka.encoding import MessageEncoder
from laminar.flow.staging.stored_parts import PartWriter
from laminar.state.snapshot import Json
from laminar.storage.store import Store, verify
from laminar.support.format_versions import check_version

_log = logging.getLogger(__name__)

ATTEMPTS_MAX: Final = 8
"""For errors other than an outage. A new producer fixes many: an expired id, a lost sequence."""
_FENCED: Final = (KafkaError._FENCED, KafkaError.PRODUCER_FENCED, KafkaError.INVALID_PRODUCER_EPOCH)
_UNASSIGNED: Final = -1
"""In place of a partition: the partitioner chooses."""
ACCEPTED: Final = ".accepted"
"""After the name of a part, this names the file that allows a job to continue without it."""
_SCATTERING: Final = "consistent_random"
_MURMUR2_OF_EMPTY_KEY: Final = 275_646_681


class Prepared(msgspec.Struct, frozen=True):
    """One worker's output for one checkpoint. Each part becomes one Kafka transaction."""

    name: str
    writer: str
    """The suffix of the transactional id."""
    sequence: tuple[int, int]
    """The epoch, and a counter within it."""
    checksums: tuple[int, ...] = ()
    """One for each part."""
    version: int = FORMAT

    @classmethod
    def of(cls, saved: Json) -> Prepared:
        """Parse what :meth:`PendingMessages.prepare` returned."""
        check_version("Kafka sink", "the checkpoint", saved["version"], FORMAT)
        return msgspec.convert(saved, cls)

    def object_name(self, part: int) -> str:
        """The name of a part in the store, after the sink's prefix."""
        return f"{self.name}+{part}.arrow"

    def object_names(self) -> Iterator[str]:
        """The names of all parts."""
        return map(self.object_name, range(len(self.checksums)))


class PendingMessages:
    """The sink's :class:`.Transaction`: stores messages as Arrow IPC streams."""

    def __init__(self, store: Store, prefix: str, empty: Prepared, encoder: MessageEncoder) -> None:
        self._empty, self._encoder = empty, encoder
        self._parts = PartWriter(store, lambda part: prefix + empty.object_name(part))

    def write(self, batch: pa.RecordBatch) -> None:
        if batch.num_rows:
            self._parts.write(self._encoder.messages(batch))

    def prepare(self) -> Json:
        checksums = tuple(part.checksum for part in self._parts.finish())
        prepared = msgspec.structs.replace(self._empty, checksums=checksums)
        return msgspec.to_builtins(prepared) if checksums else None


class Publisher:
    """The transactional producers of one worker. Between commits it keeps only its own."""

    def __init__(
        self,
        cluster: Cluster,
        topic: str,
        commit_topic: str,
        settings: Mapping[str, Any],
        outage_timeout_s: float | None,
    ) -> None:
        self._cluster, self._topic, self._commit_topic = cluster, topic, commit_topic
        self._settings, self._outage_timeout_s = settings, outage_timeout_s
        self._producers: dict[str, Any] = {}
        self._last: dict[str, CommitRecord | None] = {}

    def publish(self, store: Store, prefix: str, work: Sequence[tuple[str, Prepared]]) -> None:
        """Commit transactions in order, each under its transactional id."""

        def attempt() -> None:
            # Fence all first: any transaction left open blocks reading the commit topic.
            for name, _ in work:
                self._producer(name)
            for name, prepared in work:
                for part in range(len(prepared.checksums)):
                    self._publish_part(store, prefix, name, prepared, part)
                    store.delete(prefix + prepared.object_name(part))

        self._retry(attempt)

    def close(self, keep: str | None = None) -> None:
        """Drop all producers except that of the id ``keep``."""
        for name in self._producers.keys() - {keep}:
            self._producers.pop(name).purge(blocking=False)
            self._last.pop(name, None)

    def _retry(self, attempt: Callable[[], None]) -> None:
        outage, failures = Outage(self._cluster, self._outage_timeout_s, OutputError), 0
        while True:
            try:
                return attempt()
            except KafkaException as exception:
                error = exception.args[0]
            reason = self._cluster.reason(error)
            self.close()  # the outcome is unknown; the next producer reads it
            failures += not (is_transient(error) or error.code() in _FENCED)
            if failures >= ATTEMPTS_MAX:
                remedy = "create the topic" if error.code() in UNKNOWN_TOPIC else "fix the cause"
                raise OutputError(
                    f"{self._cluster} rejects the commit to topic {self._topic!r}: {reason}. "
                    f"The rows are kept: {remedy} and run the job again"
                )
            outage.back_off(reason)

    def _producer(self, name: str) -> Any:
        if name not in self._producers:
            producer = self._cluster.producer({**self._settings, "transactional.id": name})
            for topic in (self._topic, self._commit_topic):  # else fetched on a one-second timer
                _partition_count(producer, topic)
            producer.init_transactions(REQUEST_TIMEOUT_S)
            self._producers[name] = producer
        return self._producers[name]

    def _publish_part(
        self, store: Store, prefix: str, name: str, prepared: Prepared, part: int
    ) -> None:
        if name not in self._last:
            self._last[name] = last_commit(self._cluster, self._commit_topic, name)
        last, stored = self._last[name], prefix + prepared.object_name(part)
        # Not by sequence alone: a store that was restored from a backup repeats sequences.
        if last is not None and last.name == prepared.name and last.part >= part:
            return
        batches: Iterable[pa.RecordBatch] = ()
        try:
            data = store.read(stored)
            verify(stored, data, prepared.checksums[part])
            batches = pa.ipc.open_stream(data)
        except (NotFoundError, CorruptObjectError) as error:
            last = last_commit(self._cluster, self._commit_topic, name)
            if last is not None and (last.sequence, last.part) >= (prepared.sequence, part):
                return
            self._accept_loss(store, stored, is_missing=isinstance(error, NotFoundError))
        producer = self._producers[name]
        record = CommitRecord(prepared.name, prepared.sequence, part)
        producer.begin_transaction()
        producer.produce(self._commit_topic, msgspec.json.encode(record), name, 0)
        self._produce(producer, batches)
        producer.commit_transaction()  # bounded by transaction.timeout.ms
        self._last[name] = record

    def _accept_loss(self, store: Store, stored: str, *, is_missing: bool) -> None:
        """Requires a file of its own: a crash or an interrupted copy can leave a part empty."""
        problem = f"{store}/{stored} is {'missing' if is_missing else 'corrupt'}"
        if not store.names(stored + ACCEPTED):
            raise OutputError(
                f"{problem}, and topic {self._commit_topic!r} has no record of its commit. Restore "
                "whichever was damaged; or, to continue without its rows, create the empty file "
                f"{store}/{stored}{ACCEPTED}"
            ) from None
        _log.warning("%s: continuing without its rows", problem)

    def _produce(self, producer: Any, batches: Iterable[pa.RecordBatch]) -> None:
        produce, topic = producer.produce, self._topic
        for batch in batches:
            keys, values, *rest = (column.to_pylist() for column in batch.columns)
            headers: Iterable[Any] = repeat(None)
            if names := batch.schema.names[2:]:
                rows = zip(*rest, strict=True)
                headers = (list(zip(names, row, strict=True)) for row in rows)
            empty = self._empty_key_partition(producer) if b"" in keys else _UNASSIGNED
            for key, value, pairs in zip(keys, values, headers, strict=False):
                partition = empty if key == b"" else _UNASSIGNED
                while True:
                    try:
                        produce(topic, value, key, partition, headers=pairs)
                        break
                    except BufferError:  # the local queue is full
                        producer.poll(0.01)

    def _empty_key_partition(self, producer: Any) -> int:
        """The Java client's partition for empty keys, if librdkafka scatters them like nulls."""
        if self._cluster.settings.get("partitioner", _SCATTERING) != _SCATTERING:
            return _UNASSIGNED
        return _MURMUR2_OF_EMPTY_KEY % _partition_count(producer, self._topic)


def _partition_count(producer: Any, topic: str) -> int:
    found = producer.list_topics(topic, REQUEST_TIMEOUT_S).topics[topic]
    if error := found.error:
        raise KafkaException(KafkaError(error.code(), f"{topic}: {error.str()}"))
    return len(found.partitions)
