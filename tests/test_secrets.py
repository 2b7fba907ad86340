"""A secret in any option reaches nothing that Laminar prints, logs, raises, shows or stores.

Whole jobs on a bucket are in ``tests/support/test_redaction.py``. The settings of Kafka and the
URLs of PostgreSQL also have tests beside their connectors.
"""

import dataclasses
import inspect
import logging
import os
import re
import traceback
from base64 import b64encode
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

import laminar
from laminar import flow
from laminar.cli.main import main
from laminar.errors import ConfigError, InputError, LaminarError
from laminar.flow import kafka
from laminar.storage.cloud import retries
from tests.storage import moto_server
from tests.support.test_redaction import (
    LAKE,
    MARK,
    ROWS,
    SECRET,
    assert_no_secret,
    search,
    server,
    service,
)

__all__ = ["search", "server", "service"]

HOST = "127.0.0.1:1"
CONNECTION_STRINGS = [
    f"Host={HOST};Username=app;Password={MARK};Database=shop",
    f"Driver={{PostgreSQL}};Server={HOST};Uid=app;Pwd={MARK}",
    f"AccountName=a;AccountKey={MARK}/+==;BlobEndpoint=http://{HOST}",
    f"Data Source=shop.db;Password={MARK}",
    f"host=127.0.0.1 port=1 password='{MARK} {MARK}'",
    f"etl-user:{MARK}/{MARK}@{HOST}/shop",
    f"app.user:{MARK}@tcp({HOST})/shop?tls=true",
    f"//app:{MARK}@{HOST}/shop",
    f"jdbc:postgresql://{HOST}/shop?user=app&password={MARK}",
    f"sqlserver://{HOST};user=app;password={MARK}",
    f"mysql://app:{MARK} {MARK}@{HOST}/shop",
    f"mysql://{HOST}/shop?pwd={MARK}",
    f"https://{MARK}@{HOST}/shop",
    f"shop.db?_pragma_key={MARK}",
    f" {LAKE}/x",
    f"s3//key:{MARK}@lake/x",
    f"s3:/key:{MARK}@lake/x",
    f"./s3:/key:{MARK}@lake/x",
    f"-----BEGIN PRIVATE KEY-----\n{MARK}\n-----END PRIVATE KEY-----",
]
URIS = [
    f"{LAKE}/x",
    f"s3://lake/x?region=us-east-1&X-Amz-Signature={SECRET}",
    f"gs://key:{SECRET}@lake/x?endpoint_override={HOST}&scheme=http",
    f"abfss://raw:{SECRET}@shop.dfs.core.windows.net/x",
    f"az://raw/x?sv=1&sig={SECRET}",
    f"https://user:{SECRET}@{HOST}/x",
]
SOURCE = flow.batches(iter)


def shuffle(data="in.csv", **options):
    return laminar.run_shuffle(data, by="id", dry_run=True, **{"out": "out"} | options)


def run(source=SOURCE, sink=None, **options):
    job = flow.read(source).write(sink or flow.parquet("out"))
    return flow.run(job, workers=1, available_now=True, **options)


def command(*words):
    with suppress(SystemExit):
        main(words)


DESCRIPTIONS = {
    "inputs": [flow.files, lambda text: flow.files(["in.csv", text])],
    "path": [flow.folder, flow.parquet, flow.delta, lambda text: flow.delta(text, key="id")],
    "url": [
        lambda text: flow.database(text, "t"),
        lambda _: flow.database(f"postgresql://app:{MARK}%b4@{HOST}/shop", "t"),
    ],
    "seeds": [lambda _: laminar.NodeConfig("a", seeds=(f"user:{MARK}@{HOST}",))],
    "rejected": [
        lambda text: flow.database("shop.db", "t", rejected=text),
        lambda text: flow.delta("out", key="id", rejected=text),
    ],
    "bad_rows": [
        lambda text: flow.files("in.csv", bad_rows=text),
        lambda text: flow.folder("in", bad_rows=text),
    ],
    "function": [
        lambda _: flow.for_each_batch(partial(print, LAKE)),
        lambda _: flow.batches(partial(print, LAKE)),
        lambda _: flow.for_each_batch(partial(print, password=MARK)),
        lambda _: flow.read(SOURCE).map(partial(print, MARK)).write(flow.parquet("out")),
    ],
    "waiting": [lambda text: kafka.sink(HOST, "t", waiting=text)],
    "settings": [
        lambda text: kafka.source(HOST, "t", settings={"sasl.password": text}),
        lambda text: kafka.sink(HOST, "t", settings={"sasl.password": text}),
    ],
    "registry": [lambda text: kafka.avro(text, {"id": "int64"})],
    "servers": [
        lambda _: kafka.source(f"user:{SECRET}@{HOST}", "t"),
        lambda _: kafka.sink(f"SASL_SSL://user:{SECRET}@{HOST}", "t"),
    ],
    "endpoints": [
        lambda _: laminar.EtcdConfig((f"user:{SECRET}@{HOST}",)),
        lambda _: laminar.NodeConfig("a", etcd=laminar.EtcdConfig((f"http://u:{SECRET}@{HOST}",))),
    ],
    "password": [lambda text: laminar.EtcdConfig((f"http://{HOST}",), username="u", password=text)],
    "password_file": [
        lambda text: laminar.EtcdConfig((f"http://{HOST}",), username="u", password_file=text)
    ],
    "key": [lambda text: laminar.TlsConfig("a.pem", text, "ca.pem")],
    "keys": [
        lambda _: laminar.ShuffleConfig(keys=(MARK.encode() * 2,)),
        lambda _: laminar.ShuffleConfig(keys=(MARK.encode(),)),
        lambda _: laminar.ShuffleConfig(keys=(MARK * 2,)),
        lambda _: laminar.Keyring([MARK.encode() * 2]),
    ],
    "keys_file": [lambda text: laminar.NodeConfig("a", keys_file=text)],
    "state_file": [lambda text: laminar.NodeConfig("a", state_file=text)],
    "replica_folder": [lambda text: laminar.NodeConfig("a", voters=("a",), replica_folder=text)],
    "token_file": [lambda text: laminar.AdminConfig(token_file=text)],
}
"""Calls that contact nothing, by the option that gets the text."""

CALLS = {
    "data": [shuffle, lambda text: command("shuffle", "--by=id", "--out=out", "--", text)],
    "inputs": [
        lambda text: laminar.sql("select * from t", {"t": text}, explain=True),
        lambda text: laminar.map_partitions(len, {"t": text}, by="id", out="out"),
        lambda text: laminar.Context({"t": text}).sql("select * from t", explain=True),
        lambda text: command("sql", "select * from t", f"--input=t={text}"),
    ],
    "out": [
        lambda text: shuffle(out=text),
        lambda text: laminar.sql("select 1", out=text),
        lambda text: laminar.map_batches(len, "in.csv", out=text),
        lambda text: command("shuffle", "in.csv", "--by=id", f"--out={text}"),
    ],
    "table": [
        lambda text: shuffle(table=text),
        lambda text: shuffle(table=f"delta:{text}"),
        lambda text: shuffle(table=f"iceberg:{text}"),
        lambda text: run(sink=flow.iceberg(text)),
    ],
    "bad_rows": [lambda text: shuffle(bad_rows=text)],
    "report": [lambda text: laminar.sql("select * from none", report=text)],
    "staging": [lambda text: laminar.Context(staging=text)],
    "spill_dir": [lambda text: shuffle(spill_dir=text), lambda text: laminar.BufferPool(0, text)],
    "shuffle_store": [lambda text: laminar.Context(shuffle_store=text)],
    "store": [
        lambda text: run(store=text),
        lambda text: laminar.write_shuffle("s", ROWS, store=text),
        lambda text: command("checkpoints", "list", "--", text),
    ],
    "where": [laminar.open_store],
    "scheduler": [
        lambda _: laminar.sql("select 1", on="dask", scheduler=f"tcp://user:{SECRET}@{HOST}"),
        lambda _: run(on="ray", scheduler=f"ray://{HOST}?token={SECRET}"),
    ],
}
"""Calls that use the text at once. None of them gets a URI that it could reach."""


def shown(call, text):
    """All that a notebook or a log shows of the call's result, or of its error."""
    try:
        made = call(text)
    except LaminarError as error:
        return f"{error!r} {''.join(traceback.format_exception(error))}"
    parts = [made]
    if hasattr(made, "kind") and dataclasses.is_dataclass(made):
        is_sink = not hasattr(made, "read")
        stream = flow.read(SOURCE if is_sink else made)
        parts += [stream, stream.key_by("id"), stream.write(made if is_sink else flow.parquet("o"))]
    return " ".join(f"{part} {part!r}" for part in parts)


@pytest.fixture
def search_all(search, caplog, monkeypatch, tmp_path):
    caplog.set_level(logging.DEBUG, "laminar")
    monkeypatch.setattr(retries, "FIRST_PATIENCE_S", 0.0)
    Path("in.csv").write_text("id\n1\n")
    yield
    search()
    assert_no_secret("a name", ascii(list(tmp_path.rglob("*"))))


@pytest.mark.slow
@moto_server.missing
@pytest.mark.parametrize("option", DESCRIPTIONS)
def test_a_description_shows_no_secret(option, search_all):
    for call in DESCRIPTIONS[option]:
        for text in (*URIS, *CONNECTION_STRINGS):
            assert_no_secret(text, shown(call, text))


@pytest.mark.slow
@moto_server.missing
@pytest.mark.parametrize("option", CALLS)
def test_a_call_shows_and_stores_no_secret(option, search_all):
    for call in CALLS[option]:
        for text in (*CONNECTION_STRINGS, f"unknown://user:{SECRET}@{HOST}/x"):
            assert_no_secret(text, shown(call, text))


def test_every_option_that_may_take_a_secret_is_tested():
    names = re.compile(r"secret|passw|token|credential|ur[il]|endpoint|^(settings|keys|servers)$")
    options = set()
    for module in (laminar, flow, kafka):
        for value in (getattr(module, name) for name in module.__all__):
            with suppress(TypeError, ValueError):  # it has no signature
                for name, parameter in inspect.signature(value).parameters.items():
                    is_place = re.search(r"Path|Folders|\bName\b", str(parameter.annotation))
                    if is_place or names.search(name):
                        options.add(name)
    assert options - DESCRIPTIONS.keys() - CALLS.keys() == set()


@pytest.mark.parametrize(
    "text",
    [
        *CONNECTION_STRINGS,
        f"app/{MARK}@127.0.0.1:1521/shop",
        f"app/{MARK}@shop",
        f"127.0.0.1:5432:shop:app:{MARK}",
        f'{{"host": "127.0.0.1", "password": "{MARK}"}}',
        f"sqlite+pysqlcipher://:{MARK}@/shop.db",
        f"sqlite:///shop.db?password={MARK}",
        f"/data/shop.db;Password={MARK}",
        "app@127.0.0.1/shop",
        "127.0.0.1:5432/shop",
        "service=shop",
        "Data Source=shop.db",
        f"user=app pass={MARK} db=shop.db",
        f"app/{MARK}@shop.db",
        f"postgresql%3A%2F%2Fapp%3A{MARK}%40localhost%2Fshop",
        f"/var/run/postgresql:5432:shop:app:{MARK}",
        "${DATABASE_URL}",
        "Data Source=./shop.db",
        "database=shop.db",
        "dbname=data/shop.db",
        f"secret={MARK}/shop.db",
        "127.0.0.1:5432/shop.db",
        "sqlite:///./shop.db?check_same_thread=False",
        "Filename=/var/lib/shop.db",
        f"user=app,password={MARK},path=data/shop.db",
        f"app/{MARK}@host/shop.db",
        f"/app:{MARK}@db.invalid/shop",
        "Server=127.0.0.1;Database=shop.db",
    ],
)
def test_a_connection_string_is_no_sqlite_file(text):
    with pytest.raises(ConfigError, match="path of a SQLite file") as refused:
        flow.database(text, "t")
    assert MARK not in str(refused.value)


@pytest.mark.parametrize(
    "path",
    ["shop", "my shop.db", "./day=1/shop.db", "./ada@example.org.db", "/runs/10:00.db"],
)
def test_an_unusual_path_is_a_sqlite_file(path):
    assert flow.database(path, "t").table.path == os.path.abspath(path)


def test_an_existing_file_may_have_the_punctuation_of_a_connection_string(tmp_path):
    (file := tmp_path / "day=1").touch()
    assert flow.database(str(file), "t").table.path == str(file)


def test_a_key_in_place_of_its_file_is_not_shown():
    key = b64encode(bytes(range(224, 256))).decode()
    with pytest.raises(ConfigError, match="keys_file looks like") as refused:
        laminar.NodeConfig("a", keys_file=key)
    assert key[:8] not in str(refused.value)


@pytest.mark.parametrize(
    "path", ["key=1/token=a b", "host=a/day=1", "R&D; old", "runs/10:00/ada@example.org", "./a:b@c"]
)
def test_an_unusual_path_is_a_folder(path):
    assert flow.parquet(path).path == os.path.abspath(path)


@pytest.mark.parametrize("uri", ["s3://lake/R&D_key=1/x", "s3://lake/team;api_key=1/x"])
def test_the_name_of_an_object_may_look_like_a_setting(uri):
    assert flow.parquet(uri).path == uri


@pytest.mark.parametrize(
    "cause",
    [
        ValueError(f"cannot parse {LAKE}/x"),
        FileNotFoundError(2, f"no {LAKE}/x", f"{LAKE}/x"),
        ExceptionGroup("failed", [KeyError(f"{LAKE}/x")]),
    ],
    ids=["message", "file name", "group"],
)
def test_the_cause_of_an_error_names_the_location_and_no_secret(cause):
    def fail():
        try:
            raise RuntimeError("a library has failed") from cause
        except RuntimeError as error:
            raise InputError("cannot read") from error

    with pytest.raises(InputError) as raised:
        fail()
    text = "".join(traceback.format_exception(raised.value))
    assert "s3://lake/x" in text
    assert_no_secret("the traceback", text)


@pytest.mark.slow
@moto_server.missing
@pytest.mark.parametrize(
    "properties",
    [
        {"uri": f"http://user:{SECRET}@{HOST}", "token": MARK},
        {"uri": f"http://{HOST}", "credential": f"id:{MARK}"},
        {"uri": f"postgresql+psycopg://user:{SECRET}@{HOST}/shop"},
        {"uri": f"user:{SECRET}@{HOST}/shop"},
        {"uri": f"Host={HOST};Password={MARK}"},
        {"uri": f"Host={HOST};Password={MARK}", "type": "sql"},
        {"uri": f"user:{SECRET}@{HOST}", "type": "rest"},
    ],
    ids=range(7),
)
def test_a_catalog_shows_no_property(properties, search_all, monkeypatch):
    from pyiceberg.utils.config import Config

    for name, value in properties.items():
        monkeypatch.setenv(f"PYICEBERG_CATALOG__LAKE__{name.upper()}", value)
    monkeypatch.setattr("pyiceberg.catalog._ENV_CONFIG", Config())
    for call in (shuffle, lambda table: shuffle(table=table)):
        assert_no_secret("the error", shown(call, "iceberg:lake.shop.t"))


@pytest.mark.slow
@moto_server.missing
@pytest.mark.parametrize(
    "uri",
    [
        f"s3://key:{SECRET}@lake/x?endpoint_override={HOST}&scheme=http",
        f"az://raw/x?sv=1&sig={SECRET}",
        f"http://user:{SECRET}@{HOST}/x?token={SECRET}",
    ],
    ids=["s3", "azure", "http"],
)
def test_an_unreachable_store_shows_no_secret(uri, search_all, monkeypatch):
    connection = f"BlobEndpoint=http://{HOST}/shop;SharedAccessSignature=sv=1&sig={SECRET}"
    monkeypatch.setenv("AZURE_STORAGE_CONNECTION_STRING", connection)
    for call in (
        shuffle,
        lambda text: shuffle(out=text),
        lambda text: laminar.open_store(text).read("none"),
        lambda text: laminar.write_shuffle("s", ROWS, store=text),
    ):
        assert_no_secret("the error", shown(call, uri))


def test_a_repr_names_the_location():
    assert "path='s3://lake/x'" in repr(flow.parquet(f"{LAKE}/x"))
