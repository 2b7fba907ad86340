"""Credentials reach their servers, and nothing that a job stores, logs, raises or serves."""

import logging
import traceback
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote

import pytest

from laminar import flow
from laminar.errors import LaminarError
from laminar.flow import kafka
from laminar.flow.kafka import clients, topic_source
from tests.admin.clients import open_as_owner
from tests.flow.kafka.formats.avro_model import record, register
from tests.flow.kafka.topics import produce
from tests.wiring import free_addr

MARK = "MARKED"
SECRET = f"{MARK}1/{MARK}2@{MARK}3,{MARK}4:{MARK}5 %é"


def basic(secret):
    return b64encode(f"user:{secret}".encode()).decode()


def with_credentials(url, secret):
    return url.replace("://", f"://user:{secret}@")


def assert_clean(text):
    assert MARK not in text
    assert basic(SECRET) not in text


def failure(action):
    with pytest.raises(LaminarError) as caught:
        action()
    return "".join(traceback.format_exception(caught.value))


@pytest.mark.parametrize(
    "configure",
    [
        lambda url: (with_credentials(url, quote(SECRET, safe="")), {}),
        lambda url: (with_credentials(url, SECRET), {}),
        lambda url: (",".join([with_credentials(url, quote(SECRET, safe=""))] * 2), {}),
        lambda url: (url, {"basic.auth.user.info": f"user:{SECRET}"}),
    ],
)
def test_registry_credentials_are_sent_but_not_shown(registry, caplog, monkeypatch, configure):
    monkeypatch.setattr(clients.Outage, "back_off", lambda _, reason: pytest.fail(str(reason)))
    caplog.set_level(logging.DEBUG)
    url, settings = configure(registry.url)
    form = kafka.avro(url, {"n": "int64"}, settings=settings | {"max.retries": 0})
    registry.failures = [401]  # whose message quotes the credentials
    error = failure(lambda: form.encoder("t"))
    assert_clean(f"{error} {caplog.text} {form!r}")
    assert registry.authorization == f"Basic {basic(SECRET)}"


@pytest.mark.parametrize("prefix", ["", "htp://", "HTTP://", "http://127.0.0.1:1,tcp://"])
def test_an_invalid_registry_url_is_not_quoted(prefix):
    url = f"{prefix}user:{quote(SECRET, safe='')}@127.0.0.1:1"
    assert_clean(failure(lambda: kafka.avro(url, {"n": "int64"}).decoder()))


@pytest.mark.parametrize("connector", [kafka.source, kafka.sink])
@pytest.mark.parametrize(
    ("address", "settings"),
    [
        (f"user:{MARK}@127.0.0.1:1", {}),
        ("127.0.0.1:1", {"sasl.jaas.config": f'Module required password="{SECRET}";'}),
        ("127.0.0.1:1", {"security.protocol": "ssl", "ssl.key.pem": SECRET}),
        ("127.0.0.1:1", {"sasl.password": SECRET, "sasl.pasword": SECRET}),
        (
            "127.0.0.1:1",
            {
                "security.protocol": "sasl_plaintext",
                "sasl.mechanism": "OAUTHBEARER",
                "enable.sasl.oauthbearer.unsecure.jwt": True,
                "sasl.oauthbearer.config": f"principal=a clientSecret={SECRET}",
            },
        ),
    ],
)
def test_errors_in_settings_do_not_quote_secrets(connector, address, settings, capfd, monkeypatch):
    def plan():
        made = connector(address, "t", settings=settings)
        assert_clean(repr(made))
        made.planned(**({"resuming": False} if connector is kafka.sink else {}))

    monkeypatch.setattr(topic_source, "REQUEST_TIMEOUT_S", 0.1)
    monkeypatch.setattr("laminar.flow.kafka.topic_sink.REQUEST_TIMEOUT_S", 0.1)
    assert_clean(failure(plan) + str(capfd.readouterr()))


class InterruptError(Exception):
    pass


@pytest.mark.nightly
def test_a_job_writes_no_secret_and_resumes_after_a_rotation(servers, registry, tmp_path, caplog):
    def run(secret, **options):
        form = kafka.avro(with_credentials(registry.url, quote(secret, safe="")), {"n": "int64"})
        common = {"format": form, "settings": {"sasl.password": secret, "fetch.wait.max.ms": 10}}
        dead = flow.parquet(tmp_path / "dead")
        source = kafka.source(servers, "in", endless=bool(options), dead_letters=dead, **common)
        job = flow.read(source).write(kafka.sink(servers, "t", **common))
        exposed.append(repr(job))
        store, report = tmp_path / "state", exposed.append
        flow.run(job, workers=1, store=store, checkpoint_every_s=0.1, on_event=report, **options)

    def read_pages():
        for path in ("", "metrics", "statistics", "kv"):
            with open_as_owner(admin, f"/{path}") as page:
                exposed.append(page.read().decode())

    def interrupt(_):
        if not pages and list(tmp_path.glob("dead/*.parquet")):
            pages.append(pool.submit(read_pages))  # the server shares this thread
        if pages and pages[0].done():
            raise InterruptError(pages[0].result())

    caplog.set_level(logging.INFO)
    header, admin, exposed, pages = register(registry, record("R", n="long")), free_addr(), [], []
    produce(servers, "in", [header + b"\2", b"undecodable"])
    with ThreadPoolExecutor() as pool, pytest.raises(InterruptError):
        run(SECRET, admin=admin, on_progress=interrupt)
    produce(servers, "in", [header + b"\4"])
    run(f"{SECRET} rotated")
    stored = [it.read_bytes().decode("latin-1") for it in tmp_path.rglob("*") if it.is_file()]
    assert_clean(" ".join([*stored, *exposed, caplog.text]))
    assert registry.authorization == f"Basic {basic(f'{SECRET} rotated')}"
    assert "1 rows read" in exposed[-1]
    assert any('laminar_job_dead_letters_total{job="job"} 1' in it for it in exposed)


@pytest.mark.parametrize("connector", [kafka.source, kafka.sink])
@pytest.mark.parametrize("form", ["{0},{1}", "{1},{0}", "{0},{1},{0}", "{0}"])
def test_servers_with_credentials_are_ignored_if_there_is_another(connector, form, caplog):
    plain = "127.0.0.1:1"
    settings = {"bootstrap.servers": plain} if form == "{0}" else {}
    made = connector(form.format(f"user:{MARK},{MARK}@{plain}", plain), "t", settings=settings)
    assert f"servers='{plain}'" in repr(made)
    assert "entries with an @ are ignored" in caplog.text
    assert_clean(repr(made) + caplog.text)
