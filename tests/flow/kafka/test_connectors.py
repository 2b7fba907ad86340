"""Tests that need no real broker; the others are in ``tests/interop/kafka``."""

import pickle
from collections import defaultdict
from datetime import datetime
from zlib import crc32

import pyarrow as pa
import pytest
from confluent_kafka import KafkaError, KafkaException, TopicPartition

from laminar import flow
from laminar.errors import ConfigError, NewerFormatError, OutputError
from laminar.flow import kafka
from laminar.flow.kafka import topic_reader
from laminar.flow.operators import grouping
from tests.flow.kafka.topics import consume, murmur2, produce

UNUSED = "127.0.0.1:1"


def prepare(sink, epoch, **columns):
    transaction = sink.begin(epoch, "a-1")
    transaction.write(pa.record_batch(columns))
    return transaction.prepare()


@pytest.mark.slow
def test_round_trip_on_the_mock_cluster_of_librdkafka(servers, tmp_path):
    sink = kafka.sink(servers, "t", waiting=tmp_path).planned(resuming=False)
    sink.commit([prepare(sink, 1, key=["k"] * 2, value=["1", None])])
    assert pickle.loads(pickle.dumps(sink)) == sink
    source, facts = kafka.source(servers, "t", endless=False).planned()
    assert facts == ["t", 4]
    items = filter(None, source.read(dict.fromkeys(source.splits())))
    rows = pa.Table.from_batches(batch for *_, batch in items)
    assert rows.drop(["timestamp"]).to_pydict() == {"key": [b"k"] * 2, "value": [b"1", None]}


@pytest.mark.slow
def test_wide_messages_are_read_in_bounded_batches_with_exact_positions(servers, monkeypatch):
    for module in (grouping, topic_reader):
        monkeypatch.setattr(module, "BATCH_BYTES_MAX", 100_000)
    values = [b"narrow"] * 500 + [bytes([number]) * 30_000 for number in range(80)] + [None] * 500
    produce(servers, "t", values)
    source, _ = kafka.source(servers, "t", endless=False).planned()
    found = []
    for _, position, batch in filter(None, source.read({"0": None})):
        if len(batch):
            found += batch["value"].to_pylist()
            assert batch.nbytes <= 101_000
            assert position[0] == len(found)
    assert found == values


@pytest.mark.parametrize("partitioner", [None, "crc32"])
def test_equal_keys_share_a_partition_in_all_commits(servers, tmp_path, partitioner):
    keys = ["", "a", "\0", "é"]
    settings = {"sticky.partitioning.linger.ms": 0}
    sink = kafka.sink(servers, "t", waiting=tmp_path, settings=settings, partitioner=partitioner)
    sink = sink.planned(resuming=False)
    for epoch in (1, 2):
        sink.commit([prepare(sink, epoch, key=[*keys, None] * 20, value=["v"] * 100)])
    partitions = defaultdict(set)
    for message in consume(servers, "t", 200):
        partitions[message.key()].add(message.partition())
    assert len(partitions.pop(None)) > 1
    hashed = crc32 if partitioner else murmur2
    assert partitions == {
        it.encode(): {(hashed if it else murmur2)(it.encode()) % 4} for it in keys
    }


def test_start_offsets_are_requested_again_while_a_leader_moves():
    class Client:
        def __init__(self, *codes):
            self.codes = list(codes)

        def offsets_for_times(self, requested, timeout):
            if self.codes:
                raise KafkaException(KafkaError(self.codes.pop()))
            return [TopicPartition("t", 0, 7)]

    source = kafka.source(UNUSED, "t")
    moving = Client(KafkaError.NOT_LEADER_FOR_PARTITION, KafkaError.UNKNOWN_TOPIC_OR_PART)
    assert source._offsets(moving, ["0"], 0) == {"0": 7}
    with pytest.raises(KafkaException, match="TOPIC_AUTHORIZATION_FAILED"):
        source._offsets(Client(KafkaError.TOPIC_AUTHORIZATION_FAILED), ["0"], 0)


def test_abandon_removes_only_its_own_undecided_transactions(tmp_path):
    sink, other = (kafka.sink(UNUSED, topic, waiting=tmp_path) for topic in "ab")
    decided, _, current = (prepare(sink, epoch, value=["1"]) for epoch in (1, 2, 3))
    kept = [decided, current, prepare(other, 2, value=["1"])]
    sink.abandon(3, [decided])
    assert {it.stem for it in tmp_path.glob("*.arrow")} == {f"{it['name']}+0" for it in kept}
    assert sink.begin(4, "a-1").prepare() is None


@pytest.mark.parametrize(
    ("options", "columns", "reason"),
    [
        ({}, {"n": [1]}, "value and key"),
        ({}, {"value": [1]}, "'value' is int64"),
        ({}, {"value": ["a"], "key": [1]}, "'key' is int64"),
        ({"key": "user"}, {"value": ["a"]}, "expected one column 'user'"),
        ({"headers": ["h"]}, {"value": ["a"], "h": ["x" * 10**6]}, "exceeds the limit"),
        ({"format": kafka.json()}, {"n": [[b"a"]]}, "no binary type: cast column 'n'"),
        ({"format": kafka.json({"n": "int8"})}, {"n": [300]}, "300"),
        ({"deleted": "gone"}, {"value": ["a"], "gone": [True]}, "requires a key"),
        ({"deleted": "gone"}, {"value": ["a"], "gone": [1]}, "cast it to a boolean"),
    ],
)
def test_unsendable_rows_fail_before_the_checkpoint(tmp_path, options, columns, reason):
    with pytest.raises(OutputError, match=reason):
        prepare(kafka.sink(UNUSED, "t", waiting=tmp_path, **options), 1, **columns)


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"start": "first"}, "start must be"),
        ({"start": datetime.fromisoformat("2020-01-01")}, "time zone"),
        ({"metadata": ["ofset"]}, "unknown metadata"),
        ({"format": "json"}, "format must be"),
        ({"format": kafka.json()}, "requires a schema"),
        ({"format": kafka.json({"m": pa.map_(pa.int8(), pa.int8())})}, "not supported"),
        ({"format": kafka.json({"key": "int8"}), "metadata": ["key"]}, "both"),
        ({"dead_letters": flow.parquet("dead")}, "requires format"),
        ({"on_data_loss": "skip"}, "on_data_loss"),
        ({"deleted": "gone", "skip_tombstones": True}, "either"),
        ({"deleted": "gone", "format": kafka.json({"n": "int8"})}, "requires metadata"),
        ({"deleted": "value"}, "a new column"),
    ],
)
def test_invalid_options_fail_when_the_job_is_built(options, reason):
    with pytest.raises(ConfigError, match=reason):
        kafka.source(UNUSED, "t", **options)


def test_a_newer_plan_is_refused():
    with pytest.raises(NewerFormatError, match="Kafka source format version 3"):
        kafka.source(UNUSED, "t").resumed({"version": 3})
