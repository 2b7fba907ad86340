"""Kafka to Kafka and Delta under faults, for ``SOAK_MINUTES`` (default 30).

The job is rescaled only during the first third. After that its supervisor and its oldest worker
survive every fault, so a leak has time to show.
"""

import itertools
import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from statistics import median

import psutil
import pyarrow.parquet as pq
import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from tests.interop.kafka.broker import MISSING, Broker, available, until

SECONDS = 60 * float(os.environ.get("SOAK_MINUTES", "30"))
pytestmark = [pytest.mark.interop, pytest.mark.nightly, pytest.mark.timeout(SECONDS + 900)]

ROWS_PER_TICK, TICK_S = 10, 0.1
KEYS_PER_PARTITION = 7
WORKERS_MAX, KAFKA_SINKS = 3, 2
GROWTH_MAX = {"memory MiB": 40, "descriptors": 12, "threads": 20, "store KiB": 512, "objects": 150}

JOB = """
import json, os, pathlib, sys
from laminar import flow
from laminar.flow import kafka

def publish(progress):
    status = {"pids": progress.pids, "checkpoint_at": progress.checkpoint_at}
    pathlib.Path("status.new").write_text(json.dumps(status))
    os.replace("status.new", "status")

servers, workers, endless = json.loads(sys.argv[1])
form = kafka.json({"key": "string", "n": "int64"})
rows = flow.read(kafka.source(servers, "in", format=form, group="soak", endless=endless))
totals = rows.key_by("key").aggregate(rows="count", total=("n", "sum"))
job = flow.combine(
    rows.write(kafka.sink(servers, "copy", format=form)),
    totals.write(kafka.sink(servers, "totals", format=kafka.json(), partitioner="murmur2")),
    rows.write(flow.delta("table", file_age_s=10)),
)
flow.run(job, workers=workers, on_progress=publish)
"""


class Soak:
    def __init__(self, broker, folder):
        self.broker, self.folder, self.partitions = broker, folder, 2
        self.sent, self.faults, self.samples = Counter(), Counter(), []
        self.stopping = threading.Event()
        broker.create(self.partitions, {"retention.ms": "300000", "segment.ms": "60000"}, "in")
        broker.create(3, name="copy")
        broker.create(3, name="totals")

    def produce(self):
        """Each key stays in one partition, and numbers its rows from 1."""
        producer = Producer({**self.broker.settings, "enable.idempotence": True})
        turns, known = itertools.count(), 0
        while not self.stopping.wait(TICK_S):
            if known < self.partitions:
                known = len(producer.list_topics("in").topics["in"].partitions)
            for turn in itertools.islice(turns, ROWS_PER_TICK):
                key = f"{turn % known}-{turn % KEYS_PER_PARTITION}"
                self.sent[key] += 1
                row = json.dumps({"key": key, "n": self.sent[key]})
                producer.produce("in", row, partition=turn % known)
            producer.poll(0)
        assert producer.flush(120) == 0

    def start(self, workers, *, endless=True):
        command = [sys.executable, "-c", JOB, json.dumps([self.broker.servers, workers, endless])]
        self.job = subprocess.Popen(command, cwd=self.folder, start_new_session=True)

    def kill(self):
        with suppress(ProcessLookupError):
            os.killpg(self.job.pid, signal.SIGKILL)
        self.job.wait()

    def status(self):
        assert self.job.poll() is None, "the job has exited"
        file = self.folder / "status"
        return json.loads(file.read_text()) if file.exists() else {"checkpoint_at": 0}

    def recover(self):
        """The second new checkpoint proves that the first was committed."""
        for _ in range(2):
            now = time.time()
            until(lambda now=now: self.status()["checkpoint_at"] > now, 240)

    def workers(self):
        processes = map(psutil.Process, self.status()["pids"])
        return sorted(processes, key=lambda it: (it.create_time(), it.pid))

    def rescale(self):
        self.kill()
        self.start((WORKERS_MAX, 1, 2)[self.faults["rescale"] % 3])

    def kill_worker(self):
        self.workers()[-1].kill()

    def restart_broker(self):
        self.broker.stop((signal.SIGKILL, signal.SIGTERM)[self.faults["restart_broker"] % 2])
        self.broker.start()

    def add_partition(self):
        self.broker.grow("in", self.partitions + 1)
        self.partitions += 1

    def trim(self):
        """Delete every message that the job has reported as checkpointed."""
        partitions = [TopicPartition("in", n) for n in range(self.partitions)]
        with Consumer({**self.broker.settings, "group.id": "soak"}) as monitor:
            done = until(lambda: [it for it in monitor.committed(partitions) if it.offset > 0])
            for it in done:
                self.broker.trim("in", it.partition, it.offset)

    def inject(self, faults, seconds):
        """Run whole rounds of ``faults`` for about ``seconds``, with a sample after each fault."""
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            for fault in faults:
                getattr(self, fault)()
                self.faults[fault] += 1
                self.recover()
                time.sleep(max(0, min(SECONDS / 90, end - time.monotonic())))
                self.sample()

    def sample(self):
        survivors, sizes = [psutil.Process(self.job.pid), self.workers()[0]], []
        for file in (self.folder / "state").rglob("*"):
            with suppress(FileNotFoundError):
                sizes.append(file.stat().st_size)
        self.samples.append(
            {
                "memory MiB": sum(it.memory_info().rss for it in survivors) >> 20,
                "descriptors": sum(it.num_fds() for it in survivors),
                "threads": sum(it.num_threads() for it in survivors),
                "store KiB": sum(sizes) >> 10,
                "objects": len(sizes),
            }
        )

    def run(self):
        faults = ["add_partition", "kill_worker", "trim", "restart_broker"]
        with ThreadPoolExecutor(1) as pool:
            producing = pool.submit(self.produce)
            try:
                self.start(2)
                self.recover()
                self.inject(["rescale", *faults], SECONDS / 3)
                self.kill()
                self.start(2)
                self.recover()
                self.samples.clear()
                self.inject(faults, SECONDS * 2 / 3)
                self.stopping.set()
                producing.result()
                self.kill()
                self.start(1, endless=False)
                assert self.job.wait(240) == 0
            finally:
                self.stopping.set()
                self.kill()

    def output(self, topic):
        return [json.loads(message.value()) for message in self.broker.messages(topic)]


def by_key(rows, column):
    found = defaultdict(list)
    for row in rows:
        found[row["key"]].append(row[column])
    return found


@pytest.mark.skipif(not available(), reason=MISSING)
def test_output_is_exact_and_ordered_and_resources_stay_flat(tmp_path):
    deltalake = pytest.importorskip("deltalake", reason="NOT TESTED: pip install deltalake")
    with Broker(tmp_path) as broker:
        soak = Soak(broker, tmp_path)
        soak.run()
        print(f"{soak.sent.total()} rows", soak.faults, *soak.samples, sep="\n")  # noqa: T201
        copy, totals = soak.output("copy"), soak.output("totals")
        assert broker.groups() == {"soak"}
        assert len(broker.transactional_ids()) <= WORKERS_MAX * KAFKA_SINKS

    expected = {key: list(range(1, count + 1)) for key, count in soak.sent.items()}
    assert by_key(copy, "n") == expected
    files = deltalake.DeltaTable(tmp_path / "table").file_uris()
    table = pq.read_table(files)
    assert by_key(table.sort_by("n").to_pylist(), "n") == expected
    counts = by_key(totals, "rows")
    assert {key: updates[-1] for key, updates in counts.items()} == soak.sent
    assert all(updates == sorted(set(updates)) for updates in counts.values())
    assert all(2 * row["total"] == row["rows"] * (row["rows"] + 1) for row in totals)

    half = len(soak.samples) // 2
    for name, growth_max in GROWTH_MAX.items():
        series = [sample[name] for sample in soak.samples]
        assert median(series[half:]) - median(series[:half]) <= growth_max, (name, series)
