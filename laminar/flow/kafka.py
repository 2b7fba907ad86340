"""Kafka topics as source and sink (extra ``kafka``).

Invariant: the rows of a checkpoint and the note that they are written are one transaction of Kafka.
No client can take over the open transaction of a process that died. So rows wait in a file until
their checkpoint counts, and whoever commits them looks for the note first.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

import pyarrow as pa
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

from laminar.durable import sync_folder
from laminar.errors import ConfigError, InputError, OutputError
from laminar.flow.connectors.sinks import Sink, Transaction
from laminar.flow.connectors.sources import Item, Source
from laminar.state.snapshot import Json

ANSWER_TIMEOUT_S: Final = 20.0
POLL_S: Final = 0.1
BATCH_MESSAGES: Final = 10_000
DONE: Final = 1
"""The offset that notes a transaction as written."""

COLUMNS: Final[dict[str, Any]] = {
    "key": pa.binary(),
    "value": pa.binary(),
    "timestamp": pa.timestamp("ms"),
}


@dataclass(frozen=True, slots=True)
class Topic:
    """The messages of a topic: columns ``key``, ``value`` and ``timestamp``."""

    servers: str
    topic: str
    endless: bool
    settings: Mapping[str, Any]
    ends: Mapping[str, int] = field(default_factory=dict)
    """By partition, where the topic ended when the job began."""
    kind: str = "kafka"
    ordered: bool = False

    def planned(self) -> tuple[Source, Json]:
        """See :class:`~laminar.flow.connectors.sources.Source`."""
        with closing(self._consumer()) as consumer:
            try:
                found = consumer.list_topics(self.topic, ANSWER_TIMEOUT_S).topics[self.topic]
                if found.error is not None or not found.partitions:
                    raise InputError(f"Kafka at {self.servers} has no topic {self.topic!r}")
                ends = {
                    str(partition): consumer.get_watermark_offsets(
                        TopicPartition(self.topic, partition), ANSWER_TIMEOUT_S
                    )[1]
                    for partition in sorted(found.partitions)
                }
            except KafkaException as error:
                raise InputError(f"Kafka at {self.servers}: {error.args[0].str()}") from error
        return replace(self, ends=ends), [self.topic, len(ends)]

    def splits(self) -> Sequence[str]:
        """See :class:`~laminar.flow.connectors.sources.Source`. They are the partitions."""
        return list(self.ends)

    def read(self, positions: Mapping[str, Json]) -> Iterator[Item | None]:
        """See :class:`~laminar.flow.connectors.sources.Source`. A position is the next offset."""
        at = {split: position or 0 for split, position in positions.items()}
        if not self.endless:
            at = {split: offset for split, offset in at.items() if offset < self.ends[split]}
        with closing(self._consumer()) as consumer:
            consumer.assign([TopicPartition(self.topic, int(it), at[it]) for it in at])
            while at:
                parts: dict[str, list[Any]] = {}
                for message in consumer.consume(BATCH_MESSAGES, POLL_S):
                    split = str(message.partition())
                    if self._is_row(message):
                        parts.setdefault(split, []).append(message)
                    elif not self.endless and message.offset() >= self.ends[split]:
                        at.pop(split, None)
                for split, messages in parts.items():
                    yield split, messages[-1].offset() + 1, _batch(messages)
                if not parts:
                    yield None

    def _is_row(self, message: Any) -> bool:
        """Whether this is a message to be read, and not the end of a partition, or what follows."""
        if message.error() is None:
            return self.endless or message.offset() < self.ends[str(message.partition())]
        if message.error().code() != KafkaError._PARTITION_EOF:
            raise InputError(f"Kafka at {self.servers}: {message.error().str()}")
        return False

    def _consumer(self) -> Any:
        return Consumer(
            {
                "bootstrap.servers": self.servers,
                "group.id": "laminar",  # needed, and not used
                "enable.auto.commit": False,
                "auto.offset.reset": "error",  # what was deleted is missing, not skipped
                "isolation.level": "read_committed",
                # The last offsets may be those of commits, which nobody is shown.
                "enable.partition.eof": not self.endless,
                **self.settings,
            }
        )


def _batch(messages: Sequence[Any]) -> pa.RecordBatch:
    rows = {
        "key": [message.key() for message in messages],
        "value": [message.value() for message in messages],
        "timestamp": [message.timestamp()[1] for message in messages],
    }
    return pa.record_batch({name: pa.array(rows[name], kind) for name, kind in COLUMNS.items()})


@dataclass(frozen=True, slots=True)
class TopicSink:
    """Writes the columns ``value`` and, if there is one, ``key`` to a topic."""

    servers: str
    topic: str
    waiting: str
    settings: Mapping[str, Any]
    kind: str = "kafka"

    def planned(self, *, resuming: bool) -> Sink:
        """See :class:`~laminar.flow.connectors.sinks.Sink`."""
        try:
            os.makedirs(self.waiting, exist_ok=True)
        except OSError as error:
            raise OutputError(f"cannot write to {self.waiting}: {error.strerror}") from error
        return self

    def begin(self, epoch: int, name: str) -> Transaction:
        """See :class:`~laminar.flow.connectors.sinks.Sink`."""
        return WaitingRows(Path(self.waiting), f"{epoch:06}-{name}")

    def commit(self, prepared: Sequence[Json]) -> None:
        """See :class:`~laminar.flow.connectors.sinks.Sink`."""
        for name in prepared:
            file = Path(self.waiting) / f"{name}.arrow"
            try:
                with self._transaction(f"{Path(self.waiting)}-{name}") as producer:
                    if producer is not None:
                        self._produce(producer, file)
            except KafkaException as error:
                raise OutputError(f"Kafka at {self.servers}: {error.args[0].str()}") from error
            file.unlink(missing_ok=True)

    def abandon(self, epoch: int, prepared: Sequence[Json]) -> None:
        """See :class:`~laminar.flow.connectors.sinks.Sink`."""
        for file in Path(self.waiting).glob("*.arrow"):
            if file.stem not in prepared and int(file.stem.partition("-")[0]) < epoch:
                with suppress(FileNotFoundError):  # another worker did it
                    file.unlink()

    @contextmanager
    def _transaction(self, name: str) -> Iterator[Any]:
        """A producer whose messages count together with the note of ``name``.

        None when there is the note already. Whoever else is at it, is shut out first.
        """
        base = {"bootstrap.servers": self.servers, **self.settings}
        note = TopicPartition(self.topic, 0, DONE)
        producer = Producer({**base, "transactional.id": name})
        producer.init_transactions(ANSWER_TIMEOUT_S)
        with closing(Consumer({**base, "group.id": name})) as notes:
            if notes.committed([note], ANSWER_TIMEOUT_S)[0].offset == DONE:
                yield None
                return
            producer.begin_transaction()
            yield producer
            group = notes.consumer_group_metadata()
            producer.send_offsets_to_transaction([note], group, ANSWER_TIMEOUT_S)
            producer.commit_transaction(ANSWER_TIMEOUT_S)

    def _produce(self, producer: Any, file: Path) -> None:
        with pa.memory_map(str(file)) as mapped, pa.ipc.open_stream(mapped) as stream:
            for batch in stream:
                keys: Any = [None] * batch.num_rows
                if "key" in batch.schema.names:
                    keys = batch["key"].to_pylist()
                for key, value in zip(keys, batch["value"].to_pylist(), strict=True):
                    while True:
                        try:
                            producer.produce(self.topic, value, key)
                            break
                        except BufferError:  # its queue is full
                            producer.poll(POLL_S)
                producer.poll(0)


class WaitingRows:
    """Rows in a file until their checkpoint counts."""

    def __init__(self, folder: Path, name: str) -> None:
        self._folder = folder
        self._name = name
        self._file: Any = None
        self._writer: Any = None

    def write(self, batch: pa.RecordBatch) -> None:
        """See :class:`~laminar.flow.connectors.sinks.Transaction`."""
        if "value" not in batch.schema.names:
            raise OutputError(
                f"Kafka gets the columns value and key, and there is only {batch.schema.names}"
            )
        if self._writer is None:
            self._file = open(self._folder / f"{self._name}.arrow", "xb")  # noqa: SIM115
            self._writer = pa.ipc.new_stream(self._file, batch.schema)
        self._writer.write_batch(batch)

    def prepare(self) -> Json:
        """See :class:`~laminar.flow.connectors.sinks.Transaction`."""
        if self._writer is None:
            return None
        self._writer.close()
        self._file.flush()
        os.fsync(self._file.fileno())
        self._file.close()
        sync_folder(self._folder)
        return self._name


def source(
    servers: str, topic: str, *, endless: bool = True, settings: Mapping[str, Any] | None = None
) -> Source:
    """Read a topic from its beginning: columns ``key``, ``value`` and ``timestamp``.

    For ever, or with ``endless=False`` up to where it ends when the job is started. ``settings``
    are those of librdkafka, for TLS and passwords.
    """
    return Topic(_checked(servers), topic, endless, dict(settings or {}))


def sink(
    servers: str,
    topic: str,
    *,
    waiting: str | os.PathLike[str],
    settings: Mapping[str, Any] | None = None,
) -> Sink:
    """Write the columns ``value`` and, if there is one, ``key`` to a topic, each row once.

    Rows wait in the folder ``waiting`` until their checkpoint counts. Consumers see each of them
    once with ``isolation.level=read_committed``.
    """
    return TopicSink(_checked(servers), topic, os.path.abspath(waiting), dict(settings or {}))


def _checked(servers: str) -> str:
    if not servers:
        raise ConfigError("name at least one server of Kafka, as host:port")
    return servers
