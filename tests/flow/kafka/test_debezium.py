"""The manual's recipe for Debezium's changes."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from confluent_kafka import Producer

from tests.flow.staging.targets import run
from tests.page_examples import examples

PAGE = Path(__file__).parents[3] / "docs/guides/current-tables.md"
EVENTS = [
    # The operation, the key, the new email and the log position.
    ("r", 1, "ada@a", 10),
    ("r", 2, "bo@a", 10),
    ("c", 3, None, 11),
    ("u", 1, "ada@b", 12),
    ("d", 2, None, 13),
    ("u", 1, "ada@c", 14),
    ("u", 1, "ada@b", 12),  # the connector has restarted, and repeats a change
]


@pytest.mark.slow
def test_the_recipe_copies_a_table(servers, tmp_path, monkeypatch):
    producer, topic = Producer({"bootstrap.servers": servers}), "shop.public.customers"
    for op, key, email, lsn in EVENTS:
        row = {"id": key, "email": email}
        before, after = (row, None) if op == "d" else (None, row)
        event = {"before": before, "after": after, "source": {"lsn": lsn, "db": "shop"}, "op": op}
        for value in [json.dumps(event), None] if op == "d" else [json.dumps(event)]:
            producer.produce(topic, value, json.dumps({"id": key}))
    assert producer.flush(30) == 0
    (code,) = (code for _, code, _ in examples(PAGE) if "kafka.source" in code)
    monkeypatch.chdir(tmp_path)
    exec(code.replace("localhost:9092", servers), script := {"__name__": "__main__"})

    run(script["job"], tmp_path, workers=2, available_now=True)

    with closing(sqlite3.connect(tmp_path / "copy.db")) as database:
        rows = database.execute("SELECT * FROM customers ORDER BY id").fetchall()
    assert rows == [(1, "ada@c", 14), (3, None, 11)]
