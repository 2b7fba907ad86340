"""Invariant: a tombstone is skipped or deletes its key as told, or else fails the job."""

import json
import random
import sqlite3
from contextlib import closing
from functools import partial

import pyarrow as pa
import pytest
from confluent_kafka import Message, Producer

from laminar import flow
from laminar.errors import InputError, JobError
from laminar.flow import kafka
from laminar.flow.connectors.sources import dead_letter_rows, decoded_rows
from tests.flow.interrupting import output
from tests.flow.kafka.topics import consume, produce
from tests.seeds import seeds

FORMAT = kafka.json(pa.schema([pa.field("n", pa.int64(), nullable=False)]))
FAST = {"fetch.wait.max.ms": 10}


@seeds(20, 400)
def test_each_message_is_a_row_a_tombstone_or_a_dead_letter(seed):
    def decoded(**options):
        dead = flow.parquet("dead")
        decoder = kafka.source(
            "127.0.0.1:1", "t", format=FORMAT, metadata=["key"], dead_letters=dead, **options
        ).decoder()
        batch = decoder.without_skipped(decoder.batch(messages))
        assert batch.schema == decoder.empty.schema
        letters = dead_letter_rows(batch)["offset"].to_pylist()
        assert letters == [n for n, kind in enumerate(kinds) if kind == "bad"]
        return [tuple(row.values()) for row in decoded_rows(batch).to_pylist()]

    rng = random.Random(seed)
    kinds = rng.choices(["row", "tombstone", "bad"][: rng.randint(2, 3)], k=rng.randint(0, 12))
    kinds.insert(rng.randint(0, len(kinds)), "tombstone")
    messages, changes = [], []
    for n, kind in enumerate(kinds):
        key, bad = b"%d" % n, rng.choice([b"", b"{}", b"null"])
        value = {"row": b'{"n": %d}' % n, "tombstone": None, "bad": bad}[kind]
        messages.append(Message(topic="t", partition=0, offset=n, key=key, value=value))
        if kind != "bad":
            changes.append((None, key, True) if value is None else (n, key, False))

    assert decoded(deleted="gone") == changes
    assert decoded(skip_tombstones=True) == [(n, key) for n, key, gone in changes if not gone]
    with pytest.raises(InputError, match=f"offset {kinds.index('tombstone')} .* is a tombstone"):
        decoded()


@pytest.mark.slow
def test_a_job_continues_after_a_tombstone_once_it_skips_them(servers, tmp_path):
    def run(**options):
        source = kafka.source(servers, "t", format=FORMAT, settings=FAST, **options)
        job = flow.read(source).write(flow.parquet(tmp_path / "out"))
        return flow.run(job, workers=1, store=tmp_path / "state", available_now=True)

    produce(servers, "t", [b'{"n": 1}'])
    run()
    produce(servers, "t", [None, b'{"n": 2}', None])
    with pytest.raises(JobError, match=r"offset 1 .* skip_tombstones=True .* deleted="):
        run()
    run(skip_tombstones=True)
    assert sorted(output(tmp_path / "out")["n"].to_pylist()) == [1, 2]
    assert run().workers == 0  # the position is beyond the last tombstone


@pytest.mark.slow
@seeds(1, 20)
def test_tombstones_delete_from_a_table_and_from_a_topic(servers, tmp_path, seed):
    source = kafka.source(
        servers, "t", format=FORMAT, metadata=["key"], deleted="gone", settings=FAST
    )
    rows = flow.read(source)
    job = flow.combine(
        rows.write(flow.database(tmp_path / "copy.db", "t", key="key", deleted="gone")),
        rows.write(kafka.sink(servers, "copy", format=FORMAT, deleted="gone")),
    )
    run = partial(flow.run, job, workers=1, store=tmp_path / "state", available_now=True)
    rng, producer, sent = random.Random(seed), Producer({"bootstrap.servers": servers}), []
    for _ in range(2):
        for n in range(30):
            sent.append((b"%d" % rng.randrange(12), rng.choice([n, None])))
            key, value = sent[-1]
            producer.produce("t", None if value is None else json.dumps({"n": n}), key)
        assert producer.flush(20) == 0
        run()

    with closing(sqlite3.connect(tmp_path / "copy.db")) as database:
        table = dict(database.execute("SELECT key, n FROM t"))
    assert table == {key: n for key, n in dict(sent).items() if n is not None}
    messages = consume(servers, "copy", len(sent))
    copied = [(it.key(), it.value() and json.loads(it.value())["n"]) for it in messages]
    assert sorted(copied, key=lambda it: it[0]) == sorted(sent, key=lambda it: it[0])
