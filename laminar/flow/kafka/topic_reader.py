"""One worker's consumer: reads its partitions and follows changes to their topics.

Invariant: a position only moves past messages that were emitted, or whose loss was reported.
"""

from __future__ import annotations

import logging
import time
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor, wait
from typing import Any, Final, NamedTuple

import pyarrow as pa
from confluent_kafka import KafkaError, KafkaException, Message, TopicCollection, TopicPartition

from laminar.errors import InputError
from laminar.flow.connectors.sources import START_OVER, Backlog, Item
from laminar.flow.kafka.clients import UNKNOWN_TOPIC, Outage, is_mock, is_transient, may_recover
from laminar.flow.kafka.subscription import Subscription
from laminar.flow.operators.grouping import BATCH_BYTES_MAX, bounded
from laminar.state.snapshot import Json

_log = logging.getLogger(__name__)

BATCH_MESSAGES: Final = 10_000
BURST_S: Final = 0.1
"""In a backlog, batches are held this long. The runtime merges those that arrive together, and
its cost is per batch."""
POLL_S: Final = 0.02
"""A poll waits this long for a full batch, so it adds to the latency."""
IDLE_S: Final = 0.2
"""The runtime pauses a source that reports sooner that it has nothing."""
REFRESH_S: Final = 2.0
REFRESH_TIMEOUT_S: Final = 5.0
MISSES_MAX: Final = 3
"""A restarting broker may briefly not know a topic."""


class Position(NamedTuple):
    """The next offset to read. The id distinguishes a recreated topic from the original."""

    offset: int
    topic_id: str | None = None

    @classmethod
    def of(cls, saved: Json) -> Position:
        """Parse a checkpointed position of either format version."""
        return cls(saved) if isinstance(saved, int) else cls(*saved)


class TopicInfo(NamedTuple):
    """The current metadata of a topic."""

    topic_id: str | None
    partitions: int
    has_leaders: bool


def describe_topic(admin: Any, topic: str, timeout_s: float) -> TopicInfo:
    """Blocks, and raises ``KafkaException``."""
    admin.poll(0)  # connection errors would accumulate in its queue
    metadata = admin.list_topics(topic, timeout_s)
    if error := metadata.topics[topic].error:
        raise KafkaException(error)
    topic_id, partitions = "", metadata.topics[topic].partitions.values()
    if not is_mock(metadata):
        answers = admin.describe_topics(TopicCollection([topic]), request_timeout=timeout_s)
        topic_id = str(answers[topic].result().topic_id)
    has_leaders = all(partition.leader >= 0 for partition in partitions)
    # Brokers before 2.8 send the id zero, which is all "A" in base64.
    return TopicInfo(topic_id if topic_id.strip("A") else None, len(partitions), has_leaders)


class TopicReader:
    """Reads the splits of ``positions``, and new partitions whose parent is one of them."""

    def __init__(self, source: Subscription, consumer: Any, positions: Mapping[str, Json]) -> None:
        self._source = source
        self._consumer = consumer
        self._admin = source.cluster.admin()
        self._decoder = source.decoder()
        self._outage = Outage(source.cluster, source.outage_timeout_s, InputError)
        self._at: dict[str, Position] = {}
        """The splits that are not finished."""
        for split, saved in positions.items():
            if source.endless or split in source.ends:
                start = source.starts.get(split, 0) if saved is None else saved
                self._at[split] = Position.of(start)
        self._unstarted = {split for split, saved in positions.items() if saved is None}
        self._backlog = {split: positions[split] for split in self._at}
        """The splits that are not known to be at their end, with their last emitted position."""
        self._assigned: set[str] = set()
        self._out_of_range: set[str] = set()
        self._misses: Counter[str] = Counter()
        self._requests = ThreadPoolExecutor(1, "kafka-metadata")
        self._answers: dict[str, Future[TopicInfo]] = {}
        self._refresh_at = 0.0
        self._poll_messages = BATCH_MESSAGES
        """Fewer after wide messages. Until then, the client's queue bounds the bytes of a poll."""

    def items(self) -> Iterator[Item | None]:
        """See :meth:`.Source.read`."""
        # The client can serve one partition for a long time before it turns to the next.
        yield from [Backlog(*entry, self._decoder.empty) for entry in self._backlog.items()]
        idle_at = time.monotonic() + IDLE_S
        while self._at:
            items: list[Item | None] = [*self._refresh(), *self._poll()]
            if items or time.monotonic() >= idle_at:
                paused_at = time.monotonic()
                yield from items or [None]
                if time.monotonic() - paused_at > REFRESH_S:
                    # The client prefetched during the pause, possibly from a recreated topic.
                    self._request()
                    wait(self._answers.values())
                idle_at = time.monotonic() + IDLE_S

    def close(self) -> None:
        """Stop requesting metadata."""
        self._requests.shutdown(cancel_futures=True)

    # -- messages ------------------------------------------------------------------------------

    def _poll(self) -> Iterator[Item]:
        ends_at, timeout_s = time.monotonic() + BURST_S, POLL_S
        while True:
            messages = self._consumer.consume(self._poll_messages, timeout_s)
            is_full, timeout_s = len(messages) == BATCH_MESSAGES, 0
            yield from self._process(messages)
            del messages  # the next ones reuse their memory
            if not is_full or not self._at or time.monotonic() >= ends_at:
                return

    def _process(self, messages: list[Any]) -> Iterator[Item]:
        # Loops over all messages stay in C: map, sort and bisect.
        events = list(filter(Message.error, messages))
        if events:
            messages = [message for message in messages if not message.error()]
        if runs := list(self._runs(messages)):
            wanted = messages
            if sum(len(run) for _, run in runs) < len(messages):
                wanted = [messages[index] for _, run in runs for index in run]
            batch = self._decoder.batch(wanted)
            fitting = len(batch) * BATCH_BYTES_MAX // max(1, batch.get_total_buffer_size())
            self._poll_messages = max(1, min(BATCH_MESSAGES, fitting))
            for split, run in runs:
                stop = run.start
                for part in bounded([batch[: len(run)]]):
                    stop += len(part)
                    rows = self._decoder.without_skipped(part)
                    yield self._advance(split, messages[stop - 1].offset() + 1, rows)
                batch = batch[len(run) :]
        for event in events:
            yield from self._handle(event)

    def _runs(self, messages: list[Any]) -> Iterator[tuple[str, range]]:
        """Sort ``messages``; the indices of each assigned split, up to its end if it has one."""
        source, start = self._source, 0
        key: Any = _topic_and_partition if source.more_topics else Message.partition
        offset: Any = Message.offset
        messages.sort(key=key)
        while start < len(messages):
            stop = bisect_right(messages, key(messages[start]), start, key=key)
            run, start = range(start, stop), stop
            split = source.split(*_topic_and_partition(messages[run[0]]))
            if split not in self._assigned:
                continue
            if not source.endless:
                end = bisect_left(messages, source.ends[split], run[0], stop, key=offset)
                run = range(run[0], end)
            if run:
                yield split, run
            else:
                self._finish(split)

    def _handle(self, event: Any) -> Iterator[Item]:
        error = event.error()
        if error.code() not in (KafkaError._PARTITION_EOF, KafkaError._AUTO_OFFSET_RESET):
            if may_recover(error):
                return  # the next refresh reports it, if it lasts
            raise KafkaException(error)
        split = self._source.split(*_topic_and_partition(event))
        if split not in self._assigned:
            return
        if error.code() == KafkaError._AUTO_OFFSET_RESET:
            self._unassign(split)
            self._out_of_range.add(split)
            self._request()  # only newer metadata shows the cause
            return
        # Move past transaction markers, or their deletion would look like data loss.
        end, offset = event.offset(), self._at[split].offset
        if not self._source.endless:
            end = min(end, self._source.ends[split])
        if end > offset or split in self._unstarted or self._ended(split, end):
            yield self._advance(split, max(end, offset), self._decoder.empty)
        if end >= offset:  # otherwise newer messages followed in the same poll
            yield from self._caught_up([split])

    def _caught_up(self, splits: Iterable[str]) -> Iterator[Item]:
        """Let the idle timeout apply to ``splits``, which have nothing more to read."""
        for split in splits:
            if split in self._backlog:
                yield split, self._backlog.pop(split), self._decoder.empty

    def _advance(self, split: str, offset: int, batch: pa.RecordBatch) -> Item:
        position = self._at[split] = Position(offset, self._at[split].topic_id)
        self._unstarted.discard(split)
        if self._ended(split, offset):
            self._finish(split)
            self._backlog.pop(split, None)
            return split, list(position), batch
        self._backlog[split] = list(position)
        return Backlog(split, list(position), batch)

    def _ended(self, split: str, offset: int) -> bool:
        return not self._source.endless and offset >= self._source.ends[split]

    def _finish(self, split: str) -> None:
        self._unassign(split)
        del self._at[split]

    def _unassign(self, split: str) -> None:
        if split in self._assigned:
            self._assigned.remove(split)
            self._consumer.incremental_unassign([TopicPartition(*self._source.partition(split))])

    # -- metadata ------------------------------------------------------------------------------

    def _request(self) -> None:
        for outdated in self._answers.values():
            outdated.cancel()
        self._answers = {
            topic: self._requests.submit(describe_topic, self._admin, topic, REFRESH_TIMEOUT_S)
            for topic in self._source.topics
        }

    def _refresh(self) -> Iterator[Item]:
        """Request the topics' metadata periodically, and apply it once it has arrived."""
        if not self._answers and time.monotonic() >= self._refresh_at:
            self._request()
        if not self._answers or not all(answer.done() for answer in self._answers.values()):
            return
        answers, self._answers = self._answers, {}
        self._refresh_at = time.monotonic() + REFRESH_S
        failure = None
        for topic, answer in answers.items():
            try:
                yield from self._follow(topic, answer.result())
                self._misses[topic] = 0
            except KafkaException as error:
                if error.args[0].code() in UNKNOWN_TOPIC:
                    yield from self._missing(topic)
                elif not is_transient(error.args[0]):
                    raise
                failure = f"topic {topic!r}: {self._source.cluster.reason(error.args[0])}"
        if failure is None:
            self._outage.reset()
        else:
            self._outage.failed(failure)

    def _missing(self, topic: str) -> Iterator[Item]:
        for split in self._splits_of(topic):
            self._unassign(split)  # the old offsets must not be applied to a new topic
        self._misses[topic] += 1
        if self._misses[topic] == MISSES_MAX:
            self._lost(f"topic {topic!r} was deleted")
            yield from self._caught_up(self._splits_of(topic))

    def _splits_of(self, topic: str) -> list[str]:
        return [split for split in self._at if self._source.partition(split)[0] == topic]

    def _follow(self, topic: str, info: TopicInfo) -> Iterator[Item]:
        """Assign the partitions of ``topic`` that are new or were interrupted."""
        source, topic_id = self._source, info.topic_id
        for partition in range(info.partitions):
            split = source.split(topic, partition)
            if source.endless and split not in self._at and source.parent(split) in self._at:
                self._at[split] = Position(0, topic_id)
                yield self._advance(split, 0, self._decoder.empty)
            if split not in self._at:
                continue
            offset, known_id = self._at[split]
            if known_id and topic_id and known_id != topic_id:
                self._lost(f"topic {topic!r} was deleted and recreated")
                self._unassign(split)
                self._unstarted.add(split)
                offset = 0
            elif split in self._out_of_range:
                offset = self._nearest(split, offset)
                self._unstarted.add(split)
            self._out_of_range.discard(split)
            self._at[split] = Position(offset, topic_id)
            if split not in self._assigned:
                self._consumer.incremental_assign([TopicPartition(topic, partition, offset)])
                self._assigned.add(split)
        # A recreated topic may have fewer partitions.
        yield from self._caught_up(set(self._splits_of(topic)) - self._assigned)
        if not info.has_leaders:
            raise KafkaException(KafkaError(KafkaError.LEADER_NOT_AVAILABLE))

    def _nearest(self, split: str, offset: int) -> int:
        """Report that the broker rejected ``offset``, and return the nearest valid one."""
        source = self._source
        partition, where = TopicPartition(*source.partition(split)), source.describe(split)
        low, high = self._consumer.get_watermark_offsets(partition, REFRESH_TIMEOUT_S)
        if offset >= low:
            self._lost(f"{where} was truncated below offset {offset}, and now ends at {high}")
        else:
            self._lost(f"offsets {offset} to {low - 1} in {where} were deleted before being read")
        return int(max(low, min(offset, high)))

    def _lost(self, what: str) -> None:
        if self._source.on_data_loss == "fail":
            raise InputError(
                f"{self._source.cluster}: {what}. Pass on_data_loss='warn' to continue with the "
                f"messages that remain, or {START_OVER}"
            )
        _log.warning("%s: %s; continuing with the messages that remain", self._source.cluster, what)


def _topic_and_partition(message: Any) -> tuple[str, int]:
    return message.topic(), message.partition()
