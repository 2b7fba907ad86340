"""Kafka as source and sink, on the mock cluster that librdkafka has.

``KAFKA_SERVERS`` names a real one, for what the mock cannot do.
"""

import os
import signal
import time
import uuid

import pyarrow as pa
import pytest

from laminar import flow
from laminar.errors import InputError, OutputError

confluent_kafka = pytest.importorskip("confluent_kafka", reason="the extra kafka is not installed")

from laminar.flow import kafka  # noqa: E402 - needs the extra

REAL = os.environ.get("KAFKA_SERVERS")


@pytest.fixture(scope="module")
def servers():
    if REAL:
        yield REAL
        return
    settings = {"bootstrap.servers": "mock", "test.mock.num.brokers": 1, "log_level": 0}
    keeper = confluent_kafka.Producer(settings)
    (broker,) = keeper.list_topics(timeout=10).brokers.values()
    yield f"{broker.host}:{broker.port}"


@pytest.fixture
def topic(servers):
    """Four partitions with a hundred numbers each."""
    name = f"numbers-{uuid.uuid4().hex}"
    producer = confluent_kafka.Producer({"bootstrap.servers": servers})
    if REAL:  # the mock makes topics by itself, with as many partitions
        admin = pytest.importorskip("confluent_kafka.admin")
        client = admin.AdminClient({"bootstrap.servers": servers})
        client.create_topics([admin.NewTopic(name, 4, 1)])[name].result(20)
    for number in range(400):
        producer.produce(name, str(number), b"key", number % 4)
    producer.flush()
    return name


def values(source, positions=None):
    items = source.read(dict.fromkeys(source.splits()) | (positions or {}))
    return [
        (split, at, int(value))
        for split, at, batch in filter(None, items)
        for value in batch["value"].to_pylist()
    ]


def committed(servers, topic, least):
    """A broker answers a commit before it has marked it in each partition."""
    deadline = time.monotonic() + 30
    while True:
        found = values(kafka.source(servers, topic, endless=False).planned()[0])
        if len(found) >= least or time.monotonic() > deadline:
            return found


def test_a_topic_is_read_to_where_it_ended_from_any_position(servers, topic):
    source, facts = kafka.source(servers, topic, endless=False).planned()
    assert facts == [topic, 4]
    assert sorted(value for *_, value in values(source)) == list(range(400))
    rest = values(source, {"0": 50, "1": 100})
    assert sorted(value for *_, value in rest) == sorted(
        number for number in range(400) if number % 4 > 1 or (number % 4 == 0 and number >= 200)
    )


def test_a_topic_that_is_not_there_is_named(servers):
    with pytest.raises(InputError, match="nowhere"):
        kafka.source(servers, "nowhere", settings={"allow.auto.create.topics": False}).planned()


def test_rows_are_in_the_topic_once_they_are_committed(servers, topic, tmp_path):
    sink = kafka.sink(servers, topic, waiting=tmp_path / "waiting").planned(resuming=False)
    transaction = sink.begin(1, "a-1")
    transaction.write(pa.record_batch({"value": ["1000", "1001"], "key": ["x", None]}))
    prepared = transaction.prepare()
    count = len(values(kafka.source(servers, topic, endless=False).planned()[0]))
    for _ in range(2 if REAL else 1):  # the mock forgets what was noted
        sink.commit([prepared])
        assert len(committed(servers, topic, count + 2)) == count + 2
    assert list((tmp_path / "waiting").iterdir()) == []


def test_leftovers_of_failed_epochs_are_removed(servers, topic, tmp_path):
    sink = kafka.sink(servers, topic, waiting=tmp_path).planned(resuming=False)
    prepared = []
    for epoch in (1, 2, 3):
        transaction = sink.begin(epoch, "a-1")
        transaction.write(pa.record_batch({"value": ["1"]}))
        prepared.append(transaction.prepare())
    sink.abandon(3, prepared[:1])
    assert sorted(file.stem for file in tmp_path.iterdir()) == [prepared[0], prepared[2]]
    assert sink.begin(4, "a-1").prepare() is None


def test_rows_without_a_value_are_refused(servers, topic, tmp_path):
    sink = kafka.sink(servers, topic, waiting=tmp_path)
    with pytest.raises(OutputError, match="value and key"):
        sink.begin(1, "a-1").write(pa.record_batch({"n": [1]}))


@pytest.mark.nightly
@pytest.mark.timeout(300)
@pytest.mark.skipif(not REAL, reason="NOT TESTED WITH Kafka: name a broker in KAFKA_SERVERS")
def test_each_job_adds_its_rows_once_though_a_worker_is_killed(servers, topic, tmp_path):
    def numbers(start):
        for number in range(start, 100):
            time.sleep(0.1)  # so that the job has several checkpoints
            yield pa.record_batch({"value": [str(1000 + number)]})

    def kill(progress):
        if progress.checkpoint > 2 and store not in struck:
            struck.add(store)
            os.kill(progress.pids[0], signal.SIGKILL)

    struck = set()
    job = flow.read(flow.batches(numbers)).write(kafka.sink(servers, topic, waiting=tmp_path / "w"))
    for store in ("first", "second"):
        assert flow.run(job, workers=1, store=tmp_path / store, on_progress=kill).restarts == 1
    found = committed(servers, topic, 600)
    assert sorted(value for *_, value in found)[400:] == sorted([*range(1000, 1100)] * 2)
