"""What a Kafka source reads: its options, and the splits that name its partitions."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass, field
from datetime import datetime
from typing import Any, Literal, TypeAlias

from laminar.flow.connectors.sinks import Sink
from laminar.flow.kafka.clients import Cluster
from laminar.flow.kafka.decoding import MessageDecoder
from laminar.flow.kafka.formats.interface import Format
from laminar.state.snapshot import Json

Start: TypeAlias = Literal["earliest", "latest"] | datetime


@dataclass(frozen=True, slots=True)
class Subscription:
    """A split is ``N`` in the first topic and ``TOPIC:N`` in the others."""

    servers: str
    topic: str
    endless: bool
    settings: Mapping[str, Any] = field(repr=False)
    ends: Mapping[str, int] = field(default_factory=dict)
    """The end offset of each split when this run started."""
    kind: str = "kafka"
    ordered: bool = False
    _: KW_ONLY
    more_topics: tuple[str, ...] = ()
    start: Start = "earliest"
    starts: Mapping[str, Json] = field(default_factory=dict)
    """The start position of each split that existed on the job's first run."""
    topic_ids: Mapping[str, str | None] = field(default_factory=dict)
    """The id of each split's topic when this run started."""
    format: Format | None = None
    metadata: tuple[str, ...] = ()
    dead_letters: Sink | None = None
    skip_tombstones: bool = False
    deleted: str | None = None
    group: str | None = None
    on_data_loss: str = "fail"
    outage_timeout_s: float | None = None
    available_now: bool = False

    @property
    def cluster(self) -> Cluster:
        """The cluster that has the topics."""
        return Cluster(self.servers, self.settings)

    @property
    def topics(self) -> list[str]:
        """All topics, sorted."""
        return [self.topic, *self.more_topics]

    def split(self, topic: str, partition: int) -> str:
        """The split of a partition."""
        return str(partition) if topic == self.topic else f"{topic}:{partition}"

    def partition(self, split: str) -> tuple[str, int]:
        """The inverse of :meth:`split`."""
        topic, _, partition = split.rpartition(":")
        return topic or self.topic, int(partition)

    def parent(self, split: str) -> str:
        """See :class:`.GrowingSource`."""
        if split in self.ends:
            return split
        topic, partition = self.partition(split)
        planned = sum(self.partition(planned_split)[0] == topic for planned_split in self.ends)
        return self.split(topic, partition % planned)

    def describe(self, split: str) -> str:
        """See :class:`.GrowingSource`."""
        topic, partition = self.partition(split)
        return f"partition {partition} of topic {topic!r}"

    def decoder(self) -> MessageDecoder:
        """Raises :class:`~laminar.errors.ConfigError` when the columns are invalid."""
        return MessageDecoder(
            self.format,
            self.metadata,
            dead_letters=self.dead_letters is not None,
            skip_tombstones=self.skip_tombstones,
            deleted=self.deleted,
        )
