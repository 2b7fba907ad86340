"""The manual's recipe for Debezium's changes. Invariant: the copy equals the source table."""

import json
import random
import shutil
import sqlite3
from contextlib import closing
from datetime import UTC, date, datetime, time
from decimal import Decimal
from pathlib import Path

import pyarrow as pa
import pytest
from confluent_kafka import Producer

from laminar.errors import JobError
from laminar.flow import kafka
from tests.flow.kafka.model import decode
from tests.flow.staging.targets import run
from tests.page_examples import examples
from tests.seeds import seeds

PAGE = Path(__file__).parents[3] / "docs/guides/current-tables.md"


class Connector:
    """Sends events as Debezium does, and runs the recipe."""

    def __init__(self, servers, folder, *, has_envelope=False):
        self._servers, self._folder, self._has_envelope = servers, folder, has_envelope
        self._producer = Producer({"bootstrap.servers": servers})

    def send(self, op, key=None, email=None, lsn=None):
        """Without ``op``, a tombstone."""
        row = None if key is None else {"id": key, "email": email}
        before, after = (row, None) if op == "d" else (None, row)
        event = {"before": before, "after": after, "source": {"lsn": lsn, "db": "shop"}, "op": op}
        encoded_key = None if key is None else self._encoded({"id": key})
        self._producer.produce("shop.public.customers", op and self._encoded(event), encoded_key)

    def _encoded(self, value):
        wrapped = {"schema": {"type": "struct"}, "payload": value}
        return json.dumps(wrapped if self._has_envelope else value)

    def copy(self, start="earliest"):
        assert self._producer.flush(30) == 0
        (code,) = (code for _, code, _ in examples(PAGE) if "shop.public.customers" in code)
        code = code.replace("metadata=", f"start={start!r}, metadata=")
        exec(code.replace("localhost:9092", self._servers), script := {"__name__": "__main__"})
        run(script["job"], self._folder, workers=2, available_now=True)
        with closing(sqlite3.connect("copy.db")) as database:
            return dict(database.execute("SELECT * FROM customers"))


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.slow
@seeds(2, 20)
def test_the_recipe_copies_a_table(servers, tmp_path, seed):
    rng, connector = random.Random(seed), Connector(servers, tmp_path, has_envelope=seed % 2)
    table = {key: f"{key}@snapshot" for key in range(10)}
    for key, email in table.items():
        connector.send("r", key, email, 1000)
    for first_lsn in (950, 1050):  # the first changes overlap the snapshot
        events = []
        for lsn in range(first_lsn, first_lsn + 40):
            key, action = rng.randrange(15), rng.choice(["write", "write", "delete", "snapshot"])
            if key not in table or action == "write":
                op, table[key] = "u" if key in table else "c", rng.choice([f"{key}@{lsn}", None])
                events.append((op, key, table[key], lsn))
            elif action == "snapshot":
                events.append(("r", key, table[key], None))
            else:
                del table[key]
                deletion, tombstone = ("d", key, None, lsn), (None, key)
                # Tombstones may be switched off, and compaction leaves only them.
                events += rng.choice([[deletion, tombstone], [deletion], [tombstone]])
        for event in [*events, *events[rng.randrange(len(events)) :]]:  # repeated after a crash
            connector.send(*event)
        assert connector.copy() == table


@pytest.mark.slow
@pytest.mark.parametrize(
    ("event", "reason"),
    [(["t"], "truncated"), (["u", 1, "__debezium_unavailable_value"], "REPLICA IDENTITY FULL")],
)
def test_a_change_that_cannot_be_applied_fails_the_job(servers, tmp_path, event, reason):
    connector = Connector(servers, tmp_path)
    connector.send(*event)
    with pytest.raises(JobError, match=reason):
        connector.copy()


@pytest.mark.slow
def test_an_emptied_copy_continues_with_a_new_store_after_a_truncation(servers, tmp_path):
    connector = Connector(servers, tmp_path)
    connector.send("c", 1, "ada@a")
    connector.copy()
    connector.send("t")
    with pytest.raises(JobError, match="truncated"):
        connector.copy()
    with closing(sqlite3.connect("copy.db")) as database, database:
        database.execute("DELETE FROM customers")
    shutil.rmtree(tmp_path / "state")
    connector.copy(start="latest")  # the mock cluster cannot look up a time
    connector.send("c", 2, "bo@a")
    assert connector.copy(start="latest") == {2: "bo@a"}


def test_the_values_of_the_recommended_settings_are_read():
    value = b'{"price": "12.50", "at": 1000001, "of": 2, "on": 3, "tz": "1970-01-01T00:00:04Z"}'
    kept = {"price": pa.decimal128(9, 2), "tz": pa.timestamp("us", "UTC")}
    rows, _ = decode(kafka.json({**kept, "at": "int64", "of": "int64", "on": "int32"}), [value])
    result = pa.schema({**kept, "at": "timestamp[us]", "of": "time64[us]", "on": "date32"})
    assert pa.RecordBatch.from_pylist(rows, result).to_pylist() == [
        {
            "price": Decimal("12.50"),
            "tz": datetime.fromtimestamp(4, UTC),
            "at": datetime.fromisoformat("1970-01-01T00:00:01.000001"),
            "of": time(microsecond=2),
            "on": date(1970, 1, 4),
        }
    ]
