"""Records a release's Kafka job: ``python -m tests.interop.kafka.release_fixture COMMIT``.

The job copies 20 messages from two partitions. It is killed when a checkpoint with all of them is
decided and none of them is committed.
"""

import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from confluent_kafka import TopicCollection

from tests.compat.archives import pack
from tests.compat.releases import release
from tests.interop.kafka.broker import Broker

JOB = """
import os, sys, threading
from pathlib import Path
from laminar import flow
from laminar.flow import kafka

class Stalled(kafka.TopicSink):
    def commit(self, prepared):
        threading.Event().wait()

def crash(progress):
    if progress.rows_written == 20:
        decided = "".join(path.read_text() for path in Path("state/job/log").iterdir())
        files = [path.stem.partition("+")[0] for path in Path("waiting").glob("*.arrow")]
        if len(files) == 2 and all(name in decided for name in files):
            os._exit(0)

sink = Stalled(sys.argv[1], "release-output", os.path.abspath("waiting"), {})
job = flow.read(kafka.source(*sys.argv[1:])).write(sink)
# No checkpoint follows a stalled commit, so the first one must be late enough for all messages.
flow.run(job, workers=2, checkpoint_every_s=30, on_progress=crash)
"""


def create_input(broker, commit):
    """Returns the name of the topic, and the ids that the release's checkpoints have for it."""
    topic = broker.create(2, name="release-input" if commit == "964ac68" else f"input-{commit}")
    for partition in range(2):
        broker.send(topic, range(partition, 20, 2), partition)
    description = broker.admin.describe_topics(TopicCollection([topic]))[topic].result()
    return topic, [] if commit == "964ac68" else [str(description.topic_id)]


if __name__ == "__main__":
    with TemporaryDirectory() as data, TemporaryDirectory() as folder, Broker(data) as running:
        topic, ids = create_input(running, sys.argv[1])
        release(sys.argv[1]).run("-c", JOB, running.servers, topic, cwd=folder)
        pack(sys.argv[1], "kafka", Path(folder), ids)
