"""A checkpoint that a release wrote, with source positions and pending commits."""

import json

import pytest

from laminar import flow
from laminar.errors import OutputError
from laminar.flow import kafka
from tests.compat.archives import unpack
from tests.compat.releases import CHECKPOINTING_RELEASES, release
from tests.interop.kafka.release_fixture import create_input

pytestmark = pytest.mark.interop

COMMIT = """
import json, sys
from laminar.flow import kafka
sink = kafka.sink(*sys.argv[1:3], waiting=sys.argv[3])
sink.planned(resuming=True).commit(json.loads(sys.argv[4]))
"""


@pytest.mark.parametrize("commit", CHECKPOINTING_RELEASES)
def test_the_job_continues_exactly_once_and_in_order(broker, commit, tmp_path):
    topic, ids = create_input(broker, commit)
    waiting = unpack(commit, "kafka", tmp_path, ids) / "waiting"
    broker.grow(topic, 3)
    for partition in range(3):
        broker.send(topic, [20 + partition], partition)
    output = broker.create()
    source = kafka.source(broker.servers, topic, endless=False)
    job = flow.read(source).write(kafka.sink(broker.servers, output, waiting=waiting))
    assert flow.run(job, workers=2, store=tmp_path / "state").rows_read == 3
    found = [int(message.value()) for message in broker.messages(output)]
    assert (sorted(found[:20]), sorted(found[20:])) == (list(range(20)), [20, 21, 22])
    assert not list(waiting.glob("*.arrow"))


@pytest.mark.parametrize("commit", CHECKPOINTING_RELEASES[1:])
def test_a_commit_of_a_release_is_not_repeated(broker, commit, tmp_path):
    waiting = unpack(commit, "kafka", tmp_path, ["unused"]) / "waiting"
    record = json.loads(max(tmp_path.glob("state/job/log/*")).read_bytes().partition(b"\n")[2])
    (prepared,) = record["transactions"].values()
    output, files = broker.create(), {file: file.read_bytes() for file in waiting.glob("*.arrow")}
    release(commit).run("-c", COMMIT, broker.servers, output, waiting, json.dumps(prepared))
    for file, rows in files.items():  # as after a crash between the commit and the cleanup
        file.write_bytes(rows)
    kafka.sink(broker.servers, output, waiting=waiting).planned(resuming=True).commit(prepared)
    assert sorted(int(message.value()) for message in broker.messages(output)) == list(range(20))


def test_a_commit_of_964ac68_is_not_repeated(broker, tmp_path, caplog):
    waiting = unpack("964ac68", "kafka", tmp_path) / "waiting"
    output, file = broker.create(), min(waiting.glob("*.arrow"))
    rows = file.read_bytes()
    release("964ac68").run("-c", COMMIT, broker.servers, output, waiting, json.dumps([file.stem]))
    file.write_bytes(rows)  # as after a crash between the commit and the cleanup
    with pytest.raises(OutputError, match="same waiting="):
        kafka.sink(broker.servers, output).commit([file.stem])
    sink = kafka.sink(broker.servers, output, waiting=waiting).planned(resuming=True)
    sink.commit([file.stem])
    (expired,) = broker.admin.delete_consumer_groups([f"{waiting}-{file.stem}"]).values()
    expired.result()
    sink.commit([file.stem])
    assert "commit record has expired" in caplog.text
    assert len(broker.messages(output)) == 10
