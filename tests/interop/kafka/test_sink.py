"""The Kafka sink on a real broker, with a crash at each step of a commit."""

import json
import os
import signal
import time
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from unittest.mock import patch

import pyarrow as pa
import pytest
from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import AdminClient

from laminar import flow
from laminar.errors import InputError, NewerFormatError, OutputError
from laminar.flow import kafka
from laminar.flow.connectors.sink_context import SinkContext
from laminar.flow.kafka import clients, commit_log, publisher, topic_reader
from laminar.flow.staging import stored_parts
from laminar.storage.local.folder_store import FolderStore
from tests.interop.kafka.broker import until

pytestmark = pytest.mark.interop


class CrashError(Exception):
    pass


@pytest.fixture
def store(tmp_path):
    return FolderStore(tmp_path)


@pytest.fixture
def worker(broker, store):
    def start(topic, index=0, settings=(), **options):
        settings = broker.settings | dict(settings)
        sink = kafka.sink(broker.servers, topic, settings=settings, **options)
        return sink.planned(resuming=False).attached(SinkContext(store, "sink/", index, 2, 1))

    return start


def prepare(sink, numbers=(), epoch=1, **columns):
    transaction = sink.begin(epoch, f"worker-{uuid.uuid4().hex}-1")
    transaction.write(pa.record_batch(columns or {"value": list(map(str, numbers))}))
    return json.loads(json.dumps(transaction.prepare()))


def numbers(broker, topic):
    return [int(message.value()) for message in broker.messages(topic)]


def test_commits_reuse_one_id_and_producer_and_leave_nothing(broker, worker, store):
    topic, groups = broker.create(), broker.groups()
    create = clients.Cluster.producer
    with patch.object(clients.Cluster, "producer", autospec=True, side_effect=create) as created:
        for first in (0, 10):
            sink = worker(topic)
            for number in range(first, first + 10):
                sink.commit([prepare(sink, [number])])
    assert created.call_count == 2
    assert numbers(broker, topic) == list(range(20))
    identity = sink.context.identity()
    assert [it for it in broker.transactional_ids() if identity in it] == [f"laminar-{identity}-0"]
    assert (broker.groups(), store.names()) == (groups, ["sink/id"])


def test_a_crash_between_commit_and_cleanup_repeats_nothing(broker, worker, store, monkeypatch):
    monkeypatch.setattr(stored_parts, "PART_BYTES", 64)
    monkeypatch.setattr(commit_log, "SCAN_OFFSETS", 1)
    topic = broker.create()
    sink = worker(topic, 1)
    prepared = prepare(sink, range(20))
    with patch.object(store, "delete", side_effect=[None, CrashError]), pytest.raises(CrashError):
        sink.commit([prepared])
    assert 0 < len(numbers(broker, topic)) < 20
    worker(topic).commit([prepared])
    sink.commit([prepared, prepare(sink, [20])])  # its producer has been fenced
    worker(topic).commit([prepared])
    assert numbers(broker, topic) == list(range(21))


def test_open_transactions_are_aborted_and_repeated_once(broker, worker):
    topic, produce = broker.create(), publisher.Publisher._produce

    def crash(self, producer, batches):
        produce(self, producer, batches)
        producer.flush()
        raise CrashError

    sinks = [worker(topic, index) for index in range(2)]
    for index, sink in enumerate(sinks):
        sink.commit([prepare(sink, [index])])
    left = [prepare(sink, [2 + index]) for index, sink in enumerate(sinks)]
    for sink, prepared in zip(sinks, left, strict=True):
        with patch.object(publisher.Publisher, "_produce", crash), pytest.raises(CrashError):
            sink.commit([prepared])
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda index: worker(topic, index).commit(left), range(2)))
    assert numbers(broker, topic) == [0, 1, 2, 3]


class Intercepted:
    """Calls ``after`` with the name of each method of ``target`` that has returned."""

    def __init__(self, target, after):
        self._target, self._after = target, after

    def __getattr__(self, name):
        def call(*arguments, **options):
            result = getattr(self._target, name)(*arguments, **options)
            self._after(name, self._target)
            return result

        return call


STEPS = ["init_transactions", "read", "produce", "commit_transaction", "delete"]


@pytest.mark.parametrize("step", STEPS)
@pytest.mark.parametrize("fault", ["lost response", "concurrent writer"])
@pytest.mark.parametrize("occurrence", [1, pytest.param(2, marks=pytest.mark.nightly)])
def test_each_row_is_committed_once_despite_a_fault_at_any_step(
    broker, worker, store, monkeypatch, step, fault, occurrence
):
    def after(name, target):
        calls[name] += 1
        # A commit has one producer, and reads the sink's identity before any part.
        due = 1 if step == "init_transactions" else occurrence + (step == "read")
        if name != step or calls[name] != due:
            return
        if name == "produce":
            target.flush()
        if fault == "concurrent writer":  # a recovery that overtakes this worker, and continues
            successor = worker(topic).attached(SinkContext(store, "sink/", 0, 2, 2))
            successor.commit([prepared])
            successor.commit([prepare(successor, [20], epoch=2)])
        elif target is store:
            raise CrashError
        else:
            raise KafkaException(KafkaError(KafkaError._TIMED_OUT))

    monkeypatch.setattr(stored_parts, "PART_BYTES", 100)
    topic, calls, create = broker.create(), Counter(), clients.Cluster.producer
    monkeypatch.setattr(clients.Cluster, "producer", lambda *it: Intercepted(create(*it), after))
    sink = worker(topic).attached(SinkContext(Intercepted(store, after), "sink/", 0, 2, 1))
    prepared = prepare(sink, range(20))
    assert len(prepared["checksums"]) > 1
    try:
        sink.commit([prepared])
    except CrashError:
        worker(topic).commit([prepared])
    assert calls[step]
    assert numbers(broker, topic) == list(range(20 + (fault == "concurrent writer")))
    assert store.names() == ["sink/id"]


@pytest.mark.parametrize("policy", [None, "compact", "delete"])
def test_the_commit_topic_is_checked_after_a_lost_response_or_a_race(broker, monkeypatch, policy):
    class Admin(AdminClient):
        def create_topics(self, topics, **options):
            if policy is not None:
                broker.create(name=topics[0].topic, config={"cleanup.policy": policy})
                return super().create_topics(topics, **options)
            super().create_topics(topics, **options)[topics[0].topic].result()
            raise KafkaException(KafkaError(KafkaError._TIMED_OUT))

    monkeypatch.setattr(clients, "AdminClient", Admin)
    try:
        kafka.sink(broker.servers, broker.create()).planned(resuming=False)
        refusal = ""
    except OutputError as error:
        refusal = str(error)
    assert "would expire" in refusal if policy == "delete" else not refusal


def test_lost_rows_and_newer_formats_are_refused(broker, worker, store):
    topic = broker.create()
    sink = worker(topic)
    prepared = prepare(sink, [1])
    with pytest.raises(NewerFormatError):
        sink.abandon(2, [prepared | {"version": 3}])
    (name,) = store.names()
    store.delete(name)
    with pytest.raises(OutputError, match=r"is missing.*create the empty file \S+\.accepted"):
        sink.commit([prepared])
    store.create(name, b"")  # as an interrupted copy may leave it
    with pytest.raises(OutputError, match=r"is corrupt.*create the empty file \S+\.accepted"):
        sink.commit([prepared])
    store.create(f"{name}.accepted", b"")
    sink.commit([prepared, prepare(sink, [2])])
    assert numbers(broker, topic) == [2]


def test_rows_are_checked_against_the_topic(broker, worker):
    topic = broker.create(config={"max.message.bytes": "2000", "cleanup.policy": "compact"})
    sink = worker(topic)
    with pytest.raises(OutputError, match="2,001 bytes exceeds the limit of 2,000"):
        prepare(sink, key=["k"], value=["x" * 1900])
    with pytest.raises(OutputError, match="requires a key"):
        prepare(sink, [1])
    values = [b"x" * 1899] * 3 + [b"y" * 90] * 100 + [None]
    sink.commit([prepare(sink, key=["k"] * len(values), value=values)])
    assert [message.value() for message in broker.messages(topic)] == values


def test_a_commit_topic_that_expires_is_refused(broker, worker):
    with pytest.raises(OutputError, match="would expire"):
        worker(broker.create(), commit_topic=broker.create())


def test_rows_survive_the_deletion_of_the_topic(broker, worker, monkeypatch):
    monkeypatch.setattr(publisher, "ATTEMPTS_MAX", 2)
    topic = broker.create()
    sink = worker(topic)
    prepared = prepare(sink, [1])
    broker.delete(topic)
    with pytest.raises(OutputError, match="create the topic"):
        sink.commit([prepared])
    worker(topic).commit([prepared])
    assert numbers(broker, topic) == [1]


def test_murmur2_agrees_with_the_java_client(broker, worker, tmp_path):
    keys = ["", "a", "ab", "abc", "abcd", *(f"user-{n}" for n in range(30))]
    (tmp_path / "Partitions.java").write_text("""
        import org.apache.kafka.clients.producer.internals.BuiltInPartitioner;
        class Partitions { public static void main(String[] keys) {
            for (String key : keys)
                System.out.println(BuiltInPartitioner.partitionForKey(key.getBytes(), 7));
        } }""")
    expected = map(int, broker.java(tmp_path / "Partitions.java", *keys).split())
    topic = broker.create(7)
    sink = worker(topic)
    sink.commit([prepare(sink, key=keys, value=keys)])
    found = {message.value().decode(): message.partition() for message in broker.messages(topic)}
    assert found == dict(zip(keys, expected, strict=True))
    sink = worker(
        topic := broker.create(7),
        settings={"sticky.partitioning.linger.ms": 0},
        partitioner="crc32",
    )
    sink.commit([prepare(sink, key=[""] * 20, value=[""] * 20)])
    assert {message.partition() for message in broker.messages(topic)} == {found[""]}


def test_source_and_sink_survive_a_broker_outage(broker, worker, monkeypatch, caplog):
    topic = broker.create()
    sink, no_retry_sink = worker(topic), worker(topic, 1, outage_timeout_s=0)
    source, _ = kafka.source(broker.servers, topic, settings=broker.settings).planned()
    no_retry_source, _ = kafka.source(broker.servers, topic, outage_timeout_s=0).planned()
    sink.commit([prepare(sink, [1])])
    with closing(source.read({"0": None})) as items, ThreadPoolExecutor() as pool:
        values = (it for item in items if item for it in item[2]["value"].to_pylist())
        assert next(values) == b"1"
        monkeypatch.setattr(publisher, "REQUEST_TIMEOUT_S", 1.0)
        monkeypatch.setattr(topic_reader, "REFRESH_TIMEOUT_S", 1.0)
        broker.stop()
        try:
            committing = pool.submit(sink.commit, [prepare(sink, [2])])
            reading = pool.submit(next, values)
            with pytest.raises(OutputError, match="has been unavailable"):
                no_retry_sink.commit([prepare(no_retry_sink, [3])])
            with pytest.raises(InputError, match="has been unavailable"):
                list(no_retry_source.read({"0": None}))
            until(lambda: "is unavailable, retrying" in caplog.text)
        finally:
            broker.start()
        committing.result()
        assert reading.result() == b"2"
    assert numbers(broker, topic) == [1, 2]


def test_each_job_adds_its_rows_once_though_a_worker_is_killed(broker, tmp_path):
    def values(start):
        for number in range(start, 40):
            time.sleep(0.05)  # spreads the rows over several checkpoints
            yield pa.record_batch({"value": [str(number)]})
        while not killed.exists():
            time.sleep(0.05)

    def kill(progress):
        if progress.checkpoint > 2 and not killed.exists():
            os.kill(progress.pids[0], signal.SIGKILL)
            killed.touch()

    topic, killed = broker.create(), tmp_path / "killed"
    sink = kafka.sink(broker.servers, topic, waiting=tmp_path / "waiting")
    job = flow.read(flow.batches(values)).write(sink)
    for name in ("first", "second"):
        end = flow.run(
            job,
            workers=1,
            store=tmp_path / name,
            name=name,
            checkpoint_every_s=0.1,
            on_progress=kill,
        )
        assert end.restarts == 1
        killed.unlink()
    assert sorted(numbers(broker, topic)) == sorted([*range(40)] * 2)
