"""The messages of the mock cluster, and those that a sink holds back."""

from contextlib import closing
from dataclasses import replace

import pyarrow as pa
from confluent_kafka import Consumer, Producer, TopicPartition

from laminar.flow import kafka


def produce(servers, topic, values):
    producer = Producer({"bootstrap.servers": servers})
    for value in values:
        producer.produce(topic, value, partition=0)
    assert producer.flush(20) == 0


def consume(servers, topic, count):
    settings = {"bootstrap.servers": servers, "group.id": "tests", "fetch.wait.max.ms": 10}
    with closing(Consumer(settings)) as consumer:
        consumer.list_topics(topic, 20)
        consumer.assign([TopicPartition(topic, partition, 0) for partition in range(4)])
        messages = consumer.consume(count, 20)
    assert len(messages) == count
    return messages


def murmur2(key):
    """MurmurHash2 with Kafka's seed, as a positive integer."""
    factor, mask, whole = 0x5BD1E995, 2**32 - 1, len(key) // 4 * 4
    state = 0x9747B28C ^ len(key)
    for start in range(0, whole, 4):
        word = int.from_bytes(key[start : start + 4], "little") * factor & mask
        state = (state * factor ^ (word ^ word >> 24) * factor) & mask
    if key[whole:]:
        state = (state ^ int.from_bytes(key[whole:], "little")) * factor & mask
    state = (state ^ state >> 13) * factor & mask
    return (state ^ state >> 15) & mask >> 1


def pending_messages(folder, columns, limits=None, **options):
    """A table of the key, the value and the headers of each message."""
    sink = kafka.sink("127.0.0.1:1", "t", waiting=folder, **options)
    transaction = replace(sink, limits=limits or sink.limits).begin(1, "a-1")
    transaction.write(pa.record_batch(columns))
    transaction.prepare()
    (file,) = folder.glob("*.arrow")
    return pa.ipc.open_stream(file.read_bytes()).read_all()
