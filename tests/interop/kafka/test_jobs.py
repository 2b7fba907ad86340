"""Whole jobs on a real broker."""

import json

import pytest
from confluent_kafka import Consumer, TopicPartition

from laminar import flow
from laminar.errors import JobError
from laminar.flow import kafka

pytestmark = pytest.mark.interop


def test_a_job_stopped_by_a_bad_message_resumes_with_dead_letters(broker, tmp_path):
    topic, output, dead = (broker.create() for _ in range(3))
    form, steps = kafka.json({"n": "int64"}), ["grow", "poison"]

    def job(**options):
        source = kafka.source(broker.servers, topic, format=form, group=topic, **options)
        return flow.read(source).write(kafka.sink(broker.servers, output, format=form, key="n"))

    def administer(progress):
        if steps[:1] == ["grow"] and progress.rows_written:
            broker.grow(topic, 2)
            broker.send(topic, ['{"n": 2}'], 1)
            steps.pop(0)
        elif steps and progress.rows_written == 2 and len(broker.messages(output)) == 2:
            broker.send(topic, ["oops", '{"n": 3}'], 1)
            steps.pop()

    broker.send(topic, ['{"n": 1}'])
    with pytest.raises(JobError, match="cannot decode offset 1 in partition 1"):
        flow.run(job(), workers=1, store=tmp_path, on_progress=administer)
    letters = kafka.sink(broker.servers, dead, headers=["partition", "offset"])
    flow.run(job(endless=False, dead_letters=letters), workers=2, store=tmp_path)

    written = [(it.key(), json.loads(it.value())) for it in broker.messages(output)]
    assert written == [(b"%d" % n, {"n": n}) for n in (1, 2, 3)]
    (letter,) = broker.messages(dead)
    assert (letter.value(), letter.headers()) == (b"oops", [("partition", b"1"), ("offset", b"1")])
    with Consumer({**broker.settings, "group.id": topic}) as monitor:
        offsets = monitor.committed([TopicPartition(topic, n) for n in range(2)])
    assert [it.offset for it in offsets] == [1, 3]
