"""A checkpoint that release 964ac68 wrote, with source positions and pending commits."""

import pytest

from laminar import flow
from laminar.errors import OutputError
from laminar.flow import kafka
from tests.compat.archives import unpack
from tests.compat.releases import release
from tests.interop.kafka.release_fixture import INPUT, create_input

pytestmark = pytest.mark.interop

COMMIT = """
import sys
from laminar.flow import kafka
kafka.sink(*sys.argv[1:3], waiting=sys.argv[3]).commit(sys.argv[4:])
"""


@pytest.fixture
def waiting(tmp_path):
    return unpack("964ac68", "kafka", tmp_path) / "waiting"


def test_the_job_continues_exactly_once_and_in_order(broker, tmp_path, waiting):
    create_input(broker)
    broker.grow(INPUT, 3)
    for partition in range(3):
        broker.send(INPUT, [20 + partition], partition)
    output = broker.create()
    source = kafka.source(broker.servers, INPUT, endless=False)
    job = flow.read(source).write(kafka.sink(broker.servers, output, waiting=waiting))
    assert flow.run(job, workers=2, store=tmp_path / "state").rows_read == 3
    found = [int(message.value()) for message in broker.messages(output)]
    assert (sorted(found[:20]), sorted(found[20:])) == (list(range(20)), [20, 21, 22])
    assert not list(waiting.glob("*.arrow"))


def test_a_commit_of_the_release_is_not_repeated(broker, waiting, caplog):
    output, file = broker.create(), min(waiting.glob("*.arrow"))
    rows = file.read_bytes()
    release("964ac68").run("-c", COMMIT, broker.servers, output, waiting, file.stem)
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
