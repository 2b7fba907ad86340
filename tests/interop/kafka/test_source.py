"""The Kafka source on a real broker, while an administrator changes its topics."""

from collections import Counter
from contextlib import ExitStack, closing
from datetime import UTC, datetime

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from laminar.errors import InputError
from laminar.flow import kafka
from laminar.flow.connectors.sources import Backlog
from laminar.flow.kafka import topic_reader

pytestmark = pytest.mark.interop


class Run:
    """One run of a source, optionally resumed ``after`` another one."""

    def __init__(self, source, after=None, splits=None):
        self.source, self.facts = source.planned()
        self.positions = dict.fromkeys(splits or self.source.splits())
        if after is not None:
            self.source, self.facts = self.source.resumed(after.facts), after.facts
            self.positions |= after.positions
        self.items = self.source.read(dict(self.positions))

    def rows(self, count=None):
        found = []
        for split, position, batch in filter(None, self.items):
            self.positions[split] = position
            found += batch.to_pylist()
            if count is not None and len(found) >= count:
                break
        return found

    def numbers(self, count=None):
        return sorted(int(row["value"]) for row in self.rows(count))


@pytest.fixture
def run(broker, monkeypatch):
    monkeypatch.setattr(topic_reader, "REFRESH_S", 0.1)

    def start(topic, after=None, splits=None, *, endless=False, **options):
        settings = {"fetch.wait.max.ms": 20}
        source = kafka.source(broker.servers, topic, endless=endless, settings=settings, **options)
        made = Run(source, after, splits)
        stack.enter_context(closing(made.items))
        return made

    with ExitStack() as stack:
        yield start


@pytest.fixture
def topic(broker):
    name = broker.create()
    broker.send(name, range(10))
    return name


def test_starts_at_the_earliest_retained_offset_and_stops_at_the_planned_end(broker, topic, run):
    broker.trim(topic, 0, 4)
    first, second, tolerant = run(topic), run(topic), run(topic, on_data_loss="warn")
    broker.send(topic, [10])
    assert first.numbers() == [4, 5, 6, 7, 8, 9]
    broker.trim(topic, 0, 8)
    with pytest.raises(InputError, match="offsets 4 to 7"):
        second.rows()
    assert tolerant.numbers() == [8, 9]


def test_latest_is_resolved_once_and_new_partitions_are_read_in_full(broker, topic, run):
    first = run(topic, start="latest")
    broker.grow(topic, 2)
    broker.send(topic, [10])
    broker.send(topic, [11], 1)
    assert run(topic, first, start="latest").numbers() == [10, 11]


def test_starts_at_a_time(broker, run):
    topic = broker.create(2, {"retention.ms": "-1"})
    for second, partition in [(1, 0), (2, 0), (3, 0), (1, 1)]:
        broker.send(topic, [second], partition, timestamp=second * 1000)
    assert run(topic, start=datetime.fromtimestamp(2, UTC)).numbers() == [2, 3]


def test_each_added_partition_is_read_by_one_running_worker(broker, run):
    topic = broker.create(2)
    workers = [run(topic, splits=[split], endless=True) for split in "01"]
    assert [worker.rows(0) for worker in workers] == [[], []]
    broker.grow(topic, 5)
    for partition in range(5):
        broker.send(topic, [partition], partition)
    assert (workers[0].numbers(3), workers[1].numbers(2)) == ([0, 2, 4], [1, 3])
    assert sorted([*workers[0].positions, *workers[1].positions]) == list("01234")


def test_a_partition_has_a_backlog_until_its_end_is_reached(broker, run):
    def rows_when_caught_up(one):
        rows, found, items = Counter(), {}, filter(None, one.items)
        while found.keys() != one.positions.keys():
            split, one.positions[split], batch = item = next(items)
            rows[split] += len(batch)
            if not isinstance(item, Backlog):
                found.setdefault(split, rows[split])
        return found

    topic = broker.create(3)
    broker.send(topic, range(10))
    broker.send(topic, range(5), 1)
    first = run(topic, endless=True)
    assert [next(first.items)[:2] for _ in range(3)] == [("0", None), ("1", None), ("2", None)]
    assert rows_when_caught_up(first) == {"0": 10, "1": 5, "2": 0}
    assert rows_when_caught_up(run(topic, first, endless=True)) == dict.fromkeys("012", 0)
    broker.delete(topic)
    broker.send(broker.create(name=topic), [1])
    shrunk = run(topic, first, endless=True, on_data_loss="warn")
    assert rows_when_caught_up(shrunk) == {"0": 1, "1": 0, "2": 0}


def test_deleted_unread_messages_are_reported(broker, topic, run, caplog):
    first = run(topic)
    first.rows()
    broker.send(topic, range(10, 15))
    broker.trim(topic, 0, 13)
    with pytest.raises(InputError, match=r"offsets 10 to 12 in partition 0.*on_data_loss='warn'"):
        run(topic, first).rows()
    assert run(topic, first, on_data_loss="warn").numbers() == [13, 14]
    assert "offsets 10 to 12" in caplog.text


@pytest.mark.parametrize("reset", ["earliest", "latest"])
def test_a_client_setting_does_not_permit_a_loss(broker, topic, reset):
    settings = broker.settings | {"auto.offset.reset": reset}
    source, _ = kafka.source(broker.servers, topic, endless=False, settings=settings).planned()
    broker.trim(topic, 0, 4)
    with pytest.raises(InputError, match=r"offsets 2 to 3 .*on_data_loss='warn'"):
        list(source.read({"0": 2}))


def test_a_truncated_partition_is_reported(topic, run):
    first = run(topic)
    first.positions["0"] = 25
    with pytest.raises(InputError, match="truncated below offset 25, and now ends at 10"):
        run(topic, first).rows()


def test_a_deleted_or_recreated_topic_is_reported(broker, topic, run):
    first, tolerant = run(topic, endless=True), run(topic, endless=True, on_data_loss="warn")
    assert first.numbers(10) == tolerant.numbers(10)
    broker.delete(topic)
    with pytest.raises(InputError, match=r"was deleted\."):
        first.rows()
    with pytest.raises(InputError, match="has no topic"):
        run(topic)
    broker.send(broker.create(name=topic), range(100, 120))  # the old offset is valid again
    with pytest.raises(InputError, match="deleted and recreated"):
        run(topic, first).rows()
    second = run(topic, first, on_data_loss="warn")
    assert second.numbers() == tolerant.numbers(20) == list(range(100, 120))
    assert run(topic, second).numbers() == []


def test_transaction_markers_are_neither_rows_nor_lag_nor_loss(broker, run):
    topic = broker.create()
    producer = Producer({**broker.settings, "transactional.id": topic})
    producer.init_transactions()
    for value, end in [("1", producer.commit_transaction), ("2", producer.abort_transaction)]:
        producer.begin_transaction()
        producer.produce(topic, value)
        producer.flush()
        end()
    broker.messages(topic)  # waits for the last marker
    first = run(topic, group=topic)
    assert first.numbers() == [1]
    first.source.checkpointed(first.positions)
    with Consumer({**broker.settings, "group.id": topic}) as monitor:
        assert monitor.committed([TopicPartition(topic, 0)])[0].offset == 4
    broker.trim(topic, 0, 4)
    broker.send(topic, [3])
    assert run(topic, first).numbers() == [3]


def test_several_topics_with_metadata(broker, run):
    one, two = broker.create(2), broker.create(2)
    broker.send(one, ['{"n": 1}', '{"n": 2}'], 1)
    broker.send(two, ['{"n": 3}'], 1, key="k", headers=[("h", b"x"), ("h", None)])
    metadata = ["topic", "partition", "offset", "key", "headers"]
    first = run([one, two], format=kafka.json({"n": "int8"}), metadata=metadata)
    assert sorted(tuple(row.values()) for row in first.rows()) == [
        (1, one, 1, 0, None, []),
        (2, one, 1, 1, None, []),
        (3, two, 1, 0, b"k", [{"key": "h", "value": b"x"}, {"key": "h", "value": None}]),
    ]
    assert run([two, one], first).rows() == []
    with pytest.raises(InputError, match="the checkpoint is for the topics"):
        run(one, first)
