"""Dead letters are counted, logged, and fit any topic without losing their origin."""

import json
import random
from base64 import b64decode

import pyarrow as pa
import pytest
from confluent_kafka import Message

from laminar import flow
from laminar.errors import OutputError
from laminar.flow import kafka
from laminar.flow.connectors.sources import dead_letter_rows
from laminar.flow.kafka import decoding
from laminar.flow.kafka.encoding import TopicLimits
from tests.flow.kafka.topics import pending_messages, produce
from tests.seeds import seeds

FORMAT = kafka.json({"at": pa.timestamp("us")})
VALID = b'{"at": null}'
SINKS = [
    {},
    {"headers": ["topic", "partition", "offset", "error"]},
    {"format": kafka.json()},
    {"format": kafka.json({"value": "string", "error": "string"})},
]


def dead_letters(decoder, values, keys=None):
    messages = [
        Message(topic="in", partition=3, offset=n, value=it, key=keys and keys[n])
        for n, it in enumerate(values)
    ]
    return dead_letter_rows(decoder.batch(messages))


@pytest.mark.slow
@seeds(12, 400)
def test_a_dead_letter_fits_the_topic_and_has_its_message_or_the_location(tmp_path, seed):
    rng, options = random.Random(seed), SINKS[seed % len(SINKS)]
    limit = rng.choice([600, 2000, 50_000])
    sizes = [0, 1, *(rng.randrange(limit * 2) for _ in range(6)), limit - 300, limit - 110]
    values = [b'{"at": "%s"}' % (rng.choice([b"x", b"\xff", b"\\n"]) * it) for it in sizes]
    keys = [None, b"", *(rng.choice([None, b"k", b"k" * limit]) for _ in sizes[2:])]
    letters = dead_letters(decoding.MessageDecoder(FORMAT, [], dead_letters=True), values, keys)
    limits = TopicLimits(limit, requires_key=rng.random() < 0.5)
    try:
        messages = pending_messages(tmp_path, letters, limits, **options).to_pylist()
    except OutputError as error:
        pytest.fail(str(error))
    for offset, (message, original) in enumerate(zip(messages, values, strict=True)):
        assert sum(len(it or b"") for it in message.values()) + 100 <= limit
        assert message["key"] is not None or not limits.requires_key
        value = message["value"]
        if "format" in options:
            text = json.loads(value)["value"]
            value = text.encode() if options["format"].schema else b64decode(text)
        if offset == 0 or value == original:
            assert value == original
            assert keys[offset] in (message["key"], None)
        else:
            assert json.loads(value) == {"topic": "in", "partition": 3, "offset": offset}


def test_the_first_dead_letter_is_logged_with_its_reason_and_later_ones_rarely(caplog, monkeypatch):
    decoder = decoding.MessageDecoder(FORMAT, [], dead_letters=True)
    for now in (0, 1, 29, 31, 32):
        with monkeypatch.context() as patch:
            patch.setattr("time.monotonic", lambda now=now: now)
            dead_letters(decoder, [VALID, b'{"at": "soon%s"}' % (b"n" * 10**5), b"[]"])
    assert [it.rpartition(" ")[2] for it in caplog.messages] == ["2", "8"]
    assert "offset 1 in partition 3 of topic 'in': field 'at'" in caplog.messages[0]
    assert "soon" in caplog.messages[0]
    assert len(caplog.messages[0]) < 1000


@pytest.mark.slow
def test_a_job_counts_and_reports_its_dead_letters(servers, tmp_path):
    produce(servers, "in", [VALID, b"x", VALID, b'{"at": 1}', b"[]"])
    dead, events = flow.parquet(tmp_path / "dead"), []
    settings = {"fetch.wait.max.ms": 10}
    source = kafka.source(
        servers, "in", endless=False, format=FORMAT, dead_letters=dead, settings=settings
    )
    job = flow.read(source).write(flow.parquet(tmp_path / "out"))
    progress = flow.run(job, workers=1, store=tmp_path / "state", on_event=events.append)
    assert "cannot decode offset 1 in partition 0 of topic 'in': invalid JSON" in events[0]
    assert "3 dead letters" in events[-1]
    assert (progress.rows_read, progress.dead_letters) == (5, 3)
