"""The Kafka sink: its options, the checks before a run, and each worker's state."""

from __future__ import annotations

import hashlib
import itertools
import logging
import os
import re
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field, fields, replace
from functools import cached_property, partial
from pathlib import Path
from typing import Any, Final, Literal, TypeVar

from confluent_kafka import KafkaError, KafkaException

from laminar.config.arguments import checks_arguments
from laminar.config.places import writable_place
from laminar.errors import AlreadyExistsError, ConfigError, NotFoundError, OutputError
from laminar.flow.connectors.output_check import (
    NO_COMMIT,
    OUTPUT_CHECK,
    CommitId,
    JobCheck,
    OutputCheck,
    Receipt,
)
from laminar.flow.connectors.sink_context import SinkContext
from laminar.flow.connectors.sinks import Sink, Transaction
from laminar.flow.connectors.sources import START_OVER
from laminar.flow.kafka.clients import (
    REQUEST_TIMEOUT_S,
    Cluster,
    check_connection,
    is_mock,
    may_recover,
    names,
    usable_servers,
)
from laminar.flow.kafka.commit_log import ensure_commit_topic, topic_config
from laminar.flow.kafka.encoding import FRAMING_BYTES, MessageEncoder, TopicLimits
from laminar.flow.kafka.formats.interface import Format
from laminar.flow.kafka.publisher import ACCEPTED, PendingMessages, Prepared, Publisher
from laminar.flow.kafka.sink_migration import MigrationPublisher
from laminar.flow.kafka.topic_check import TopicCheck
from laminar.state.snapshot import Json
from laminar.storage.local.folder_store import FolderStore
from laminar.storage.store import Store
from laminar.support.access import make_own_folder
from laminar.support.redaction import redacted_repr

P = TypeVar("P", bound=Publisher)

_log = logging.getLogger(__name__)

CREATION_TIMEOUT_S: Final = 5.0
PARTITIONERS: Final = {"crc32": "consistent_random", "murmur2": "murmur2_random"}
"""librdkafka's names."""


@redacted_repr
@dataclass(frozen=True)
class TopicSink:
    """See :func:`sink`."""

    servers: str
    topic: str
    waiting: str | None
    settings: Mapping[str, Any] = field(repr=False)
    kind: str = "kafka"
    _: KW_ONLY
    format: Format | None = None
    key: str | None = None
    headers: tuple[str, ...] = ()
    deleted: str | None = None
    commit_topic: str | None = None
    outage_timeout_s: float | None = None
    limits: TopicLimits = field(default_factory=TopicLimits)
    context: SinkContext | None = None

    def __getstate__(self) -> dict[str, Any]:
        # Clients are not pickled.
        return {attribute.name: getattr(self, attribute.name) for attribute in fields(self)}

    def planned(self, *, resuming: bool) -> Sink:
        """See :class:`.Sink`."""
        if self.waiting is not None:
            try:
                make_own_folder(Path(self.waiting))
            except OSError as error:
                raise OutputError(f"cannot write to {self.waiting}: {error.strerror}") from error
        check, given = OUTPUT_CHECK.get(), self.settings.get("partitioner")
        run = None if check is None else check.run
        partitioner = _partitioner(self.topic, given, run, resuming=resuming)
        with self._cluster.failing_as(OutputError):
            admin = replace(self._cluster, verbose=True).admin(auto_create=True)
            replicas = self._replicas(admin)
            if is_mock(admin.list_topics(self.topic, REQUEST_TIMEOUT_S)):
                admin.list_topics(self._commit_topic, REQUEST_TIMEOUT_S)  # creates it
                limits = self.limits
            else:
                ensure_commit_topic(admin, self._commit_topic, replicas)
                limits = self._limits(admin)
            if check is not None:
                topic = TopicCheck(self._cluster, self.topic, self._commit_topic)
                if topic.run(check, check.expected(self)):
                    check.run.writes.append(partial(self._accept_missing_parts, check))
        return replace(self, limits=limits, settings={**self.settings, "partitioner": partitioner})

    def _accept_missing_parts(self, check: OutputCheck) -> None:
        """A recovery repeats the last commit, of which a new commit topic has no record."""
        store, prefix = replace(self, context=check.context(check.sink))._place
        for saved in check.transactions:
            for name in () if isinstance(saved, str) else Prepared.of(saved).object_names():
                with suppress(AlreadyExistsError):
                    store.create(prefix + name + ACCEPTED, b"")

    def receipt_for(self, prepared: Sequence[Json], *, is_restored: bool = False) -> Receipt:
        """See :class:`.CheckedSink`."""
        parts = [Prepared.of(saved) for saved in prepared if not isinstance(saved, str)]
        return Receipt(NO_COMMIT, self._commit_topic).merged(
            Receipt(CommitId.of(part.name), self._commit_topic, (part.writer,)) for part in parts
        )

    def _replicas(self, admin: Any) -> int:
        """The topic's replication factor. Asking creates the topic, if the broker allows that."""
        deadline = time.monotonic() + CREATION_TIMEOUT_S
        while True:
            found = admin.list_topics(self.topic, REQUEST_TIMEOUT_S).topics[self.topic]
            if found.error is None:
                return len(found.partitions[0].replicas)
            if not may_recover(found.error) or time.monotonic() > deadline:
                raise OutputError(f"{self._cluster}: topic {self.topic!r}: {found.error.str()}")
            time.sleep(0.1)

    def _limits(self, admin: Any) -> TopicLimits:
        limit = int(self.settings.get("message.max.bytes", TopicLimits().message_bytes_max))
        try:
            config = topic_config(admin, self.topic)
        except KafkaException as error:
            if error.args[0].code() != KafkaError.TOPIC_AUTHORIZATION_FAILED:
                raise
            _log.warning("cannot check rows against topic %r: allow DescribeConfigs", self.topic)
            return TopicLimits(limit)
        compacted = "compact" in config["cleanup.policy"]
        return TopicLimits(min(limit, int(config["max.message.bytes"])), compacted)

    def attached(self, context: SinkContext) -> Sink:
        """See :class:`.AttachableSink`."""
        if previous := self._attached.get(context.prefix):
            previous._publisher.close()  # now, rather than at some garbage collection
        self._attached[context.prefix] = replace(self, context=context)
        return self._attached[context.prefix]

    def begin(self, epoch: int, name: str) -> Transaction:
        """See :class:`.Sink`."""
        # Inside a user's own sink there is no context, but a name starts with that of its worker.
        writer = name.rsplit("-", 2)[0] if self.context is None else str(self.context.worker)
        empty = Prepared(f"{epoch:06}-{name}@{self._tag}", writer, (epoch, next(self._counter)))
        return PendingMessages(*self._place, empty, self._encoder)

    def commit(self, prepared: Sequence[Json]) -> None:
        """See :class:`.Sink`."""
        for saved in prepared:
            if isinstance(saved, str):
                self._migrate_transaction(saved)
        parsed = [Prepared.of(saved) for saved in prepared if not isinstance(saved, str)]
        if parsed:
            work = [(f"{self._id_prefix}-{part.writer}", part) for part in parsed]
            self._publisher.publish(*self._place, work)
            own = parsed[-1].writer if self.context is None else self.context.worker
            self._publisher.close(keep=f"{self._id_prefix}-{own}")

    def _migrate_transaction(self, name: str) -> None:
        """Commit a transaction of format version 1."""
        if self.waiting is None:
            raise OutputError(
                "the checkpoint has Kafka rows in a folder: pass the same waiting= as before"
            )
        publisher = self._new_publisher(MigrationPublisher)
        publisher.publish_file(Path(self.waiting), name, self.limits)
        publisher.close()

    def abandon(self, epoch: int, prepared: Sequence[Json]) -> None:
        """See :class:`.Sink`."""
        store, prefix = self._place
        kept: set[str] = set()
        for transaction in prepared:
            if isinstance(transaction, str):
                kept.add(f"{transaction}.arrow")
            else:
                kept.update(Prepared.of(transaction).object_names())
        pattern = rf"(\d+)-[^/@]*(@{self._tag}\+\d+)?\.arrow"
        for name in store.names(prefix):
            pending = re.fullmatch(pattern, name.removeprefix(prefix))
            if pending and int(pending[1]) < epoch and pending[0] not in kept:
                store.delete(name)

    @property
    def _cluster(self) -> Cluster:
        return Cluster(self.servers, self.settings)

    @property
    def _commit_topic(self) -> str:
        return self.commit_topic or f"_laminar-commits-{self.topic}"[:249]

    @property
    def _tag(self) -> str:
        """Distinguishes the files of sinks that share a ``waiting`` folder."""
        owner = self.topic if self.context is None else self.context.prefix
        return hashlib.sha256(owner.encode()).hexdigest()[:8]

    @cached_property
    def _place(self) -> tuple[Store, str]:
        """The store and the prefix of pending messages."""
        if self.waiting is not None:
            return FolderStore(self.waiting), ""
        if self.context is None:
            raise ConfigError("a sink that wraps kafka.sink must call attached(), or pass waiting=")
        return self.context.store, self.context.prefix

    @cached_property
    def _id_prefix(self) -> str:
        if self.context is None:
            identity = hashlib.sha256(f"{self.waiting} {self.topic}".encode()).hexdigest()[:16]
        else:
            identity = self.context.identity()
        return f"laminar-{identity}"

    @cached_property
    def _publisher(self) -> Publisher:
        return self._new_publisher(Publisher)

    def _new_publisher(self, kind: type[P]) -> P:
        # The broker applies its size limit to a whole record batch.
        size = self.limits.message_bytes_max - FRAMING_BYTES
        settings = {
            "batch.size": min(size, int(self.settings.get("batch.size", size))),
            # A deleted topic must fail the job, not come back with the broker's defaults.
            "allow.auto.create.topics": False,
        }
        return kind(self._cluster, self.topic, self._commit_topic, settings, self.outage_timeout_s)

    @cached_property
    def _encoder(self) -> MessageEncoder:
        return MessageEncoder(
            self.topic, self.format, self.key, self.headers, self.limits, self.deleted
        )

    @cached_property
    def _counter(self) -> Iterator[int]:
        return itertools.count()

    @cached_property
    def _attached(self) -> dict[str, TopicSink]:
        return {}


def _partitioner(topic: str, given: str | None, run: JobCheck | None, *, resuming: bool) -> str:
    """Librdkafka's name of the partitioner, which ``run`` records in the job's store.

    A job never changes how it places keys in a topic. The new value of a key would be in another
    partition than the old one, where neither compaction nor consumers would order them.
    """
    if run is None:
        return given or PARTITIONERS["murmur2"]
    name = f"{run.job}/sinks/partitioner-{hashlib.sha256(topic.encode()).hexdigest()[:16]}"
    stored = None
    if run.history.checkpoint is not None:
        with suppress(NotFoundError):
            stored = run.store.read(name).to_pybytes().decode()
    if stored is None:
        chosen = given or _migrated_default(is_from_0_7=resuming and run.is_from_0_7)
        run.writes.append(partial(_record_partitioner, run.store, name, chosen))
        return chosen
    if given not in (None, stored):
        spelled = next((key for key, value in PARTITIONERS.items() if value == stored), stored)
        raise ConfigError(
            f"the job {run.job!r} places the keys of topic {topic!r} with the partitioner "
            f"{spelled!r}, and another one would move them: omit partitioner, or {START_OVER}"
        )
    return stored


def _migrated_default(*, is_from_0_7: bool) -> str:
    """Releases up to 0.7.0 recorded no partitioner, and used librdkafka's default."""
    return PARTITIONERS["crc32" if is_from_0_7 else "murmur2"]


def _record_partitioner(store: Store, name: str, partitioner: str) -> None:
    store.delete(name)  # of a run that ended before any checkpoint
    with suppress(AlreadyExistsError):  # by an overlapping run
        store.create(name, partitioner.encode())


@checks_arguments(format="pass kafka.json(...) or kafka.avro(...)")
def sink(
    servers: str,
    topic: str,
    *,
    waiting: str | os.PathLike[str] | None = None,
    settings: Mapping[str, Any] | None = None,
    format: Format | None = None,  # noqa: A002 - the usual name
    key: str | None = None,
    headers: str | Sequence[str] = (),
    deleted: str | None = None,
    partitioner: Literal["crc32", "murmur2"] | None = None,
    commit_topic: str | None = None,
    outage_timeout_s: float | None = None,
) -> Sink:
    """Write each row to a topic exactly once, as seen with ``isolation.level=read_committed``.

    The message value is the row in ``format``, or else the string or binary column ``value``.
    ``key`` and ``headers`` name columns, which are sent as text unless they are binary; the
    default key is the column ``key``, if there is one. If the boolean column ``deleted`` is true,
    the row becomes a tombstone; the column itself is not written.

    ``partitioner`` is the Java client's ``"murmur2"`` by default, or librdkafka's ``"crc32"``; with
    both, equal keys share a partition. A job keeps the partitioner of its first run.

    Rows wait for their checkpoint in the checkpoint store, or in the folder ``waiting``. Commits
    are recorded in the compacted ``commit_topic``, by default ``_laminar-commits-TOPIC``, which is
    created if necessary. The sink waits for unavailable brokers, at most ``outage_timeout_s``.
    ``settings`` are passed to librdkafka.
    """
    check_connection(servers, outage_timeout_s)
    if not topic or topic == commit_topic:
        raise ConfigError(f"topic must be a name other than commit_topic, got {topic!r}")
    settings = dict(settings or {})
    if partitioner is not None:
        if partitioner not in PARTITIONERS:
            raise ConfigError(f"partitioner must be 'crc32' or 'murmur2', got {partitioner!r}")
        settings["partitioner"] = PARTITIONERS[partitioner]
    return TopicSink(
        usable_servers(servers, settings),
        topic,
        None if waiting is None else writable_place(waiting, "waiting"),
        settings,
        format=format,
        key=key,
        headers=names(headers),
        deleted=deleted,
        commit_topic=commit_topic,
        outage_timeout_s=outage_timeout_s,
    )
