"""Records a release's Kafka job: ``python -m tests.interop.kafka.release_fixture COMMIT``.

The job copies 20 messages from two partitions. It is killed when a checkpoint with all of them is
decided and none of them is committed.
"""

import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.compat.archives import pack
from tests.compat.releases import release
from tests.interop.kafka.broker import Broker

INPUT = "release-input"
JOB = f"""
import os, sys, threading
from laminar import flow
from laminar.flow import kafka

class Stalled(kafka.TopicSink):
    def commit(self, prepared):
        threading.Event().wait()

seen = []
def crash(progress):
    if progress.rows_written == 20:
        seen.append(progress.checkpoint)
        if progress.checkpoint > seen[0] + 2:
            os._exit(0)

sink = Stalled(sys.argv[1], "release-output", os.path.abspath("waiting"), {{}})
flow.run(flow.read(kafka.source(sys.argv[1], "{INPUT}")).write(sink), workers=2, on_progress=crash)
"""


def create_input(broker):
    broker.create(2, name=INPUT)
    for partition in range(2):
        broker.send(INPUT, range(partition, 20, 2), partition)


if __name__ == "__main__":
    with TemporaryDirectory() as data, TemporaryDirectory() as folder, Broker(data) as running:
        create_input(running)
        release(sys.argv[1]).run("-c", JOB, running.servers, cwd=folder)
        pack(sys.argv[1], "kafka", Path(folder))
