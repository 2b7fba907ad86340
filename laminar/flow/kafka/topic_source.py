"""The Kafka source: its plan, and the offsets that it commits to a group.

Start offsets are resolved once, on the job's first run, and stored with its plan. A partition that
did not exist then is read from offset 0.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any, Final, Literal
from uuid import UUID

from confluent_kafka import OFFSET_BEGINNING, OFFSET_END, KafkaException, TopicPartition

from laminar.config.arguments import checks_arguments
from laminar.errors import ConfigError, InputError
from laminar.flow.connectors.sinks import Sink
from laminar.flow.connectors.source_context import FIRST_RUN, SourceContext
from laminar.flow.connectors.sources import START_OVER, Item, Source
from laminar.flow.kafka.clients import (
    REQUEST_TIMEOUT_S,
    UNKNOWN_TOPIC,
    Outage,
    check_connection,
    names,
    usable_servers,
)
from laminar.flow.kafka.formats.interface import Format
from laminar.flow.kafka.subscription import Start, Subscription
from laminar.flow.kafka.topic_reader import Position, TopicReader, describe_topic
from laminar.state.snapshot import Json
from laminar.support.format_versions import check_version
from laminar.support.redaction import redacted_repr

_log = logging.getLogger(__name__)

FORMAT: Final = 2
"""Version 1 planned ``[topic, partitions]``, and a position was a bare offset."""


@redacted_repr
@dataclass(frozen=True, slots=True)
class Topic(Subscription):
    """See :func:`source`. A split is ``N`` in the first topic and ``TOPIC:N`` in the others."""

    def planned(self) -> tuple[Source, Json]:
        """See :class:`.Source`."""
        if isinstance(self.start, datetime):
            first = round(self.start.timestamp() * 1000)
        else:
            first = OFFSET_BEGINNING if self.start == "earliest" else OFFSET_END
        with self.cluster.failing_as(InputError), closing(self.cluster.consumer()) as consumer:
            ids = self._topic_ids()
            ends = self._offsets(consumer, list(ids), OFFSET_END)
            offsets = self._offsets(consumer, list(ids), first)
        starts = {}
        for split, offset in offsets.items():
            starts[split] = [ends[split] if offset < 0 else offset, ids[split]]
        facts: Json = {"version": FORMAT, "topics": self.topics, "starts": starts}
        if self.start == "earliest" and not self.more_topics:
            # Behind a user's delegating source the facts must stay equal to those of version 1.
            facts = [self.topic, len(ends)]
        planned = replace(self, ends=ends, starts=starts, topic_ids=ids)
        if FIRST_RUN.get().available_now:
            planned = replace(planned, endless=False, available_now=True)
        return planned, facts

    def _topic_ids(self) -> dict[str, str | None]:
        """The topic id of each split."""
        admin, ids = replace(self.cluster, verbose=True).admin(), {}
        for topic in self.topics:
            try:
                info = describe_topic(admin, topic, REQUEST_TIMEOUT_S)
            except KafkaException as error:
                if error.args[0].code() in UNKNOWN_TOPIC:
                    raise InputError(f"{self.cluster} has no topic {topic!r}") from error
                raise
            for partition in range(info.partitions):
                ids[self.split(topic, partition)] = info.topic_id
        return ids

    def _offsets(self, consumer: Any, splits: Sequence[str], time_ms: int) -> dict[str, int]:
        """The first offset at or after a time, in one request per broker; negative if none."""
        requested = [TopicPartition(*self.partition(split), time_ms) for split in splits]
        outage = Outage(self.cluster, REQUEST_TIMEOUT_S, InputError)
        found = self.cluster.with_retries(
            lambda: _checked(consumer.offsets_for_times(requested, REQUEST_TIMEOUT_S)), outage
        )
        return {self.split(answer.topic, answer.partition): answer.offset for answer in found}

    def resumed(self, facts: Json) -> Source:
        """See :class:`.ResumableSource`."""
        match facts:
            case [topic, int(count)]:
                topics, starts = [topic], dict.fromkeys(map(str, range(count)), 0)
            case {"version": int(version)}:
                check_version("Kafka source", "the job's plan", version, FORMAT)
                topics, starts = facts["topics"], facts["starts"]
            case _:
                topics, starts = [], {}
        if topics != self.topics:
            raise InputError(
                f"the checkpoint is for the topics {topics}, but the job reads {self.topics}: "
                f"change it back, or {START_OVER}"
            )
        return replace(self, starts=starts)

    def splits(self) -> Sequence[str]:
        """See :class:`.Source`."""
        return list(self.ends)

    def initial_splits(self) -> Sequence[str]:
        """The splits of the job's first run: all that a checkpoint of Laminar 0.1 covers."""
        return list(self.starts)

    def read(self, positions: Mapping[str, Json]) -> Iterator[Item | None]:
        """See :class:`.Source`."""
        if not positions:
            return
        strict = {"auto.offset.reset": "error"}
        with (
            self.cluster.failing_as(InputError),
            closing(self.cluster.consumer(strict)) as client,
            closing(TopicReader(self, client, positions)) as reader,
        ):
            # A scheduled run would take a slow broker for the end of the input.
            yield from filter(None, reader.items()) if self.available_now else reader.items()

    def has_unread(self, positions: Mapping[str, Json], context: SourceContext) -> bool:
        """See :class:`.MeasurableSource`. A truncated or recreated topic counts, to be reported."""
        for split, end in self.ends.items():
            saved = positions[split]
            offset, topic_id = Position.of(self.starts.get(split, 0) if saved is None else saved)
            if offset != end or topic_id not in (None, self.topic_ids[split]):
                return True
        return False

    def checkpointed(self, positions: Mapping[str, Json]) -> None:
        """See :class:`.AcknowledgingSource`. The job never reads these offsets back."""
        offsets = [
            TopicPartition(*self.partition(split), Position.of(position).offset)
            for split, position in positions.items()
            if position is not None
        ]
        if self.group is None or not offsets:
            return
        try:
            with closing(self.cluster.consumer({"group.id": self.group})) as consumer:
                _checked(consumer.commit(offsets=offsets, asynchronous=False))
        except KafkaException as error:
            reason = self.cluster.reason(error.args[0])
            _log.warning("cannot commit offsets to group %r: %s", self.group, reason)


def _checked(partitions: Sequence[Any]) -> Sequence[Any]:
    for partition in partitions:
        if partition.error is not None:
            raise KafkaException(partition.error)
    return partitions


@checks_arguments(format="pass kafka.json(...) or kafka.avro(...)")
def source(
    servers: str,
    topic: str | Sequence[str],
    *,
    endless: bool = True,
    settings: Mapping[str, Any] | None = None,
    start: Start = "earliest",
    format: Format | None = None,  # noqa: A002 - the usual name
    metadata: str | Sequence[str] = (),
    dead_letters: Sink | None = None,
    skip_tombstones: bool = False,
    deleted: str | None = None,
    group: str | UUID | None = None,
    on_data_loss: Literal["fail", "warn"] | None = None,
    outage_timeout_s: float | None = None,
) -> Source:
    """Read one or more topics; with ``endless=False``, up to their end when the run starts.

    A new job starts at the ``"earliest"`` retained offset, the ``"latest"``, or a ``datetime``.
    The columns are those of ``format``, or else ``key``, ``value`` and ``timestamp``. ``metadata``
    adds any of these three, ``topic``, ``partition``, ``offset`` and ``headers``. An undecodable
    message goes to the sink ``dead_letters``, or else fails the job.

    With a ``format``, a tombstone fails the job, unless ``skip_tombstones`` drops it, or
    ``deleted`` names a boolean column to add. In the row of a tombstone, that column is true and
    those of the format are null; ``metadata`` must then include ``key``.

    Checkpointed offsets are committed to the consumer ``group``, for lag monitors. The job fails
    when unread messages were deleted, unless ``on_data_loss`` is ``"warn"``. It waits for
    unavailable brokers, at most ``outage_timeout_s``. ``settings`` are passed to librdkafka.
    """
    check_connection(servers, outage_timeout_s)
    topics, settings = sorted(names(topic)), dict(settings or {})
    if not topics or not all(topics):
        raise ConfigError(f"topic must be one or more names, got {topic!r}")
    is_time = isinstance(start, datetime) and start.tzinfo and start.timestamp() >= 0
    if not is_time and start not in ("earliest", "latest"):
        raise ConfigError(
            "start must be 'earliest', 'latest' or a datetime with a time zone, from 1970 on, "
            f"got {start!r}"
        )
    if on_data_loss not in (None, "fail", "warn"):
        raise ConfigError(f"on_data_loss must be 'fail' or 'warn', got {on_data_loss!r}")
    if dead_letters is not None and (format is None or not isinstance(dead_letters, Sink)):
        raise ConfigError("dead_letters must be a sink, and requires format=")
    if deleted is not None and skip_tombstones:
        raise ConfigError("pass either skip_tombstones or deleted")
    if deleted is not None and format is not None and "key" not in names(metadata):
        raise ConfigError("a tombstone has only its key, so deleted requires metadata=['key']")
    made = Topic(
        usable_servers(servers, settings),
        topics[0],
        endless,
        settings,
        more_topics=tuple(topics[1:]),
        start=start,
        format=format,
        metadata=names(metadata),
        dead_letters=dead_letters,
        skip_tombstones=skip_tombstones,
        deleted=deleted,
        group=None if group is None else str(group),
        on_data_loss=on_data_loss or "fail",
        outage_timeout_s=outage_timeout_s,
    )
    made.decoder()  # fail when the job is built, not on a worker
    return made
