"""A real single-node Kafka broker (KRaft) on loopback, run from Maven's jars.

``python -m tests.interop.kafka.broker`` prints its address and runs until it is interrupted.
"""

import fcntl
import hashlib
import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
import uuid
from contextlib import ExitStack, suppress
from pathlib import Path

POM = Path(__file__).with_name("pom.xml")
COPY_JARS = "org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies"
MISSING = "NOT TESTED WITH Kafka: apt-get install default-jre-headless maven"
CHEAP_JVM = ("-Xmx384m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData")
TIMEOUT_S = 120


def available():
    return bool(shutil.which("java") and shutil.which("mvn"))


def classpath():
    """Download the jars once for each version of the POM."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "laminar"
    jars = cache / f"kafka-{hashlib.sha256(POM.read_bytes()).hexdigest()[:12]}"
    cache.mkdir(parents=True, exist_ok=True)
    with open(cache / "kafka.lock", "w") as lock, tempfile.TemporaryDirectory(dir=cache) as build:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not jars.exists():
            shutil.copy(POM, build)
            command = ["mvn", "-B", "-q", COPY_JARS, "-DoutputDirectory=jars"]
            subprocess.run(command, cwd=build, check=True, stdout=2)
            Path(build, "jars").rename(jars)
    return f"{jars}/*"


def until(condition, timeout_s=TIMEOUT_S):
    """Poll another process until ``condition`` returns a true value, and return it."""
    deadline = time.monotonic() + timeout_s
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"{condition} was still false after {timeout_s} s")
        time.sleep(0.1)
    return result


class Broker:
    """A context manager. The address and the data survive :meth:`stop` and :meth:`start`."""

    def __init__(self, folder, jvm=CHEAP_JVM):
        self._folder = Path(folder)
        self._java = ["java", *jvm, "-cp", classpath()]
        self._properties = self._folder / "server.properties"
        self._resources = ExitStack()

    def __enter__(self):
        self.servers, controller = self._reserve(), self._reserve()
        settings = {
            "node.id": 1,
            "process.roles": "broker,controller",
            "listeners": f"PLAINTEXT://{self.servers},CONTROLLER://{controller}",
            "advertised.listeners": f"PLAINTEXT://{self.servers}",
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.voters": f"1@{controller}",
            "broker.heartbeat.interval.ms": 500,
            "group.initial.rebalance.delay.ms": 0,
            "log.dirs": self._folder / "data",
            "log.cleaner.dedupe.buffer.size": 4 << 20,
            "log.retention.check.interval.ms": 5000,
            "offsets.topic.num.partitions": 1,
            "offsets.topic.replication.factor": 1,
            "transaction.state.log.num.partitions": 1,
            "transaction.state.log.replication.factor": 1,
            "transaction.state.log.min.isr": 1,
        }
        self._properties.write_text("".join(f"{key}={it}\n" for key, it in settings.items()))
        storage = ["kafka.tools.StorageTool", "format", "-t", uuid.uuid4().hex[:21] + "A", "-c"]
        self.java(*storage, self._properties)
        self.start()
        return self

    def __exit__(self, *_):
        self.stop(signal.SIGKILL)
        self._resources.close()

    def java(self, *arguments):
        """Run a program with Kafka's jars and return its output."""
        return subprocess.run([*self._java, *arguments], check=True, capture_output=True).stdout

    def _reserve(self):
        """Bind a port without listening, so that no other test gets it during a restart."""
        holder = self._resources.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{holder.getsockname()[1]}"

    def start(self):
        from confluent_kafka.admin import AdminClient

        with open(self._folder / "broker.log", "ab") as log:
            command = [*self._java, "kafka.Kafka", self._properties]
            self._process = subprocess.Popen(command, stdout=log, stderr=log)
        try:
            self.admin = AdminClient(self.settings)
            until(self._ready)
        except BaseException:
            self.stop(signal.SIGKILL)
            raise

    def stop(self, how=signal.SIGTERM):
        self._process.send_signal(how)
        self._process.wait()

    def _ready(self):
        from confluent_kafka import KafkaException

        if self._process.poll() is not None:
            raise RuntimeError(f"Kafka exited: {(self._folder / 'broker.log').read_text()}")
        try:
            return self.admin.list_topics(timeout=1).brokers
        except KafkaException:
            return False

    @property
    def settings(self):
        return {"bootstrap.servers": self.servers, "log_level": 0, "reconnect.backoff.max.ms": 500}

    def create(self, partitions=1, config=None, name=None):
        """Create a topic and return its name."""
        from confluent_kafka.admin import NewTopic

        name = name or f"topic-{uuid.uuid4().hex[:12]}"
        self.admin.create_topics([NewTopic(name, partitions, config=config or {})])[name].result()
        until(lambda: self._partitions(name) == partitions)
        return name

    def grow(self, topic, partitions):
        from confluent_kafka.admin import NewPartitions

        self.admin.create_partitions([NewPartitions(topic, partitions)])[topic].result()
        until(lambda: self._partitions(topic) == partitions)

    def delete(self, topic):
        self.admin.delete_topics([topic])[topic].result()
        until(lambda: not self._partitions(topic))

    def trim(self, topic, partition, offset):
        """Delete the messages before ``offset``, as retention does."""
        from confluent_kafka import TopicPartition

        (done,) = self.admin.delete_records([TopicPartition(topic, partition, offset)]).values()
        done.result()

    def _partitions(self, topic):
        found = self.admin.list_topics(timeout=TIMEOUT_S).topics.get(topic)
        return found and len(found.partitions)

    def send(self, topic, values, partition=0, **fields):
        from confluent_kafka import Producer

        # One request at a time keeps the order when a new partition rejects the first.
        producer = Producer({**self.settings, "max.in.flight": 1})
        for value in values:
            data = str(value) if isinstance(value, int) else value
            producer.produce(topic, data, partition=partition, **fields)
        assert producer.flush(TIMEOUT_S) == 0

    def messages(self, topic):
        """All committed messages, once the transactions that are open now have ended."""
        from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition

        settings = {**self.settings, "group.id": "tests", "enable.auto.commit": False}
        parts = [TopicPartition(topic, n, OFFSET_BEGINNING) for n in range(self._partitions(topic))]
        with Consumer({**settings, "isolation.level": "read_uncommitted"}) as probe:
            ends = {it.partition: probe.get_watermark_offsets(it, TIMEOUT_S)[1] for it in parts}
        found = []
        with Consumer({**settings, "enable.partition.eof": True, "fetch.wait.max.ms": 10}) as one:
            one.assign(parts)
            while ends:
                message = one.poll(TIMEOUT_S)
                if message.error() is None:
                    found.append(message)
                elif message.offset() >= ends.get(message.partition(), 0):
                    ends.pop(message.partition(), None)
        return found

    def groups(self):
        return {group.group_id for group in self.admin.list_consumer_groups().result().valid}

    def transactional_ids(self):
        # A key of the coordinator's log is a version, a length (two bytes each) and the id.
        return {message.key()[4:].decode() for message in self.messages("__transaction_state")}


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt), tempfile.TemporaryDirectory() as data, Broker(data) as broker:
        print(broker.servers, flush=True)  # noqa: T201
        signal.pause()
