"""Scheduled runs on a real broker."""

import json
import shutil
from functools import partial
from pathlib import Path

import pytest

from laminar import flow
from laminar.errors import InputError, JobError, OutputError
from laminar.flow import kafka
from tests.flow.interrupting import output
from tests.flow.scheduled.divided_jobs import check_divided_jobs
from tests.seeds import seeds

pytestmark = pytest.mark.interop


class TopicInput:
    def __init__(self, broker, partitions, **options):
        self._broker, self.topic = broker, broker.create(partitions)
        form = kafka.json({"n": "int64"})
        self.source = kafka.source(broker.servers, self.topic, format=form, **options)

    def add(self, split, numbers):
        self._broker.send(self.topic, [json.dumps({"n": number}) for number in numbers], split)


@seeds(1, 10)
@pytest.mark.timeout(300)
def test_any_division_into_runs_gives_the_output_of_one_run(broker, seed, tmp_path):
    check_divided_jobs(300 + seed, tmp_path, lambda _, splits: TopicInput(broker, splits))


def test_each_run_reads_up_to_the_offsets_at_its_start(broker, tmp_path):
    def add_once(_):
        if later:
            topic.add(0, [later.pop()])

    topic, later, target = TopicInput(broker, 1, endless=False), [2], broker.create()
    job = flow.read(topic.source).write(
        kafka.sink(broker.servers, target, format=kafka.json({"n": "int64"}))
    )
    run = partial(flow.run, job, workers=2, store=tmp_path, available_now=True)
    topic.add(0, [1])
    assert run(on_progress=add_once).rows_read == len(broker.messages(target)) == 1
    broker.grow(topic.topic, 2)
    topic.add(1, [3])
    assert run().rows_read == 2
    assert run().workers == 0
    assert sorted(json.loads(sent.value())["n"] for sent in broker.messages(target)) == [1, 2, 3]


def test_a_recreated_topic_of_the_same_length_is_not_taken_for_read(broker, tmp_path):
    topic = TopicInput(broker, 1)
    job = flow.read(topic.source).write(flow.parquet(tmp_path / "out"))
    run = partial(flow.run, job, workers=1, store=tmp_path / "state", available_now=True)
    topic.add(0, [1])
    run()
    broker.delete(topic.topic)
    broker.create(name=topic.topic)
    topic.add(0, [2])
    with pytest.raises(JobError, match="was deleted and recreated"):
        run()


def test_a_finished_job_with_unread_messages_is_refused(broker, tmp_path):
    topic = TopicInput(broker, 2, endless=False)
    job = flow.read(topic.source).write(flow.parquet(tmp_path / "out"))
    run = partial(flow.run, job, workers=1, store=tmp_path / "state")
    topic.add(0, [1])
    run()
    assert run() is None
    topic.add(1, [2])
    with pytest.raises(InputError, match=f"{topic.topic!r} has unread input.*available_now=True"):
        run()
    assert output(tmp_path / "out")["n"].to_pylist() == [1]


@pytest.mark.parametrize("prefix", ["", "_laminar-commits-"])
def test_a_deleted_topic_is_refused_until_the_loss_is_accepted(broker, tmp_path, prefix):
    topic, target = TopicInput(broker, 1), broker.create()
    sink = kafka.sink(broker.servers, target, format=kafka.json({"n": "int64"}))
    job = flow.read(topic.source).write(sink)
    run = partial(flow.run, job, workers=1, store=tmp_path, available_now=True)
    topic.add(0, [1])
    run()
    run()
    broker.delete(prefix + target)
    broker.create(name=prefix + target, config={"cleanup.policy": "compact"} if prefix else {})
    topic.add(0, [2])
    with pytest.raises(OutputError, match="lacks rows") as raised:
        run()
    Path(str(raised.value).rpartition(" ")[2]).touch()
    run()
    numbers = [json.loads(sent.value())["n"] for sent in broker.messages(target)]
    assert numbers == ([1, 2] if prefix else [2])


def test_a_restored_or_missing_store_is_refused_until_duplicates_are_allowed(broker, tmp_path):
    topic, target, store = TopicInput(broker, 1), broker.create(), tmp_path / "state"
    sink = kafka.sink(broker.servers, target, format=kafka.json({"n": "int64"}))
    run = partial(
        flow.run, flow.read(topic.source).write(sink), workers=1, store=store, available_now=True
    )
    for number in (1, 2):
        topic.add(0, [number])
        run()
        shutil.copytree(store, tmp_path / f"backup-{number}")
    shutil.rmtree(store)
    with pytest.raises(OutputError, match="allow_duplicates"):
        run()
    shutil.copytree(tmp_path / "backup-1", store, dirs_exist_ok=True)
    with pytest.raises(OutputError, match="allow_duplicates"):
        run()
    run(allow_duplicates=True)
    assert sorted(json.loads(sent.value())["n"] for sent in broker.messages(target)) == [1, 2, 2]
