"""An outage of etcd is logged and counted, without an etcd."""

import json

import httpx2
import pytest

from laminar.cluster.etcd import EtcdKv
from laminar.config import EtcdConfig
from tests.cluster.etcd.response_body import Body
from tests.wiring import eventually, limited

CONFIG = EtcdConfig(request_timeout_s=0.5, backoff_initial_s=0.001, backoff_max_s=0.01)
LEASE = {"ID": "1", "TTL": "10"}


@pytest.mark.slow
@limited
async def test_an_outage_is_logged_and_counted(monkeypatch, caplog):
    monkeypatch.setattr("laminar.cluster.etcd.lease.RENEWALS_PER_LEASE", 1000)
    caplog.set_level("INFO", "laminar")
    errors = []

    def handle(request):
        if errors:
            raise errors[0]
        return httpx2.Response(200, stream=Body(json.dumps(LEASE | {"result": LEASE}).encode()))

    async with EtcdKv("a", CONFIG, transport=lambda: httpx2.MockTransport(handle)) as kv:
        assert kv.statistics().up
        for outage in range(2):
            errors.append(httpx2.ConnectError("no way"))
            before = kv.statistics().renewals_failed
            await eventually(lambda before=before: kv.statistics().renewals_failed > before + 2)
            assert not kv.statistics().up
            errors.clear()
            await eventually(lambda: kv.statistics().up)
            levels = [(record.name, record.levelname) for record in caplog.records]
            assert levels == [("laminar.etcd", "WARNING"), ("laminar.etcd", "INFO")] * (outage + 1)
    assert "cannot renew the etcd lease of a: " in caplog.text
    assert "no way" in caplog.text
